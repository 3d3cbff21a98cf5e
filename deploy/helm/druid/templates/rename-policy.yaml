{{- if (index .Values.controllers "etcd-controller").enabled }}
# The chart etcd-cluster refuses to rename its Etcd, because the new one would be empty. It can't when Argo CD renders it
# without a cluster, or when Helm rolls back.
{{ include "druid.admissionPolicy" (dict "root" $ "name" "renames" "hasParams" true) }}
spec:
  failurePolicy: Ignore
  paramKind: {apiVersion: druid.gardener.cloud/v1alpha1, kind: Etcd}
  matchConstraints:
    matchPolicy: Equivalent
    objectSelector: {matchLabels: {app.kubernetes.io/name: etcd-cluster}}
    namespaceSelector: {{ include "druid.namespaceSelector" . }}
    resourceRules:
    - {apiGroups: [druid.gardener.cloud], apiVersions: ["*"], operations: [CREATE], resources: [etcds], scope: "*"}
  matchConditions:
  # A source that the earlier Etcd names too was left in the values, and is outdated.
  - name: no-new-source
    expression: >-
      (!dyn(object).spec.?restoreFrom.hasValue() || dyn(object).spec.?restoreFrom == dyn(params).spec.?restoreFrom)
      && (!dyn(object).spec.?etcd.?bootstrapWithExistingCluster.hasValue()
      || dyn(object).spec.?etcd.?bootstrapWithExistingCluster == dyn(params).spec.?etcd.?bootstrapWithExistingCluster)
  - name: other-etcd
    expression: params.metadata.name != object.metadata.name && !has(params.metadata.deletionTimestamp)
  variables:
  - name: origins
    expression: "[dyn(object), dyn(params)].map(etcd, etcd.metadata.?annotations[?'druid.gardener.cloud/rendered-by'].orValue(''))"
  validations:
  - expression: variables.origins[0] == '' || variables.origins[0] != variables.origins[1]
    reason: Forbidden
    messageExpression: >-
      'this release has its data in Etcd ' + params.metadata.name + ', and an Etcd with another name would start without that data: set the
      value `name` to ' + params.metadata.name + ', or delete that Etcd first. To add another cluster instead, use a different release name'
{{- end }}
