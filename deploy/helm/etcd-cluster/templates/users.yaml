{{- $etcd := include "etcd-cluster.name" . }}
{{- $tls := (include "etcd-cluster.spec" . | fromJson).etcd.clientUrlTls | default dict }}
{{- $keys := dict }}
{{- range $key, $user := .Values.users }}
{{- if $user }}
{{- $name := include "etcd-cluster.userName" (dict "root" $ "user" $key) }}
{{- if hasKey $keys $name }}
{{- fail (printf "the values `users.%s` and `users.%s` would both create the EtcdUser %q: give one of them another `name`" (get $keys $name) $key $name) }}
{{- end }}
{{- $_ := set $keys $name $key }}
{{- if and (ne ($user.credentials | default "Password") "Password") (not (pick $tls "managed" "issuerRef")) }}
{{- fail (printf "the value `users.%s.credentials` is %s, which requires `tls.enabled`" $key $user.credentials) }}
{{- end }}
{{- if and (eq ($user.credentials | default "") "Authority") (not (hasKey $tls "managed")) }}
{{- fail (printf "the value `users.%s.credentials` can't be Authority with `tls.issuerRef`: Druid lacks the key of that CA" $key) }}
{{- end }}
---
apiVersion: druid.gardener.cloud/v1alpha1
kind: EtcdUser
metadata: {{- include "etcd-cluster.metadata" (dict "root" $ "name" $name) | nindent 2 }}
spec: {{- set (omit $user "name") "etcdName" $etcd | toYaml | nindent 2 }}
{{- end }}
{{- end }}
