# Health checks for Flux 2.5 or later. Merge them into each Kustomization that applies Etcds or tasks.
# Flux evaluates them once status.observedGeneration is current. Until then, it waits.
spec:
  wait: true
  healthCheckExprs:
  - apiVersion: druid.gardener.cloud/v1alpha1
    kind: Etcd
    inProgress: "!has(status.observedGeneration) || !has(status.conditions)"
    # Flux stops waiting at the first failure, so a slow node, volume or issuer must not be one.
    failed: >-
      has(status.lastErrors) && status.lastErrors.exists(e,
        !(e.code in ['ApiServer', 'CertificatePending', 'PredecessorLeft', 'PodNotCreated',
          'Unschedulable', 'VolumeNotBound', 'PodNotStarted', 'MemberNotServing', 'EtcdFailing']) ||
        status.conditions.exists(c, c.type == 'Ready' && c.reason == 'QuorumLost')) ||
      status.conditions.exists(c,
        c.type + '=' + c.status in ['NoAlarms=False', 'ClusterIDMismatch=True'] &&
        c.reason != 'NotChecked' && c.observedGeneration == metadata.generation)
    current: >-
      has(status.lastErrors) && size(status.lastErrors) > 0 ? false : spec.replicas == 0
        ? status.conditions.exists(c, c.type == 'Ready' && c.reason == 'NotChecked')
        : ['Ready', 'AllMembersReady', 'AllMembersUpdated'].all(name, status.conditions.exists(c,
            c.type == name && c.observedGeneration == metadata.generation &&
            (c.status == 'True' || c.reason == 'UpdatePending')))
  - apiVersion: druid.gardener.cloud/v1alpha1
    kind: EtcdUser
    inProgress: "!has(status.conditions)"
    failed: status.conditions.exists(c, c.reason in ['NoIssuer', 'NotOurs', 'PolicyRefused'])
    current: status.conditions.exists(c, c.type == 'Ready' && c.status in ['True', 'Inactive'])
  - apiVersion: druid.gardener.cloud/v1alpha1
    kind: EtcdOpsTask
    inProgress: "!has(status.state)"
    failed: status.state in ['Failed', 'Rejected']
    current: status.state == 'Succeeded'
  - apiVersion: druid.gardener.cloud/v1alpha1
    kind: EtcdCopyBackupsTask
    inProgress: "!has(status.state)"
    failed: status.state in ['Failed', 'Rejected']
    current: status.state == 'Succeeded'
