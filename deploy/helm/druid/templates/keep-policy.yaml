{{- /* `helm uninstall` leaves the CRDs, so only what `helm template` renders needs this, for a file or for Argo CD. */}}
{{- if not (include "druid.seesCluster" .) }}
{{- $name := include "druid.clusterRole" (dict "root" $ "name" "keep") }}
{{- range $kind := list "ValidatingAdmissionPolicy" "ValidatingAdmissionPolicyBinding" }}
---
# `kubectl delete -f` would delete the CRDs, and with them every Etcd. That command deletes this object too, so a finalizer
# keeps it in force for a second attempt.
apiVersion: admissionregistration.k8s.io/v1
kind: {{ $kind }}
metadata:
  name: {{ $name }}
  labels: {{- include "druid.labels" (dict "root" $ "name" "keep") | nindent 4 }}
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
  finalizers: [druid.gardener.cloud/keep]
spec:
  {{- if eq $kind "ValidatingAdmissionPolicyBinding" }}
  policyName: {{ $name }}
  validationActions: [Deny]
  {{- else }}
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {matchLabels: {druid.gardener.cloud/keep: "true"}}
    resourceRules:
    - {apiGroups: [apiextensions.k8s.io], apiVersions: [v1], operations: [DELETE], resources: [customresourcedefinitions], scope: "*"}
    - {apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [namespaces], scope: "*"}
  validations:
  - expression: "false"
    reason: Forbidden
    message: "this object is kept when Druid is removed, because deleting it would also delete etcd clusters: to delete it anyway, remove its label druid.gardener.cloud/keep"
  {{- end }}
{{- end }}
{{- end }}
