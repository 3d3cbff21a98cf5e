{{- /* Only a cluster tells Helm of kinds, so without one nothing is checked. etcd-druid has Etcds too, but no EtcdUsers. */}}
{{- $served := .Capabilities.APIVersions }}
{{- if and .Values.checkCRDs ($served.Has "v1/Pod") (not ($served.Has "druid.gardener.cloud/v1alpha1/EtcdUser")) }}
{{- fail "this Kubernetes cluster lacks Druid's CRDs: install the chart druid first" }}
{{- end -}}
apiVersion: druid.gardener.cloud/v1alpha1
kind: Etcd
metadata: {{- include "etcd-cluster.metadata" (dict "root" . "name" (include "etcd-cluster.name" .)) | nindent 2 }}
spec: {{- include "etcd-cluster.spec" . | fromJson | toYaml | nindent 2 }}
