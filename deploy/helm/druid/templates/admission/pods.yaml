{{/* The `spec` of a policy for new pods and templates, up to its variables. */}}
{{- define "druid.podRequests" -}}
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods], scope: "*"}
    - {apiGroups: [apps], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [statefulsets], scope: "*"}
    - {apiGroups: [batch], apiVersions: [v1], operations: [CREATE], resources: [jobs], scope: "*"}
  matchConditions:
  {{- include "druid.byController" . | nindent 2 }}
  - name: new-template
    expression: oldObject == null || dyn(object).spec.template.spec != dyn(oldObject).spec.template.spec
  variables:
  {{- include "druid.requestVariables" . | nindent 2 }}
  - {name: pod, expression: "variables.kind == 'Pod' ? variables.new.spec : variables.new.spec.template.spec"}
  - {name: account, expression: "variables.pod.?serviceAccountName.orValue('default')"}
  - {name: volumes, expression: "variables.pod.?volumes.orValue([])"}
  - {name: containers, expression: "variables.pod.containers + variables.pod.?initContainers.orValue([])"}
  # The CEL of Kubernetes 1.33 can't flatten lists. Names have no spaces.
  - name: secrets
    expression: >-
      (variables.volumes.map(volume, string(volume.?secret.secretName.orValue('')))
      + variables.volumes.map(volume,
        volume.?projected.sources.orValue([]).map(source, string(source.?secret.name.orValue(''))).join(' '))
      + variables.containers.map(container,
        container.?env.orValue([]).map(env, string(env.?valueFrom.secretKeyRef.name.orValue(''))).join(' '))
      + variables.containers.map(container,
        container.?envFrom.orValue([]).map(source, string(source.?secretRef.name.orValue(''))).join(' '))
      ).join(' ').split(' ').filter(name, name != '')
{{- end }}

{{- if include "druid.bindsAccounts" . }}
# Whoever creates a pod has its Secrets and its account.
{{ include "druid.admissionPolicy" (dict "root" $ "name" "credentials") }}
{{ include "druid.podRequests" . }}
  validations:
  - expression: >-
      !variables.secrets.exists(name, name in variables.ownSecrets)
      && !(request.namespace == '{{ .Release.Namespace }}' && variables.account in {{ keys .Values.controllers | sortAlpha | toJson }})
    reason: Forbidden
    message: no pod of an Etcd or a task may use the Secrets or the accounts of Druid's controllers
{{- if include "druid.onViolation" . }}
---
{{ include "druid.admissionPolicy" (dict "root" $ "name" "pods" "byProfile" true) }}
{{ include "druid.podRequests" . }}
  # For the new pod, and for that of the template before.
  - name: privileged
    expression: >-
      ([variables.pod] + (oldObject == null ? [] : [variables.old.spec.template.spec])).map(pod,
        pod.?hostNetwork.orValue(false) || pod.?hostPID.orValue(false) || pod.?hostIPC.orValue(false)
        || (pod.containers + pod.?initContainers.orValue([])).exists(container,
          container.?securityContext.privileged.orValue(false)
          || container.?securityContext.capabilities.add.orValue([]).exists(added, !(added in ['CHOWN', 'DAC_OVERRIDE']))))
  # The volumes of kinds that policy.volumes doesn't allow.
  - name: unlisted
    expression: variables.volumes.filter(volume, !volume.exists(field, field in dyn({{ toJson ((.Values.policy).volumes | default list) }})))
  validations:
  # A preflight pod belongs to the pod of a member. A copy may name its account.
  - expression: >-
      variables.owner.kind == 'Pod' ? variables.new.metadata.name == variables.account + '-preflight'
      : variables.controller == 'opstask-controller' ? variables.owner.kind == 'EtcdOpsTask'
      : variables.account == variables.owner.name
    reason: Forbidden
    message: in the restricted profile, the pod must run as the account of its Etcd or its task
  # What somebody else has put into a template may stay.
  - expression: >-
      !variables.privileged[0] || variables.privileged[?1].orValue(false)
    reason: Forbidden
    message: in the restricted profile, Druid's pods may have neither privileges nor host namespaces
  - expression: >-
      variables.kind != 'Job' || !variables.pod.?automountServiceAccountToken.orValue(true)
      && !variables.unlisted.exists(volume, has(volume.persistentVolumeClaim)
        || volume.?projected.sources.orValue([]).exists(source, has(source.serviceAccountToken)))
    reason: Forbidden
    message: in the restricted profile, Druid's Jobs may mount neither a token nor a claim
  - expression: >-
      variables.kind != 'Job' || variables.unlisted.all(volume, has(volume.secret) || has(volume.emptyDir) || has(volume.hostPath)
        || has(volume.ephemeral) && !volume.ephemeral.volumeClaimTemplate.spec.exists(field, field in ['dataSource', 'dataSourceRef', 'volumeName']))
    reason: Forbidden
    message: in the restricted profile, Druid's Jobs may only mount Secrets, scratch space, Local stores and the kinds in policy.volumes
  {{- /* The profile `warn` has no grants of `use`, and its controllers report folders themselves. */}}
  {{- if include "druid.restricted" . }}
  {{- $roots := list }}
  {{- range (.Values.policy).localRoots }}{{ $roots = append $roots (trimSuffix "/" .) }}{{ end }}
  - expression: >-
      variables.kind != 'Job' || variables.volumes.all(volume, !has(volume.hostPath)
        || dyn({{ toJson $roots }}).exists(root, volume.hostPath.path.startsWith(root + '/' + request.namespace + '/')))
    reason: Forbidden
    message: Druid's Jobs may only mount the folders of the node that policy.localRoots allows for their namespace
  # The etcd-controller grants `use` for what an Etcd or a copy names. The account that is made for a copy is granted by the
  # name of its Job.
  - expression: >-
      variables.kind != 'Job' || authorizer.group('').resource('serviceaccounts').namespace(request.namespace).name(
        variables.account.matches('{{ include "druid.jobSuffix" . }}-[0-9a-f]{8}$') && variables.account.startsWith(request.name)
        ? variables.account.substring(0, size(variables.account) - 9) : variables.account
      ).check('use').allowed()
    reason: Forbidden
    messageExpression: >-
      'the etcd-controller has not granted ServiceAccount ' + variables.account + ' for the Jobs of an Etcd or a copy'
  # The cost limit of an expression allows no loop over the authorizer.
  {{- $maxSecrets := 12 }}
  - expression: variables.kind != 'Job' || size(variables.secrets) <= {{ $maxSecrets }}
    reason: Forbidden
    message: Druid's Jobs may refer to Secrets at most {{ $maxSecrets }} times
  {{- range until $maxSecrets }}
  - expression: >-
      variables.kind != 'Job' || size(variables.secrets) <= {{ . }}
      || authorizer.group('').resource('secrets').namespace(request.namespace).name(variables.secrets[{{ . }}]).check('use').allowed()
    reason: Forbidden
    messageExpression: >-
      'the etcd-controller has not granted Secret ' + variables.secrets[{{ . }}] + ' for the Jobs of an Etcd or a copy'
  {{- end }}
  {{- end }}
{{- end }}
{{- end }}
