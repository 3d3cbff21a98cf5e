{{- define "druid.rules.custodian" -}}
- apiGroups: [druid.gardener.cloud]
  resources: [etcds, etcdmembers]
  verbs: [get, list, watch]
- apiGroups: [druid.gardener.cloud]
  resources: [etcds/status]
  verbs: [patch]
- apiGroups: [""]
  resources: [pods, persistentvolumeclaims]
  verbs: [get, list, watch]
- apiGroups: [apps]
  resources: [statefulsets]
  verbs: [get, list, watch]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [get, list, watch]
- apiGroups: [events.k8s.io]
  resources: [events]
  verbs: [create, patch]
{{- end }}

{{- $controller := dict "root" $ "name" "custodian" }}
{{- if (index .Values.controllers "custodian").enabled }}
{{- include "druid.refuseSecond" $controller }}
{{- include "druid.rolesInScope" $controller }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: custodian
  namespace: {{ .Release.Namespace }}
  labels: {{- include "druid.labels" $controller | nindent 4 }}
rules:
{{ include "druid.leaderElectionRules" $controller }}
{{- include "druid.roleBindings" $controller }}
{{- end }}
