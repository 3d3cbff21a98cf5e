{{/* The values of `scope` that are set, as JSON. Empty if none is. */}}
{{- define "druid.scope" -}}
{{- $scope := dict }}
{{- range $key, $value := .Values.scope }}
{{- if $value }}{{ $_ := set $scope $key $value }}{{ end }}
{{- end }}
{{- if and $scope.namespaces $scope.namespaceSelector }}
{{- fail "set only one of scope.namespaces and scope.namespaceSelector" }}
{{- end }}
{{- with $scope }}{{ toJson . }}{{ end }}
{{- end }}

{{/* The namespaces of the scope, for an admission policy. */}}
{{- define "druid.namespaceSelector" -}}
{{- with (.Values.scope).namespaces -}}
{matchExpressions: [{key: kubernetes.io/metadata.name, operator: In, values: {{ toJson . }}}]}
{{- else -}}
{ {{- with (.Values.scope).namespaceSelector }}matchLabels: {{ toJson . }}{{ end -}} }
{{- end }}
{{- end }}

{{/* An expression: the class of this Etcd, also while it has lost the label. */}}
{{- define "druid.classOf" -}}
{{ . }}.metadata.?labels[?'druid.gardener.cloud/class'].or(dyn({{ . }}).?status.?retained.?labels[?'druid.gardener.cloud/class']).orValue('')
{{- end }}

{{/* Not empty if no Etcd can be in both of two scopes. */}}
{{- define "druid.disjoint" -}}
{{- $one := first . }}
{{- $other := last . }}
{{- if ne (get $one "class") (get $other "class") }}classes
{{- else if and $one.namespaces $other.namespaces }}
{{- $all := concat $one.namespaces $other.namespaces }}
{{- if eq (len $all) (len (uniq $all)) }}namespaces{{ end }}
{{- else }}
{{- range $key, $value := $one.namespaceSelector }}
{{- if ne $value (dig "namespaceSelector" $key $value $other) }}labels{{ end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Fails if another release has this controller for the same Etcds. `helm template` can't find that out. */}}
{{- define "druid.refuseSecond" -}}
{{- if .root.Values.checkOtherReleases }}
{{- $scope := include "druid.scope" .root | default "{}" | fromJson }}
{{- $roles := (lookup "rbac.authorization.k8s.io/v1" "ClusterRole" "" "").items | default list }}
{{- range $scope.namespaces | default (list "") }}
{{- range (lookup "rbac.authorization.k8s.io/v1" "Role" . "").items }}
{{- if dig "annotations" "druid.gardener.cloud/scope" "" .metadata }}{{ $roles = append $roles . }}{{ end }}
{{- end }}
{{- end }}
{{- range $roles }}
{{- $labels := .metadata.labels | default dict }}
{{- if and (hasPrefix "druid-" (get $labels "helm.sh/chart")) (eq (get $labels "app.kubernetes.io/name") $.name) }}
{{- $release := get $labels "app.kubernetes.io/instance" }}
{{- $namespace := dig "annotations" "meta.helm.sh/release-namespace" $.root.Release.Namespace .metadata }}
{{- $isOwn := and (eq $release $.root.Release.Name) (eq $namespace $.root.Release.Namespace) }}
{{- $other := dig "annotations" "druid.gardener.cloud/scope" "{}" .metadata | fromJson }}
{{- if not (or $isOwn (include "druid.disjoint" (list $scope $other))) }}
{{- fail (printf "release %s already runs the %s, which would manage the same Etcds: set another scope.class, or controllers.%s.enabled=false in one of the two releases. If that release was uninstalled, delete its leftover objects, such as the role %s" $release $.name $.name .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
