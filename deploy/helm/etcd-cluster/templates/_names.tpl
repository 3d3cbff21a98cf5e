{{/*
The name of the Etcd. In a dependency, `.Chart.Name` is the alias, which tells two clusters of one release apart, and may have
capitals and underscores. A name that doesn't fit is refused, because a shortened one could be another cluster's.
*/}}
{{- define "etcd-cluster.name" -}}
{{- $alias := eq .Chart.Name "etcd-cluster" | ternary "etcd" .Chart.Name | lower | replace "_" "-" }}
{{- $name := .Values.name | default (printf "%s-%s" .Release.Name $alias) }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" $name) }}
{{- fail (printf "an Etcd can't be called %q: set the value `name` to at most 52 lower-case letters, digits and dashes, beginning with a letter" $name) }}
{{- end }}
{{- $name }}
{{- end }}

{{/* The name of the EtcdUser for the key `user` of `users`. `root` is this chart's context. */}}
{{- define "etcd-cluster.userName" -}}
{{- $user := get (.root.Values.users | default dict) .user }}
{{- if not $user }}
{{- fail (printf "the value `users` has no entry %q" .user) }}
{{- end }}
{{- $name := $user.name | default (printf "%s-%s" (include "etcd-cluster.name" .root) .user) }}
{{- if not (regexMatch "^[a-z0-9]([-a-z0-9]{0,44}[a-z0-9])?$" $name) }}
{{- fail (printf "an EtcdUser can't be called %q: set the value `users.%s.name` to at most 46 lower-case letters, digits and dashes" $name .user) }}
{{- end }}
{{- $name }}
{{- end }}

{{/* The name of the Secret that Druid makes for that user. Parent charts include this. */}}
{{- define "etcd-cluster.userSecret" -}}
{{ include "etcd-cluster.userName" . }}-etcd-user
{{- end }}

{{/* Tells this use of the chart from all others in the namespace, whatever its Etcd is called. */}}
{{- define "etcd-cluster.origin" -}}
{{ .Release.Name }}/{{ trimSuffix "/templates" .Template.BasePath }}
{{- end }}

{{/*
Fails if a new Etcd would take the place of one that has the release's data. A dependency can't see its siblings, so another
alias looks like a further cluster. It counts as one only if the value `name` says so.
*/}}
{{- define "etcd-cluster.refuseRename" -}}
{{- $name := include "etcd-cluster.name" . }}
{{- $spec := include "etcd-cluster.spec" . | fromJson }}
{{- $source := $spec.restoreFrom | default $spec.etcd.bootstrapWithExistingCluster }}
{{- range (lookup "druid.gardener.cloud/v1alpha1" "Etcd" .Release.Namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- /* A source that the earlier Etcd names too was left in the values, and is outdated. */}}
{{- $isMoved := and $source (ne (toJson $source) (.spec.restoreFrom | default (dig "etcd" "bootstrapWithExistingCluster" "" .spec) | toJson)) }}
{{- if and (not $isMoved) (eq (get $labels "app.kubernetes.io/name") "etcd-cluster") (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) (not .metadata.deletionTimestamp) }}
{{- $origin := dig "annotations" "druid.gardener.cloud/rendered-by" "" .metadata }}
{{- $refusal := printf "this release has its data in Etcd %s, and %s would start without that data: set the value `name` to %s, or delete that Etcd first" .metadata.name $name .metadata.name }}
{{- if eq $origin (include "etcd-cluster.origin" $) }}
{{- fail $refusal }}
{{- else if not $origin }}
{{- fail (printf "%s. To add another cluster instead, first upgrade the release without the new cluster" $refusal) }}
{{- else if not $.Values.name }}
{{- fail (printf "%s. To add another cluster instead, set its `name` to %s" $refusal $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The metadata of the object called `name`, with these further `annotations`. */}}
{{- define "etcd-cluster.metadata" -}}
{{- $labels := dict
  "app.kubernetes.io/name" "etcd-cluster"
  "app.kubernetes.io/instance" .root.Release.Name
  "app.kubernetes.io/managed-by" .root.Release.Service
  "helm.sh/chart" (printf "etcd-cluster-%s" .root.Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_.") }}
{{- $metadata := dict "name" .name "namespace" .root.Release.Namespace }}
{{- $_ := set $metadata "labels" (mergeOverwrite (deepCopy (.root.Values.labels | default dict)) $labels) }}
{{- with mergeOverwrite (deepCopy (.root.Values.annotations | default dict)) (.annotations | default dict) }}{{ $_ := set $metadata "annotations" . }}{{ end }}
{{- toYaml $metadata }}
{{- end }}
