{{- $policy := dict "root" $ "name" "destructive-tasks" }}
{{- if and (include "druid.onViolation" .) (index .Values.controllers "opstask-controller").enabled }}
# RBAC has one right for all types of tasks. This adds one for each type that gives up data or stops clients.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "druid.clusterRole" $policy }}
  labels: {{- include "druid.labels" $policy | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    objectSelector: {}
    {{- /* A task gets its class from its Etcd, so its own label can't select it. */}}
    namespaceSelector: {{ include "druid.namespaceSelector" . }}
    resourceRules:
    - apiGroups: [druid.gardener.cloud]
      apiVersions: ["*"]
      operations: [CREATE, UPDATE]
      resources: [etcdopstasks]
      scope: "*"
  matchConditions:
  - name: new-operation
    expression: oldObject == null || object.spec.config != oldObject.spec.config
  variables:
  - name: right
    expression: >-
      object.spec.config.?quorumLossRecovery.?source.hasValue() ? 'recovery' :
      object.spec.config.?rewind.?consent.hasValue() ? 'rewind' :
      object.spec.config.?restoreKeys.?consent.hasValue() ?
      (object.spec.config.restoreKeys.?exact.orValue(false) ? 'rewind' : 'restore-keys') :
      has(object.spec.config.onDemandMaintenance) ? 'maintenance' :
      object.spec.config.?onDemandSnapshot.?acceptFewerKeys.orValue(false) ? 'accept-fewer-keys' : ''
  validations:
  # Those who write the status are the controllers, which create tasks for defragmentation.
  - expression: >-
      variables.right == '' ||
      authorizer.group('druid.gardener.cloud').resource('etcdopstasks').subresource(variables.right)
      .namespace(request.namespace).check('create').allowed() ||
      authorizer.group('druid.gardener.cloud').resource('etcdopstasks').subresource('status')
      .namespace(request.namespace).check('patch').allowed()
    reason: Forbidden
    messageExpression: >-
      'in the restricted profile, this task needs the right to create etcdopstasks/' + variables.right
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ include "druid.clusterRole" $policy }}
  labels: {{- include "druid.labels" $policy | nindent 4 }}
spec:
  policyName: {{ include "druid.clusterRole" $policy }}
  validationActions: [{{ include "druid.onViolation" . }}]
{{- end }}
