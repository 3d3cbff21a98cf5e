# As in many charts, an upgrade keeps the password only if it finds the Secret.
{{- $secret := lookup "v1" "Secret" .Release.Namespace "api" }}
apiVersion: v1
kind: Secret
metadata: {name: api}
data:
  password: {{ dig "data" "password" (randAlphaNum 24 | b64enc) $secret }}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: api}
data: {version: "{{ .Values.version }}"}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: api}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ .Release.Namespace }}-api
rules: [{apiGroups: [""], resources: [nodes], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ .Release.Namespace }}-api
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ .Release.Namespace }}-api
subjects: [{kind: ServiceAccount, name: api, namespace: "{{ .Release.Namespace }}"}]
---
apiVersion: v1
kind: Service
metadata: {name: api}
spec: {selector: {app: api}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: api}
spec:
  replicas: {{ .Values.replicas }}
  selector: {matchLabels: {app: api}}
  template:
    metadata: {labels: {app: api}}
    spec:
      serviceAccountName: api
      containers: [{name: main, image: "good:{{ .Values.version }}"}]
