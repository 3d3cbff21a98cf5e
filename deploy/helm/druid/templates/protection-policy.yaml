{{- if (.Values.protection).children }}
{{- $ctx := dict "root" $ "name" "protection" }}
{{- $name := include "druid.clusterRole" $ctx }}
{{- $exempt := concat (.Values.protection.exemptServiceAccounts | default list) (list
  "system:kube-controller-manager"
  "system:serviceaccount:kube-system:generic-garbage-collector"
  "system:serviceaccount:kube-system:namespace-controller") }}
# The API server evaluates this for each Etcd of the request's namespace, so it matches nothing that is written often:
# neither Leases nor any status.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "druid.labels" $ctx | nindent 4 }}
spec:
  # With `Fail`, nobody could change any object of these kinds while the API server can't list Etcds.
  failurePolicy: Ignore
  paramKind: {apiVersion: druid.gardener.cloud/v1alpha1, kind: Etcd}
  matchConstraints:
    matchPolicy: Equivalent
    objectSelector: {}
    namespaceSelector: {{ include "druid.namespaceSelector" . }}
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE, DELETE], resources: [configmaps, secrets, serviceaccounts, services], scope: "*"}
    - {apiGroups: [apps], apiVersions: [v1], operations: [UPDATE, DELETE], resources: [statefulsets, statefulsets/scale], scope: "*"}
    - {apiGroups: [networking.k8s.io], apiVersions: [v1], operations: [UPDATE, DELETE], resources: [networkpolicies], scope: "*"}
    - {apiGroups: [policy], apiVersions: [v1], operations: [UPDATE, DELETE], resources: [poddisruptionbudgets], scope: "*"}
    - {apiGroups: [rbac.authorization.k8s.io], apiVersions: [v1], operations: [UPDATE, DELETE], resources: [roles, rolebindings], scope: "*"}
    - {apiGroups: [druid.gardener.cloud], apiVersions: ["*"], operations: [UPDATE], resources: [etcdmembers], scope: "*"}
  matchConditions:
  # A Scale has neither labels nor owners.
  - name: child
    expression: >-
      request.kind.kind == 'Scale'
      ? request.name == params.metadata.name && oldObject.status.selector.contains('managed-by=etcd-druid')
      : oldObject.metadata.?ownerReferences.orValue([]).exists(owner, owner.uid == params.metadata.uid)
  variables:
  - name: annotations
    expression: params.metadata.?annotations.orValue({})
  - name: unprotected
    expression: >-
      {{ include "druid.classOf" "params" }} != {{ (.Values.scope).class | default "" | quote }}
      || 'druid.gardener.cloud/disable-etcd-component-protection' in variables.annotations
      || request.kind.kind == 'Scale' && 'druid.gardener.cloud/suspend-etcd-spec-reconcile' in variables.annotations
      || 'druid.gardener.cloud/recovery' in oldObject.metadata.?annotations.orValue({})
      || has(oldObject.metadata.deletionTimestamp)
  - name: exempt
    expression: request.userInfo.username in {{ toJson $exempt }}
  - name: member
    expression: >-
      request.kind.kind == 'EtcdMember'
      && request.userInfo.username == 'system:serviceaccount:' + request.namespace + ':' + params.metadata.name
  # Of any installation: it may see the new class of an Etcd before this policy does.
  - name: operator
    expression: >-
      request.userInfo.username.matches('^system:serviceaccount:[^:]+:(etcd-controller|opstask-controller|etcd-druid)$')
      && authorizer.group('druid.gardener.cloud').resource('etcds').subresource('status').namespace(request.namespace).check('patch').allowed()
  validations:
  - expression: variables.unprotected || variables.exempt || variables.member || variables.operator
    reason: Forbidden
    messageExpression: >-
      'this object belongs to Etcd ' + params.metadata.name + ': change the Etcd instead, or give the Etcd the annotation
      druid.gardener.cloud/disable-etcd-component-protection'
{{- range $binding := list "children" "scale" }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}-{{ $binding }}
  labels: {{- include "druid.labels" $ctx | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
  paramRef: {selector: {}, parameterNotFoundAction: Allow}
  matchResources:
    matchPolicy: Equivalent
    namespaceSelector: {}
    {{- if eq $binding "children" }}
    objectSelector: {matchLabels: {app.kubernetes.io/managed-by: etcd-druid}}
    {{- else }}
    objectSelector: {}
    resourceRules:
    - {apiGroups: [apps], apiVersions: [v1], operations: [UPDATE], resources: [statefulsets/scale], scope: "*"}
    {{- end }}
{{- end }}
{{- end }}
