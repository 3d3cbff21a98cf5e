{{- if include "druid.bindsAccounts" . }}
# Tasks and recoveries are users' orders. A controller that could give them would have the rights of the other controllers too.
{{ include "druid.admissionPolicy" (dict "root" $ "name" "orders") }}
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
    - apiGroups: [druid.gardener.cloud]
      apiVersions: ["*"]
      operations: [CREATE, UPDATE]
      resources: [etcds, etcds/status, etcdopstasks, etcdcopybackupstasks]
      scope: "*"
  matchConditions:
  {{- include "druid.byController" . | nindent 2 }}
  variables:
  {{- include "druid.requestVariables" . | nindent 2 }}
  validations:
  - expression: >-
      request.operation != 'UPDATE' || {{ include "druid.unchanged" "metadata.ownerReferences" }}
    reason: Forbidden
    message: Druid's controllers may not change the owner of an Etcd or a task
  # With a second owner, a task would outlive an invented one, and then pass for a user's.
  - expression: >-
      request.operation != 'CREATE' || size(variables.new.metadata.?ownerReferences.orValue([])) == 1
      && variables.new.spec.config.all(task,
        task == 'etcdCopyBackups' ? variables.owner.kind == 'EtcdCopyBackupsTask'
        : task in ['onDemandMaintenance', 'verifyBackups'] && variables.owner.kind == 'Etcd')
    reason: Forbidden
    message: Druid's controllers may only create the scheduled tasks of an Etcd, and the task of an EtcdCopyBackupsTask
  - expression: >-
      variables.controller == 'opstask-controller' || {{ include "druid.unchanged" "status.recovery" }}
    reason: Forbidden
    message: only the opstask-controller may start or end a recovery
{{- end }}
