{{- define "druid.rules.opstask-controller" -}}
{{ include "druid.admissionRules" . }}
{{- include "druid.localStoreRules" . }}
- apiGroups: [druid.gardener.cloud]
  resources: [etcds, etcdmembers]
  verbs: [get, list, watch]
- apiGroups: [druid.gardener.cloud]
  resources: [etcdopstasks]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [druid.gardener.cloud]
  resources: [etcdcopybackupstasks]
  verbs: [get, list, watch, patch]
- apiGroups: [druid.gardener.cloud]
  resources: [etcds/status, etcdopstasks/status, etcdcopybackupstasks/status]
  verbs: [patch]
- apiGroups: [batch]
  resources: [jobs]
  verbs: [get, list, watch, create, patch, delete]
# The image of etcd, for proofs of backups.
- apiGroups: [apps]
  resources: [statefulsets]
  verbs: [get]
# A patch stops the pod of a Job, and keeps its logs.
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, patch]
{{- if not (.Values.scope).namespaces }}
# Whether the node of a Local store still exists.
- apiGroups: [""]
  resources: [nodes]
  verbs: [get]
{{- end }}
# The sizes of members that report in their Leases.
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [get]
# Which tasks have had their turn.
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [druid-task-intents]
  verbs: [get, create, patch]
# Whose account a Job runs as. Those that copy backups get their own.
- apiGroups: [""]
  resources: [serviceaccounts]
  verbs: [get, create]
# Why the pod of a Job can't start.
- apiGroups: [""]
  resources: [events]
  verbs: [list]
- apiGroups: [events.k8s.io]
  resources: [events]
  verbs: [create, patch]
{{- end }}

{{- $controller := dict "root" $ "name" "opstask-controller" }}
{{- if (index .Values.controllers "opstask-controller").enabled }}
{{- include "druid.refuseSecond" $controller }}
{{- include "druid.rolesInScope" $controller }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: opstask-controller
  namespace: {{ .Release.Namespace }}
  labels: {{- include "druid.labels" $controller | nindent 4 }}
rules:
{{ include "druid.leaderElectionRules" $controller }}
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [druid-opstask-controller-client]
  verbs: [get, list, watch]
{{- include "druid.roleBindings" $controller }}
{{- end }}
