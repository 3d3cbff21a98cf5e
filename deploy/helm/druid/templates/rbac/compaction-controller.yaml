{{- define "druid.rules.compaction-controller" -}}
{{ include "druid.admissionRules" . }}
{{- include "druid.localStoreRules" . }}
- apiGroups: [druid.gardener.cloud]
  resources: [etcds, etcdmembers]
  verbs: [get, list, watch]
- apiGroups: [druid.gardener.cloud]
  resources: [etcds/status]
  verbs: [patch]
- apiGroups: [batch]
  resources: [jobs]
  verbs: [get, list, watch, create, patch, delete]
# A patch stops the pod of a Job, and keeps its logs.
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, watch, patch]
{{- if not (.Values.scope).namespaces }}
# Whether the node of a Local store still exists.
- apiGroups: [""]
  resources: [nodes]
  verbs: [get]
{{- end }}
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [list, watch]
# Whose account a Job runs as.
- apiGroups: [""]
  resources: [serviceaccounts]
  verbs: [get]
# Why the pod of a Job can't start.
- apiGroups: [""]
  resources: [events]
  verbs: [list]
- apiGroups: [events.k8s.io]
  resources: [events]
  verbs: [create, patch]
{{- end }}

{{- $controller := dict "root" $ "name" "compaction-controller" }}
{{- if (index .Values.controllers "compaction-controller").enabled }}
{{- include "druid.refuseSecond" $controller }}
{{- include "druid.rolesInScope" $controller }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: compaction-controller
  namespace: {{ .Release.Namespace }}
  labels: {{- include "druid.labels" $controller | nindent 4 }}
rules:
{{ include "druid.leaderElectionRules" $controller }}
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [druid-compaction-controller-client]
  verbs: [get, list, watch]
{{- include "druid.roleBindings" $controller }}
{{- end }}
