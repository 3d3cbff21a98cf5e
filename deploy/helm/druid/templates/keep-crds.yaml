{{- if .Values.keepCRDs }}
{{- if not (index .Values.controllers "etcd-controller").enabled }}
{{- fail "keepCRDs needs the etcd-controller: set it in the release that has that controller" }}
{{- end }}
{{- $ctx := dict "root" $ "name" "keep-crds" }}
{{- $name := include "druid.clusterRole" $ctx }}
{{- $message := "the CRD lacks Druid's fields, and this write would delete them" }}
# The etcd-controller completes the CRDs that etcd-druid has too.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels: {{- include "druid.labels" $ctx | nindent 4 }}
rules:
- apiGroups: [apiextensions.k8s.io]
  resources: [customresourcedefinitions]
  resourceNames: [etcds.druid.gardener.cloud, etcdopstasks.druid.gardener.cloud, etcdcopybackupstasks.druid.gardener.cloud]
  verbs: [get, list, watch, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "druid.labels" $ctx | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}}
subjects:
- {kind: ServiceAccount, name: etcd-controller, namespace: {{ .Release.Namespace }}}
---
# Until then, nobody writes their objects. Only Druid's schema gives an object the field `druidSchema`. The CRDs are those of
# all installations, so this holds in each namespace.
{{ include "druid.admissionPolicy" $ctx }}
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
    - apiGroups: [druid.gardener.cloud]
      apiVersions: [v1alpha1]
      operations: [CREATE, UPDATE, DELETE]
      resources: [etcds, etcds/status, etcdopstasks, etcdopstasks/status, etcdcopybackupstasks, etcdcopybackupstasks/status]
      scope: "*"
  validations:
  - expression: "has(dyn(oldObject == null ? object : oldObject).druidSchema)"
    reason: Forbidden
    message: "{{ $message }}: try again, the etcd-controller completes the CRD"
---
# A Scale lacks `druidSchema`, so this policy looks at the CRD. The API server caches that twice, for admission and for
# pruning, and a request that races with a change of the CRD can pass. So the message advises against a retry.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}-scale
  labels: {{- include "druid.labels" $ctx | nindent 4 }}
spec:
  policyName: {{ $name }}-scale
  validationActions: [Deny]
  paramRef: {name: etcds.druid.gardener.cloud, parameterNotFoundAction: Allow}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}-scale
  labels: {{- include "druid.labels" $ctx | nindent 4 }}
spec:
  failurePolicy: Fail
  paramKind: {apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition}
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
    - {apiGroups: [druid.gardener.cloud], apiVersions: [v1alpha1], operations: [UPDATE], resources: [etcds/scale], scope: "*"}
  validations:
  - expression: params.spec.versions.exists(version, has(version.schema.openAPIV3Schema.properties.druidSchema))
    reason: Forbidden
    message: "{{ $message }}: instead of scaling again, patch spec.replicas"
{{- end }}
