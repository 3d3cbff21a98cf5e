{{- if (index .Values.controllers "etcd-controller").enabled }}
# The members of a deleted Etcd may have to leave a cluster that goes on, and store their last writes. A deletion in the
# foreground would take their pods, records and rights at once, so the garbage collector has to wait for Druid's finalizer.
{{ include "druid.admissionPolicy" (dict "root" $ "name" "deletion-order" "hasParams" true) }}
spec:
  # With `Fail`, no garbage would be collected while the API server can't list Etcds.
  failurePolicy: Ignore
  paramKind: {apiVersion: druid.gardener.cloud/v1alpha1, kind: Etcd}
  matchConstraints:
    matchPolicy: Equivalent
    objectSelector: {matchLabels: {app.kubernetes.io/managed-by: etcd-druid}}
    namespaceSelector: {{ include "druid.namespaceSelector" . }}
    resourceRules:
    {{- range $group, $resources := dict
      "" "configmaps, secrets, serviceaccounts, services"
      "apps" "statefulsets"
      "coordination.k8s.io" "leases"
      "druid.gardener.cloud" "etcdmembers"
      "networking.k8s.io" "networkpolicies"
      "policy" "poddisruptionbudgets"
      "rbac.authorization.k8s.io" "rolebindings, roles" }}
    - {apiGroups: [{{ quote $group }}], apiVersions: ["*"], operations: [DELETE], resources: [{{ $resources }}], scope: "*"}
    {{- end }}
  matchConditions:
  # The namespace controller may have the second name too. It deletes whole collections, so its requests name no object.
  - name: by-garbage-collector
    expression: >-
      request.userInfo.username in ['system:serviceaccount:kube-system:generic-garbage-collector', 'system:kube-controller-manager']
      && request.?name.orValue('') != ''
  - name: child
    expression: oldObject.metadata.?ownerReferences.orValue([]).exists(owner, owner.uid == params.metadata.uid)
  validations:
  # The Etcd's deletion timestamp isn't checked, because the garbage collector may see it before this policy does.
  - expression: "!('druid.gardener.cloud/etcd-druid' in params.metadata.?finalizers.orValue([]))"
    reason: Forbidden
    messageExpression: "'this object is kept until Druid has stopped the members of Etcd ' + params.metadata.name"
---
# Kubernetes stops the pods of a deleted namespace before it deletes anything else, so no finalizer can make members leave.
{{ include "druid.admissionPolicy" (dict "root" $ "name" "shared-clusters" "hasParams" true) }}
spec:
  failurePolicy: Ignore
  paramKind: {apiVersion: druid.gardener.cloud/v1alpha1, kind: EtcdMember}
  matchConstraints:
    matchPolicy: Equivalent
    objectSelector: {}
    namespaceSelector: {{ include "druid.namespaceSelector" . }}
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [namespaces], scope: "*"}
  matchConditions:
  - name: not-yet-deleted
    expression: "!has(oldObject.metadata.deletionTimestamp)"
  variables:
  # A voter without a URL has never run. One with this namespace in its host, or with a pod's name and its Service, is deleted too.
  - name: outside
    expression: >-
      dyn(params).?status.?foreignVoters.orValue([]).filter(voter, !voter.?clientURL.orValue('').matches(
      '^$|[.]' + oldObject.metadata.name + '([.]svc[.:]|:)|://[a-z0-9-]+-[0-9]+[.][a-z0-9-]+:')
      || voter.?clientURL.orValue('').matches('://[^.]+[.](internal|local|localdomain|lan):'))
  validations:
  - expression: size(variables.outside) == 0
    reason: Forbidden
    messageExpression: >-
      'etcd member ' + params.metadata.name + ' shares its cluster with ' + variables.outside[0].clientURL
      + ', which may lose its quorum: delete the Etcd first, so that its members leave that cluster'
{{- end }}
