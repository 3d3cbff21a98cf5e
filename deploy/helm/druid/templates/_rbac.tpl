{{/*
Templates for the files in rbac/. Each of those files has the permissions of one controller, and nothing that it doesn't
use. Controllers read the Secrets of users by name, and never list them.
*/}}

{{/* ClusterRoles have no namespace: the release's name keeps those of two releases apart. */}}
{{- define "druid.clusterRole" -}}
{{- $release := .root.Release.Name }}
{{- if not (contains .root.Chart.Name $release) }}
{{- $release = printf "%s-%s" $release .root.Chart.Name }}
{{- end }}
{{- printf "%s-%s" $release .name }}
{{- end }}

{{/* Fails if another release has this controller: both would manage all Etcds. `helm template` can't find that out. */}}
{{- define "druid.refuseSecond" -}}
{{- if .root.Values.checkOtherReleases }}
{{- range (lookup "rbac.authorization.k8s.io/v1" "ClusterRole" "" "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- $release := get $labels "app.kubernetes.io/instance" }}
{{- if and (hasPrefix (printf "%s-" $.root.Chart.Name) (get $labels "helm.sh/chart")) (eq (get $labels "app.kubernetes.io/name") $.name) (ne $release $.root.Release.Name) }}
{{- fail (printf "release %s has the %s already, which manages the Etcds of all namespaces: set controllers.%s.enabled=false in one of the two. If that release is gone, delete what is left of it: kubectl delete clusterrole,clusterrolebinding -l app.kubernetes.io/instance=%s" $release $.name $.name $release) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Leader election: the controller's own Lease. Creation can't be restricted by name. */}}
{{- define "druid.leaderElectionRules" -}}
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [create]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  resourceNames: [{{ .name }}]
  verbs: [get, update]
{{- end }}

{{/* For controllers that make pods: the IDs and limits that a namespace requires. */}}
{{- define "druid.admissionRules" -}}
- apiGroups: [""]
  resources: [namespaces]
  verbs: [get]
- apiGroups: [""]
  resources: [resourcequotas, limitranges]
  verbs: [list]
{{- end }}

{{/* Binds the controller's ClusterRole and Role to its ServiceAccount. */}}
{{- define "druid.roleBindings" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ include "druid.clusterRole" . }}
  labels: {{- include "druid.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ include "druid.clusterRole" . }}}
subjects:
- {kind: ServiceAccount, name: {{ .name }}, namespace: {{ .root.Release.Namespace }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .name }}
  namespace: {{ .root.Release.Namespace }}
  labels: {{- include "druid.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .name }}}
subjects:
- {kind: ServiceAccount, name: {{ .name }}, namespace: {{ .root.Release.Namespace }}}
{{- end }}
