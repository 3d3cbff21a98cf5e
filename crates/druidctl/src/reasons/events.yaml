# Reasons that druidctl explains. `just generate` writes docs/reference/events.md from this file.
title: Events
about: "`kubectl describe` shows the Events of an object."
sections:

- title: Events of an Etcd
  subject: Event
  about: An Etcd also gets a Warning with the [code of an error](../reference/errors.md#errors-of-the-controllers) when reconciling fails for a new reason, or scaling is blocked. A Warning with the action `ReplaceVolume` means that a lost volume isn't replaced yet, because the other members have no quorum or can't be asked.
  entries:
  - reasons: [Repaired]
    with: Normal
    meaning: Missing child objects were created again.
  - reasons: [MetadataRestored]
    with: Normal
    meaning: Labels or annotations that were removed are [put back](../usage/migration.md#if-a-tool-rewrites-the-etcd).
  - reasons: [CrdIncomplete]
    with: Warning
    meaning: The CRD lacks Druid's fields, so the controllers see no changes of the Etcd, and its status is out of date.
    next: Apply Druid's CRDs, as [the runbook](../runbooks/DruidCrdIncomplete.md) says.
  - reasons: [PodReplaced]
    with: Normal
    meaning: A pod with an outdated template is replaced. The message explains why this pod is next.
  - reasons: [UpdateOutOfOrder]
    with: Normal
    meaning: The label `update-first` doesn't decide when this Etcd or other Etcds get an update of Druid. The message says why.
  - reasons: [UpdateHalted]
    with: Warning
    meaning: "An update of Druid has failed on this Etcd, and the earlier pods work again. The update is halted: no further cluster gets it."
    next: Follow [the runbook](../runbooks/DruidUpdateHalted.md).
  - reasons: [MemberRemoved]
    with: Normal
    meaning: A member has left the cluster because the Etcd was scaled in.
  - reasons: [VolumeLost]
    with: Warning
    meaning: The volume of a member is [lost](../usage/members.md#replace-a-member).
  - reasons: [VolumeReplaced]
    with: Normal
    meaning: A member gets a new volume, because its old one is lost, or has a different storage class or a larger size than the spec requests.
  - reasons: [LostVolumeKept]
    with: Warning
    meaning: A lost volume isn't replaced, because it may contain the only copy of its data.
  - reasons: [ClaimsKept]
    with: Warning
    meaning: The claims of a deleted Etcd are kept in spite of `whenDeleted`, because its backups weren't ready. The claims may contain the only copy of the data.
    next: Delete the claims if you don't need the data.
  - reasons: [Hibernating]
    with: Normal
    meaning: The final snapshot is stored, and the pods are deleted.
  - reasons: [NotManaged]
    with: Warning
    meaning: Somebody has requested a new CA, but the Etcd has no [managed certificates](../usage/tls.md#set-up-tls).
  - reasons: [SecretDeleted]
    with: Warning
    meaning: Somebody has deleted a [protected Secret](../usage/protection.md#secrets). The Secret keeps working until the Etcd is deleted or no longer references it, and then disappears.
    next: "[Create it again](../usage/protection.md#undo-the-deletion-of-a-secret), especially if it contains backup keys."
  - reasons: [CALost]
    with: Warning
    meaning: The Secret with the [managed CAs](../usage/tls.md#set-up-tls) was missing, so Druid has created new CAs, and is switching the members to them.
    next: Copy the clients' Secrets again, and restart the clients.
  - reasons: [UpdatingEtcd]
    with: Normal
    meaning: Everything is prepared for another minor version of etcd, and the pods are replaced.
  - reasons: [PolicyWouldRefuse]
    with: Warning
    meaning: The [restricted profile](../security.md) would refuse the members' ServiceAccount or, if the Event is on a task, the Job that copies backups.
  - reasons: [UnwiseSetting]
    with: Warning
    meaning: A size or a timeout in the new spec is most likely a mistake, the number of members is even, or the spec's version of etcd is newer than the [tested versions](../reference/versions.md). The spec is applied anyway.
  - reasons: [RolloutBlocked, PodRefused]
    with: Warning
    meaning: Outdated pods or volumes, or a lost volume, aren't replaced. The message shows why.
  - reasons: [Restored]
    with: Normal
    meaning: The cluster was restored from its backups. The message names the member that restored them, and the time up to which the data was restored.
  - reasons: [MemberReady, LeaderChanged, Quorate, ClusterIDAgreed, BackupRecovered]
    with: Normal
    meaning: "In the order of the reasons: a member serves, the leader has changed, the quorum is back, all members belong to one cluster again, or backups work again."
  - reasons: [VolumeOutgrown]
    with: Warning
    meaning: A database has grown so much that its volume will soon lack room for a defragmentation or a restore. The message gives the volume size that the quota requires.
  - reasons: [MemberNotReady]
    with: Normal, Warning
    meaning: An existing member doesn't serve. The Event is Normal if Druid has planned to stop the member. It is also Normal if the member's claim was deleted together with its pod, as `druidctl replace` does, and the other members have a quorum. A Warning follows when a fault is found, or after 5 minutes (30 minutes if a database is being copied or rewritten).
    next: After a Warning, run `druidctl status NAME`.
  - reasons: [QuorumLost, BackupFailed]
    with: Normal, Warning
    meaning: The condition Ready or BackupReady has become unhealthy. If a planned change is the cause, the Event is Normal at first, like `MemberNotReady`.
    next: After a Warning, run `druidctl status NAME`.
  - reasons: [ClientTLSMismatch, ClusterIDMismatch]
    with: Warning
    meaning: The condition Ready or ClusterIDMismatch has become unhealthy.
    next: Run `druidctl status NAME`.
  - reasons: [CompactionStarted, SnapshotsCompacted, FullSnapshotTakenSuccessfully]
    with: Normal
    meaning: A compaction of the backups has started or finished, or a full snapshot was taken instead.
  - reasons: [CompactionFailed]
    with: Warning
    meaning: The backups couldn't be [compacted](../reference/conditions.md#lastsnapshotcompactionsucceeded).
  - reasons: [RetentionFailed]
    with: Warning
    meaning: Old backups of a hibernated Etcd weren't deleted. The next Job tries again.
  - reasons: [TaskSucceeded, TaskFailed, TaskCancelled]
    with: Normal, Warning
    meaning: A task of this Etcd has ended.
  - reasons: [RecoveryAbandoned]
    with: Warning
    meaning: A recovery task was deleted by force, so the Etcd was unlocked.
  - reasons: [Undecodable]
    with: Warning
    meaning: "This version of Druid can't decode the object. An Etcd or a task also gets a condition with this reason, unless a validation rule of the CRD can't be evaluated for the field: then the API server refuses any status."

- title: Events of an EtcdMember
  subject: Event
  about: A member also gets a Warning with the reason of [Initialized](../reference/conditions.md#initialized-of-an-etcdmember) after it has waited for 20 s. If the member is waiting for other members or a task, the Event is Normal, and the Warning follows after 30 minutes. The member also gets a Warning for each reason for which [backups fail](../reference/conditions.md#backupready-of-an-etcdmember), except that `EtcdUnreachable` is Normal. A [reason of a store](../reference/errors.md#reasons-of-stores) with the action `Retention` means that old backups can't be deleted, and with the action `CopyBackups` that backups can't be copied to the second store.
  entries:
  - reasons: [Initialized]
    with: Normal
    meaning: The member is no longer waiting, and etcd can start.
  - reasons: [Restored]
    with: Normal
    meaning: The data directory was restored from the backups. The message names the snapshots, the time up to which the data was restored, and the value to which the revision was raised.
  - reasons: [StartedEmpty]
    with: Warning
    meaning: The only member had no data and no backup, so it has started empty, as `startEmptyIfDataLost` allows.
  - reasons: [DataBehind]
    with: Warning
    meaning: The member's volume was reverted to an earlier state, or the end of its Raft log is lost. The member is removed from the cluster, and rejoins. Its old data is kept until it is a voter again.
  - reasons: [AllDataLost]
    with: Warning
    meaning: All members report that their data is lost, so the cluster is restored from its backups.
  - reasons: [PromotedAsVotingMember]
    with: Normal
    meaning: A learner has become a voter, as reported by itself and by all members that answer.
  - reasons: [LearnerTimedOut]
    with: Warning
    meaning: A learner that never started was removed, so that other members can join. The Event is published on the leader's EtcdMember.
  - reasons: [PeerTLSMismatch]
    with: Warning
    meaning: The newest configuration switches TLS between the peers on or off; see [Restarting](../reference/conditions.md#restarting-of-an-etcdmember).
  - reasons: [UsersNotApplied]
    with: Warning
    meaning: The steward couldn't apply `spec.etcd.authentication`, and tries again. If the Event is on an Etcd, no steward could update etcd's users to match the EtcdUsers, so a deleted EtcdUser may still have access.
    next: Fix the cause that the message names. Druid keeps trying.
  - reasons: [EtcdHung]
    with: Warning
    meaning: etcd neither answered nor showed any activity for a minute, and was restarted.
    next: For a bug report to the etcd project, save the goroutine dump from `druidctl logs NAME --member MEMBER -c etcd`.
  - reasons: [PeerURLsNotUpdated]
    with: Warning
    meaning: The cluster lists outdated peer URLs for this member, and they can't be updated. The message shows why.
  - reasons: [BackupRecovered]
    with: Normal
    meaning: Snapshots are stored again.
  - reasons: [BackupsHandedOver]
    with: Warning
    meaning: This member was the leader, and couldn't reach the store. It has transferred the leadership to a member that can reach the store, and that member now takes the backups.
    next: Check the network and the cloud identity of this member's node.
  - reasons: [HistoryDiffers]
    with: Normal, Warning
    meaning: The newest backups belong to another cluster, or contain data that this cluster no longer has. Their chain isn't continued, and a full snapshot begins a new chain. The Event is Normal after a rewind or a recovery.
  - reasons: [HistoryUnproven]
    with: Normal, Warning
    meaning: "The newest backups may belong to another cluster: they have no snapshot manifest, like the backups of etcd-backup-restore, or etcd has compacted their last revision, or the store only lists their full snapshot. Their chain isn't continued, and a full snapshot begins a new chain. The Event is Normal if this cluster has replaced the cluster that stored them, or if signing was switched on or off."
  - reasons: [BackupsShortened]
    with: Warning
    meaning: The store or the second store was full, so [its oldest day was deleted early](../reference/retention.md#a-store-without-room). The message says how far back the backups reach.
    next: Enlarge the store, or set `spec.backup.deltaSnapshotRetentionPeriod` to a time that fits.
  - reasons: [ManyBackups]
    with: Warning
    meaning: The store approaches the number of objects that `list`, `explain` and copies can handle. Backups, restores and retention keep working beyond that limit.
  - reasons: [PrefixShared]
    with: Warning
    meaning: Another cluster has started to store backups under the same prefix. This cluster was first and continues; the other one stops with `PrefixInUse`.
  - reasons: [ChainDamaged]
    with: Warning
    meaning: The newest backups are damaged, and a full snapshot begins a new chain.
  - reasons: [ChainUnreadable]
    with: Warning
    meaning: The newest backups can't be read back.
  - reasons: [Verified]
    with: Normal
    meaning: The newest chain of backups (a full snapshot and its delta snapshots) is intact again.
  - reasons: [KeysCollapsed]
    with: Warning
    meaning: The newest full snapshot lacks most of the keys of the previous one, and no delta snapshot explains this; see [BackupPlausible](../reference/conditions.md#backupplausible-of-an-etcdmember). Published again for each such full snapshot.
  - reasons: [KeysAccountedFor]
    with: Normal
    meaning: The newest full snapshot contains the expected number of keys again, or somebody has accepted it.
  - reasons: [SecondaryBackupBehind]
    with: Warning
    meaning: "The Etcd is hibernating, and the second store may lack the final snapshot: copy that snapshot with a task."
  - reasons: [SecondaryBackupRecovered]
    with: Normal
    meaning: Backups are copied to the second store again.
  - reasons: [DefragmentationFailed]
    with: Warning
    meaning: Not all members were defragmented. The steward tries again.
  - reasons: [NoSpaceCleared, NoSpaceNotCleared, NoSpace]
    with: Normal, Warning
    meaning: "In the order of the reasons: the alarm `NOSPACE` was cleared; couldn't be cleared because a step failed; or persists because the data itself is too large."
  - reasons: [MemberDiffers]
    with: Warning
    meaning: The data of the members named in the message differs from the data of the majority.
  - reasons: [MemberReplaced]
    with: Warning
    meaning: A member whose data differs was removed, and rejoins.
  - reasons: [LeadershipMoved]
    with: Warning
    meaning: The leader's own data differs from the majority's, so it has transferred the leadership. The new leader continues the repair.
  - reasons: [MemberNotReplaced]
    with: Warning
    meaning: A member whose data differs couldn't be replaced. The message shows why. The steward tries again after a minute, then less often, up to every hour.
  - reasons: [CorruptCleared]
    with: Normal
    meaning: All members have the same data again, and the alarm `CORRUPT` was cleared.
  - reasons: [Corrupt]
    with: Warning
    meaning: The alarm `CORRUPT` is raised. The message names the members that differ.

- title: Events of a task
  subject: Event
  about: The opstask-controller publishes these Events.
  entries:
  - reasons: [TaskStarted, StepCompleted, TaskSucceeded, TaskCancelled]
    with: Normal
    meaning: The task has started, completed a step, or ended.
  - reasons: [TaskRejected, TaskFailed]
    with: Warning
    meaning: The task was rejected or has failed, for one of [these reasons](../reference/errors.md#tasks).
  - reasons: [TaskNotStopped]
    with: Warning
    meaning: The task has failed or was deleted, and its operation couldn't be stopped within 30 s.

- title: Events of the Secret druid-ca
  subject: Event
  about: The etcd-controller publishes this Event in its own namespace.
  entries:
  - reasons: [CARotation]
    with: Normal
    meaning: The [CA of Druid](../usage/tls.md#the-ca-of-druid) is being replaced. The message shows the step.
  - reasons: [MembersLeftBehind]
    with: Warning
    meaning: The replacement of Druid's CA has continued without the members that hadn't loaded the new CA after an hour.
    next: Restart their pods if the controllers can't reach them.

- title: Transitions of an EtcdMember
  subject: Transition
  about: "`status.transitions` lists the last 50 changes of a member's state. If a member that had already started has to wait before etcd can start again, it returns to `Initializing` with a reason of the condition [Initialized](../reference/conditions.md#initialized-of-an-etcdmember)."
  entries:
  - reasons: [NewSingleNodeClusterCreated, NewMultiNodeClusterCreated]
    with: New
    meaning: The member starts for the first time.
  - reasons: [ClusterScaledUp]
    with: New
    meaning: The member starts for the first time, to join a running cluster.
  - reasons: [DetectedPreviousCleanExit]
    with: Initializing/DBValidationSanity
    meaning: etcd was stopped gracefully, so its data only gets a quick check.
  - reasons: [DetectedPreviousUncleanExit]
    with: Initializing/DBValidationFull
    meaning: etcd crashed, or its exit wasn't recorded, so its data gets a complete check.
  - reasons: [DataBehind]
    with: New
    meaning: The member's data is outdated, for example because its volume was reverted to an earlier state. The member rejoins.
  - reasons: [DBValidationFailed]
    with: unchanged, New, Initializing/Restoration
    meaning: The member's data directory is damaged or missing. If the check of the data finds damage, the steward first records this reason without a change of state, and the message describes the damage. A missing data directory, as on an empty volume, isn't checked. In both cases, the member then changes state with this reason, to `New` if it rejoins the cluster as a learner, or to `Initializing/Restoration` if it restores the backups.
  - reasons: [RestoreSource]
    with: Initializing/Restoration
    meaning: The member restores the backups that `spec.restoreFrom` names.
  - reasons: [Recovering]
    with: Initializing/Restoration
    meaning: The member creates the data of a new cluster for a [recovery](../usage/recovery.md) or a [rewind](../usage/rewind.md).
  - reasons: [RestorationFailed]
    with: unchanged
    meaning: The restore failed. The message shows why.
  - reasons: [RestorationSucceeded]
    with: Started/…
    meaning: etcd runs on the restored data.
  - reasons: [WaitingToJoinAsLearner]
    with: Starting/PendingLearner
    meaning: The member is asking to join the cluster as a learner.
  - reasons: [JoinedAsLearner]
    with: Starting/Learner
    meaning: The member has joined, and is catching up.
  - reasons: [PromotedAsVotingMember]
    with: Started/Follower
    meaning: The member has been promoted from learner to voter.
  - reasons: [DBValidationSucceeded]
    with: Started/…
    meaning: etcd runs after a check of its data.
  - reasons: [ClusterFormed]
    with: Started/…
    meaning: etcd runs for the first time.
  - reasons: [GainedClusterLeadership, LostClusterLeadership]
    with: Started/Leader, Started/Follower
    meaning: There was an election. If elections are frequent, check disk latency, network latency and CPU limits.
