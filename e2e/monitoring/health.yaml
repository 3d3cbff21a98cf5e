# What the checks in deploy/gitops must say about objects. Each object has generation 2.
- name: serves
  object:
    kind: Etcd
    spec: {replicas: 3}
    status:
      observedGeneration: 2
      conditions: &serving
      - &ready {type: Ready, status: "True", reason: Quorate, observedGeneration: 2}
      - &members {type: AllMembersReady, status: "True", reason: AllMembersReady, observedGeneration: 2}
      - &updated {type: AllMembersUpdated, status: "True", reason: AllMembersUpdated, observedGeneration: 2}
  expect: [Healthy, Current]
- name: has a new spec
  object:
    kind: Etcd
    spec: {replicas: 3}
    status:
      observedGeneration: 1
      conditions: *serving
  expect: [Progressing, InProgress]
- name: has an invalid spec
  object:
    kind: Etcd
    spec: {replicas: 3}
    status:
      observedGeneration: 1
      lastErrors: [{code: InvalidSpec}]
      conditions: *serving
  expect: [Degraded, InProgress]
- name: waits for cert-manager
  object:
    kind: Etcd
    spec: {replicas: 3}
    status:
      observedGeneration: 1
      lastErrors: [{code: CertificatePending}]
      conditions: *serving
  expect: [Progressing, InProgress]
- name: serves, and waits for a renewed certificate
  object:
    kind: Etcd
    spec: {replicas: 3}
    status:
      observedGeneration: 2
      lastErrors: [{code: CertificatePending}]
      conditions: *serving
  expect: [Progressing, InProgress]
- name: has rolled an edit back
  object:
    kind: Etcd
    spec: {replicas: 3}
    status:
      observedGeneration: 2
      lastErrors: [{code: RolloutBlocked}]
      conditions: *serving
  expect: [Degraded, Failed]
- name: starts slowly
  object:
    kind: Etcd
    spec: {replicas: 3}
    status:
      observedGeneration: 2
      lastErrors: [{code: PodNotStarted}, {code: PodNotCreated}, {code: MemberNotServing}, {code: EtcdFailing}]
      conditions:
      - {type: Ready, status: "False", reason: PodNotStarted, observedGeneration: 2}
  expect: [Progressing, InProgress]
- name: has a wrong image
  object:
    kind: Etcd
    spec: {replicas: 3}
    status:
      observedGeneration: 2
      lastErrors: [{code: Unschedulable}, {code: ImageNotPulled}]
      conditions:
      - {type: Ready, status: "False", reason: Unschedulable, observedGeneration: 2}
  expect: [Degraded, Failed]
- name: has a condition of an earlier spec
  object:
    kind: Etcd
    spec: {replicas: 3}
    status:
      observedGeneration: 2
      conditions:
      - *ready
      - *members
      - {type: AllMembersUpdated, status: "True", reason: AllMembersUpdated, observedGeneration: 1}
  expect: [Progressing, InProgress]
- name: rolls out
  object:
    kind: Etcd
    spec: {replicas: 3}
    status:
      observedGeneration: 2
      conditions:
      - *ready
      - *members
      - {type: AllMembersUpdated, status: "False", reason: NotAllMembersUpdated, observedGeneration: 2}
  expect: [Progressing, InProgress]
- name: waits for its maintenance window
  object:
    kind: Etcd
    spec: {replicas: 3}
    status:
      observedGeneration: 2
      conditions:
      - *ready
      - *members
      - {type: AllMembersUpdated, status: "False", reason: UpdatePending, observedGeneration: 2}
  expect: [Healthy, Current]
- name: has lost its quorum
  object:
    kind: Etcd
    spec: {replicas: 3}
    status:
      observedGeneration: 2
      lastErrors: [{code: MemberNotServing}]
      conditions:
      - {type: Ready, status: "False", reason: QuorumLost, observedGeneration: 2}
  expect: [Degraded, Failed]
- name: is full
  object:
    kind: Etcd
    spec: {replicas: 3}
    status:
      observedGeneration: 2
      conditions:
      - *ready
      - *members
      - *updated
      - {type: NoAlarms, status: "False", reason: NoSpace, observedGeneration: 2}
  expect: [Degraded, Failed]
- name: stops
  object:
    kind: Etcd
    spec: {replicas: 0}
    status:
      observedGeneration: 2
      conditions:
      - {type: Ready, status: "False", reason: Stopping, observedGeneration: 2}
  expect: [Progressing, InProgress]
- name: hibernates with an alarm
  object:
    kind: Etcd
    spec: {replicas: 0}
    status:
      observedGeneration: 2
      conditions:
      - {type: Ready, status: Inactive, reason: NotChecked, observedGeneration: 2}
      - {type: NoAlarms, status: "False", reason: NotChecked, observedGeneration: 2}
  expect: [Healthy, Current]
- name: wakes up
  object:
    kind: Etcd
    spec: {replicas: 3}
    status:
      observedGeneration: 2
      conditions:
      - {type: Ready, status: Inactive, reason: NotChecked, observedGeneration: 2}
  expect: [Progressing, InProgress]
- {name: is new, object: {kind: Etcd, spec: {replicas: 3}, status: {}}, expect: [Progressing, InProgress]}
- {name: is unreported, object: {kind: Etcd, spec: {replicas: 0}, status: {conditions: [{type: Ready, status: Unknown, reason: NotChecked}]}}, expect: [Progressing, InProgress]}
- {name: is unreported, object: {kind: EtcdUser, status: {conditions: [{type: Ready, status: Unknown, reason: NotChecked}]}}, expect: [Progressing, InProgress]}
- {name: hibernates, object: {kind: EtcdUser, status: {conditions: [{type: Ready, status: Inactive, reason: EtcdNotReady, observedGeneration: 2}]}}, expect: [Healthy, Current]}
- {name: is new, object: {kind: EtcdUser, status: {}}, expect: [Progressing, InProgress]}
- {name: waits, object: {kind: EtcdUser, status: {conditions: [{type: Ready, status: "False", reason: EtcdNotReady, observedGeneration: 2}]}}, expect: [Progressing, InProgress]}
- {name: collides, object: {kind: EtcdUser, status: {conditions: [{type: Ready, status: "False", reason: NotOurs, observedGeneration: 2}]}}, expect: [Degraded, Failed]}
- {name: works, object: {kind: EtcdUser, status: {conditions: [{type: Ready, status: "True", reason: AccessGranted, observedGeneration: 2}]}}, expect: [Healthy, Current]}
- {name: is new, object: {kind: EtcdOpsTask, status: {}}, expect: [Progressing, InProgress]}
- {name: runs, object: {kind: EtcdOpsTask, status: {state: InProgress}}, expect: [Progressing, InProgress]}
- {name: is done, object: {kind: EtcdOpsTask, status: {state: Succeeded}}, expect: [Healthy, Current]}
- {name: has failed, object: {kind: EtcdOpsTask, status: {state: Failed}}, expect: [Degraded, Failed]}
- {name: is rejected, object: {kind: EtcdOpsTask, status: {state: Rejected}}, expect: [Degraded, Failed]}
- {name: is new, object: {kind: EtcdCopyBackupsTask, status: {}}, expect: [Progressing, InProgress]}
- {name: runs, object: {kind: EtcdCopyBackupsTask, status: {state: InProgress}}, expect: [Progressing, InProgress]}
- {name: is done, object: {kind: EtcdCopyBackupsTask, status: {state: Succeeded}}, expect: [Healthy, Current]}
- {name: has failed, object: {kind: EtcdCopyBackupsTask, status: {state: Failed}}, expect: [Degraded, Failed]}
- {name: is rejected, object: {kind: EtcdCopyBackupsTask, status: {state: Rejected}}, expect: [Degraded, Failed]}
