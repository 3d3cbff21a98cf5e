{{- if eq (toString .Values.enabled) "false" }}
{{- fail "enabled=false works only in a parent chart that uses this value as the `condition` of the dependency: set that condition, or remove the value" }}
{{- end }}
{{- /* The defaults of the API server are stated, so that the stored objects equal these. */}}
{{- range $name, $controller := .Values.controllers }}
{{- if $controller.enabled }}
{{- $ctx := dict "root" $ "name" $name "controller" $controller }}
{{- $config := include "druid.config" $ctx }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "druid.labels" $ctx | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "druid.labels" $ctx | nindent 4 }}
data:
  config.yaml: |
    {{- $config | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "druid.labels" $ctx | nindent 4 }}
spec:
  replicas: {{ $controller.replicas }}
  progressDeadlineSeconds: 600
  revisionHistoryLimit: 10
  strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 25%, maxUnavailable: 25%}}
  selector:
    matchLabels: {{- include "druid.selector" $ctx | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "druid.selector" $ctx | nindent 8 }}
        {{- with $.Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        # A changed configuration is read at the start of a process.
        checksum/config: {{ $config | sha256sum }}
        {{- with $.Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccount: {{ $name }}
      serviceAccountName: {{ $name }}
      restartPolicy: Always
      automountServiceAccountToken: true
      {{- include "druid.pod" $ | nindent 6 }}
      containers:
      - name: {{ $name }}
        {{- include "druid.container" $ctx | nindent 8 }}
        args: [--config=/etc/druid/config.yaml]
        env:
        - name: POD_NAME
          valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.name}}
        - name: POD_NAMESPACE
          valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.namespace}}
        # Otherwise the allocator keeps freed memory: for each thread, and of the pages in which objects are listed.
        - {name: MALLOC_ARENA_MAX, value: "2"}
        - {name: MALLOC_MMAP_THRESHOLD_, value: "65536"}
        ports:
        - {name: http, containerPort: 8080, protocol: TCP}
        livenessProbe:
          httpGet: {path: /livez, port: http, scheme: HTTP}
          failureThreshold: 3
          successThreshold: 1
          periodSeconds: 10
          timeoutSeconds: 5
        readinessProbe:
          httpGet: {path: /readyz, port: http, scheme: HTTP}
          failureThreshold: 3
          successThreshold: 1
          periodSeconds: 2
          timeoutSeconds: 5
        volumeMounts:
        - {name: config, mountPath: /etc/druid, readOnly: true}
      volumes:
      - name: config
        configMap: {name: {{ $name }}, defaultMode: 420}
      {{- with $.Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $.Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- if and $.Values.podDisruptionBudget.enabled (gt (int $controller.replicas) 1) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "druid.labels" $ctx | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "druid.selector" $ctx | nindent 6 }}
{{- end }}
{{- end }}
{{- end }}
