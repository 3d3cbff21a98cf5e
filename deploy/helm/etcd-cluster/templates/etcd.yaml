{{- /* Only a cluster tells Helm of kinds, so without one nothing is checked. etcd-druid has Etcds too, but no EtcdUsers. */}}
{{- $served := .Capabilities.APIVersions }}
{{- if and .Values.checkCRDs ($served.Has "v1/Pod") (not ($served.Has "druid.gardener.cloud/v1alpha1/EtcdUser")) }}
{{- fail "this Kubernetes cluster lacks Druid's CRDs: install the chart druid first" }}
{{- end }}
{{- /* Helm would take over an Etcd that is about to vanish, and report success. */}}
{{- $name := include "etcd-cluster.name" . }}
{{- if $served.Has "druid.gardener.cloud/v1alpha1/Etcd" }}
{{- if dig "metadata" "deletionTimestamp" "" (lookup "druid.gardener.cloud/v1alpha1" "Etcd" .Release.Namespace $name) }}
{{- fail (printf "the earlier Etcd %s is still being deleted: run `kubectl -n %s wait --for=delete etcd/%s --timeout=5m`, and try again" $name .Release.Namespace $name) }}
{{- end }}
{{- end -}}
apiVersion: druid.gardener.cloud/v1alpha1
kind: Etcd
metadata: {{- include "etcd-cluster.metadata" (dict "root" . "name" $name) | nindent 2 }}
spec: {{- include "etcd-cluster.spec" . | fromJson | toYaml | nindent 2 }}
