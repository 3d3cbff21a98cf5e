# Reasons that druidctl explains. `just generate` writes docs/reference/errors.md from this file.
title: Errors
about: These are the reasons for which members, controllers, tasks and stores fail.
sections:

- title: Faults of members
  subject: Etcd
  about: "A fault that keeps a member from serving appears in `status.lastErrors` within a minute, even while the Etcd is suspended, and the state of `lastOperation` becomes `Error`. The first fault is also published as an Event. A long restore or start isn't a fault: the state is then `Processing`."
  entries:
  - reasons: [PodNotCreated]
    meaning: The API server rejects the pod or its volume claim, or the member's old claim is stuck in deletion. The message says what to do.
  - reasons: [VolumeNotBound]
    meaning: No volume is bound to the member's claim.
    next: Correct `storageClass` or `storageCapacity`, or check the storage class and its provisioner.
  - reasons: [Unschedulable]
    meaning: The pod fits on no node. The message quotes the scheduler.
  - reasons: [ImageNotPulled]
    meaning: An image can't be pulled.
    next: Correct the name of the image, or the access to the registry.
  - reasons: [PodNotStarted]
    meaning: The kubelet can't mount a volume, set up the network or create a container, or has evicted the pod.
    next: Run `kubectl describe pod POD`, and provide what it lacks.
  - reasons: [ContainerFailing]
    meaning: The launcher or the steward exits, or a container runs out of memory.
    next: Read the error in the message, and run `druidctl logs NAME --member MEMBER -p`.
  - reasons: [NodeNotReady]
    meaning: The node of a member doesn't report to Kubernetes.
    next: Bring the node back. Or make sure that it is off, and delete its Node object.
  - reasons: [PodNotTerminated]
    meaning: The pod can't finish terminating, because its node doesn't report to Kubernetes, or a finalizer holds the pod. This also blocks hibernation and deletion of the Etcd.
    next: Remove the finalizer, or bring the node back. Or make sure that the node is off, and delete its Node object.
  - reasons: [EtcdFailing]
    meaning: etcd exits, or doesn't answer its steward.
    next: Read the error in the message, and run `druidctl logs NAME --member MEMBER -c etcd`.
  - reasons: [MemberNotServing]
    meaning: The member doesn't serve. Its steward reports what the member is waiting for, or doesn't report at all.
    next: Look up the reason in the message among the [reasons of members](../reference/conditions.md#members-in-the-status-of-an-etcd), and run `druidctl logs NAME --member MEMBER -c etcd-steward`.
  - reasons: [ReportsFailing]
    meaning: The members in the message serve, but their stewards can't write to the API server, so their EtcdMembers are outdated. The message has the API server's error. If the ServiceAccount was deleted, the kubelet renews the pods' tokens within an hour.

- title: Errors of the controllers
  subject: Etcd
  about: "These codes are in `status.lastErrors[].code` of an Etcd, and in the label `outcome` of `etcddruid_reconciles_total`. The controllers retry after temporary errors: first after 0.5 s, then less often, up to every 5 minutes. The code can also be an [error of a call to a steward](../reference/errors.md#calls-to-stewards). A controller that can't start prints the reason to standard error."
  entries:
  - reasons: [SecretNotFound]
    meaning: A Secret in the spec doesn't exist. Until it exists, the spec isn't applied, but the other certificates are still renewed.
    next: Create the Secret.
  - reasons: [SecretInvalid]
    meaning: A Secret lacks a key.
    next: Add the key that the message names.
  - reasons: [SecretUnreadable]
    meaning: A Secret can't be read.
  - reasons: [InvalidSpec]
    meaning: A quantity, a duration, a schedule, a port, a provider, a reference or an option of etcd is invalid; or the cluster [can't be changed](../usage/clusters.md#what-you-cant-change) like this. No part of the change is applied, unless the only problem is that `storageCapacity` is too low. Certificates are still renewed, and the Etcd can still hibernate.
    next: Correct the spec. The controller doesn't retry until the spec changes.
  - reasons: [MemberCannotFollow]
    meaning: All objects are applied, but a member reports that it can't run with its newest configuration.
    next: Revert the change.
  - reasons: [LockedOut]
    meaning: etcd answers, but Druid can't log in as a user with the role `root`.
    next: "Set `spec.etcd.authentication` to true, which needs `peerUrlTls`, and [ends the lock-out](../usage/applications.md#if-druid-is-locked-out). Or set `spec.etcd.authSecretRef` to the login of a user with the role `root`."
  - reasons: [LoginRefused]
    meaning: etcd rejects the login from the spec. The stewards continue with an earlier login.
    next: Correct `spec.etcd.authSecretRef` or its Secret, or set `spec.etcd.authentication` to true.
  - reasons: [AuthenticationUnset]
    meaning: Druid has enabled authentication in the existing data, but the Etcd was created again without `spec.etcd.authentication`.
    next: Set `spec.etcd.authentication` to true or false.
  - reasons: [NotOurs]
    meaning: An object that Druid has to create for the Etcd already exists, and belongs to something else.
    next: Delete or rename that object, or create the Etcd with another name. A claim can also be [handed over](../usage/members.md#claims-that-you-created-yourself), and a ServiceAccount [marked as prepared](../usage/platforms.md#cloud-identities).
  - reasons: [PolicyRefused]
    meaning: The restricted profile refuses the fields in the message. Running members stay as they are.
    next: Change these fields, or allow them in the [policy](../security.md#the-policy).
  - reasons: [PredecessorLeft]
    meaning: An earlier object with the same name is still being deleted.
    next: Wait. If this persists, check the finalizers of the object.
  - reasons: [TakeoverUnsupported]
    meaning: Neither Druid nor etcd-druid has created the StatefulSet.
    next: Move the data [with a backup](../usage/restore.md).
  - reasons: [ConfigurationNotMade]
    meaning: The configuration can't be generated.
    next: Report this as a bug.
  - reasons: [CertificateNotMade, CertificateSecret]
    meaning: One of Druid's own certificates can't be created, or its Secret can't be read or written.
  - reasons: [CertificatePending]
    meaning: cert-manager hasn't issued a certificate yet. A new spec waits for it, and an existing certificate stays in use.
    next: If this takes long, check the Certificate that the message names.
  - reasons: [CertManagerMissing]
    meaning: The spec names an issuer of cert-manager, which isn't installed. Existing certificates stay in use, but aren't renewed.
    next: Install cert-manager, or remove `issuerRef`.
  - reasons: [Rejected]
    meaning: The API server rejects an object because of an admission policy, a quota, or an immutable field.
    next: Correct the spec, or the policy or quota that the message names.
  - reasons: [ApiServer]
    meaning: The API server can't be reached, or refuses a request.
  - reasons: [StatusNotWritten]
    meaning: The status can't be written.
  - reasons: [PodRefused]
    meaning: The API server would refuse a pod with the new template, so the old pods stay.
    next: Correct the spec, or the policy or quota that the message names.
  - reasons: [RolloutBlocked]
    meaning: "Druid doesn't replace outdated pods, outdated volumes or a lost volume, for one of these causes: a member has had a fault, or requests have failed, for 45 seconds; a pod hasn't become ready for five minutes; or the preflight pod fails. Or the change was [rolled back](../usage/rollouts.md#when-a-change-doesnt-work). The message gives the cause, and says what to do."
  - reasons: [UnknownVoter]
    meaning: etcd has a voter that isn't a member of this Etcd. That voter counts towards the quorum, even if it doesn't run.
    next: Remove it with the command in the message.
  - reasons: [VolumeNotEnlarged]
    meaning: A volume can't be enlarged, or the API server would refuse the StatefulSet that has the new size or class. All other changes are applied.
    next: Set `allowVolumeExpansion` in the StorageClass, change `storageClass` too, or revert `storageCapacity`. Or correct the policy or quota that the message names.
  - reasons: [FinalSnapshotFailed]
    meaning: The Etcd can't hibernate, because its final snapshot failed, or because after 5 minutes the members still aren't configured for the store in the spec. The members keep serving.
    next: Repair the backups, as the message says. To continue without a snapshot, set the annotation `druid.gardener.cloud/skip-snapshot`.
  - reasons: [FinalSnapshotTimedOut]
    meaning: The Etcd can't hibernate, because its final snapshot took longer than the members are allowed to be stopped. The members serve again, and Druid doesn't retry by itself.
    next: Find out why the store is slow, and [try again](../usage/hibernation.md#if-the-final-snapshot-fails) with a change of the spec. To continue without a snapshot, set the annotation `druid.gardener.cloud/skip-snapshot`.
  - reasons: [SnapshotBeforeUpdateFailed]
    meaning: The members don't change to another minor version of etcd yet, because the snapshot before the change failed. All other changes are applied.
    next: Repair the backups, as the message says. To continue without a snapshot, set the annotation `druid.gardener.cloud/skip-snapshot`.
  - reasons: [SnapshotBeforeMoveFailed]
    meaning: A takeover or a hand-back doesn't begin yet, because the snapshot before it failed.
    next: Repair the access to etcd or the store, as the message says. To continue without a snapshot, set the annotation `druid.gardener.cloud/skip-snapshot`.
  - reasons: [V2DataFound]
    meaning: The members stay on etcd 3.5, because they have data of etcd's v2 API, on which 3.6 doesn't start. All other changes are applied.
    next: "[Drop the v2 data](../usage/upgrades.md#drop-v2-data), or revert the image."
  - reasons: [UnknownStoreProvider]
    meaning: The provider in the spec is unknown.
    next: Correct the spec.
  - reasons: [ErrorTriggeringFullSnapshot, NoMembers]
    meaning: A full snapshot can't be taken.
    next: Run `druidctl status NAME`, and repair the backups.
  - reasons: [Work]
    meaning: A task failed, and is retried.
    next: See `lastErrors` of the task.
  - reasons: [Gone]
    meaning: The Etcd was deleted in the meantime.
  - reasons: [Undecodable]
    meaning: This version of Druid can't decode the object, or a child object or EtcdMember that the message names. Other objects aren't affected.
    next: "Correct the object, or delete it: Druid creates child objects and EtcdMembers again."
  - reasons: [Timeout]
    meaning: A reconcile hadn't finished after 10 minutes, and was aborted.
    next: Report this with the log, if it persists.
  - reasons: [Panic]
    meaning: The controller has hit a bug while reconciling this object. It continues with other objects.
    next: Report this with the log.

- title: Tasks
  subject: Task
  about: A failed task reports an error code in its `status.lastErrors`, and a reason in its conditions. A task can also fail with a reason of [a store](../reference/errors.md#reasons-of-stores), of [maintenance](../reference/errors.md#reasons-of-maintenance), of [the backup owner](../reference/conditions.md#backupready-of-an-etcdmember), of [a member that can't restore](../reference/conditions.md#initialized-of-an-etcdmember), or of [a call to a steward](../reference/errors.md#calls-to-stewards).
  entries:
  - reasons: [EtcdNotFound, NoMembers]
    with: ERR_GET_ETCD
    meaning: The Etcd doesn't exist in this namespace, was created after the task, or has no members.
    next: Check `spec.etcdName`.
  - reasons: [BackupNotEnabled]
    with: ERR_BACKUP_NOT_ENABLED
    meaning: The Etcd has no store.
    next: Set `spec.backup.store`.
  - reasons: [EtcdNotReady]
    with: ERR_ETCD_NOT_READY
    meaning: The condition Ready of the Etcd isn't True, or the Etcd is scaled to 0.
    next: Run `druidctl status NAME` to see why.
  - reasons: [NotAllMembersReady]
    with: ERR_ETCD_NOT_READY
    meaning: Maintenance requires that all members serve, and that none is a learner.
    next: Wait, or run `druidctl status NAME` to see which member doesn't serve.
  - reasons: [NotTakenOver]
    meaning: The cluster is still managed by etcd-druid.
    next: Run `druidctl takeover NAME` first.
  - reasons: [AlreadyRun]
    with: ERR_DUPLICATE_TASK
    meaning: A task with this name has already run.
    next: Give the task another name, or raise `spec.intentGeneration`, which is 1 by default for a task that discards data.
  - reasons: [Preempted]
    with: ERR_OPERATION_CANCELLED
    meaning: A recovery has locked the Etcd. A test restore of the backups also ends with this reason when the cluster is restored or its store changes.
    next: Create the task again when the recovery, the restore or the change of the store has finished.
  - reasons: [ApiServer]
    with: ERR_API_SERVER
    meaning: The API server refused a request, or didn't answer.
    next: The task retries the request. The message may name a Secret that is missing.
  - reasons: [NoSpace]
    with: ERR_MAINTENANCE
    meaning: The database is still at its quota after the defragmentation, so etcd keeps refusing writes.
    next: Delete keys, or raise `spec.etcd.quota`. The steward then frees the space by itself.
  - reasons: [OutageNotAccepted]
    with: ERR_MAINTENANCE
    meaning: The Etcd has only one or two members, so clients wouldn't be served for a moment.
    next: To accept the outage, set `force` in the task.
  - reasons: [NoLongerDue]
    with: ERR_MAINTENANCE
    meaning: An automatic defragmentation couldn't start within two hours, or the spec no longer asks for it.
    next: Look for the task that blocked the defragmentation.
  - reasons: [AlarmCorrupt]
    with: ERR_MAINTENANCE
    meaning: Maintenance is refused while the alarm `CORRUPT` is raised.
    next: Wait until the [alarm](../reference/conditions.md#alarms) is cleared.
  - reasons: [PolicyRefused, NotOurs]
    with: ERR_JOB
    meaning: The Job isn't created, because the [policy](../security.md#the-policy) refuses it, or its ServiceAccount isn't Druid's.
    next: Change the fields that the message names, or allow them in the policy. Delete or rename a ServiceAccount that isn't Druid's.
  - reasons: [QuotaExceeded, Unschedulable, PodNotStarted]
    with: ERR_JOB
    meaning: The pod of the Job can't start.
    next: Raise the ResourceQuota, add a node, or provide what the pod lacks.
  - reasons: [Mismatch]
    with: ERR_VERIFY_BACKUPS
    meaning: The keys or values in the restored backups differ from those in the cluster.
    next: Take a full snapshot, and [prove the backups](../usage/proofs.md) again.
  - reasons: [NotCompared]
    with: ERR_VERIFY_BACKUPS
    meaning: The backups can be restored, but the cluster returned no hash to compare them with.
    next: Fix the cause in the message, and create the task again.
  - reasons: [AuthenticationLost, CredentialsMissing, QuotaTooSmall, VolumeTooSmall]
    with: ERR_JOB
    meaning: A test restore has found that, with the Etcd's current settings, a cluster couldn't serve the restored data.
    next: Change the field that the message names, and prove the backups again.
  - reasons: [EtcdNotStarted]
    with: ERR_JOB
    meaning: In a test restore, etcd doesn't start on the restored data.
    next: Read the Job's log. If etcd was killed, give it more memory in `spec.backup.proof.resources`.
  - reasons: [JobExists]
    with: ERR_JOB
    meaning: Another Job already uses the name that the task's Job needs.
    next: Delete that Job, or give the task another name.
  - reasons: [Damaged, NoFinalSnapshot, NothingToCopy, TargetConflict, ExecutionFailed]
    with: ERR_JOB
    meaning: The command of the Job has failed. The message contains its error.
  - reasons: [QuorumNotLost]
    with: ERR_RECOVERY
    meaning: "No recovery is needed: the cluster serves, or a majority of the members still has its data."
  - reasons: [MembersUnknown]
    with: ERR_RECOVERY
    meaning: Too many members don't answer.
    next: "[Start those members without their data](../usage/recovery.md)."
  - reasons: [RecoverySourceMissing, RevisionNotReached, RecoverySourceUnusable, ChainDamaged, ConsentMismatch]
    with: ERR_RECOVERY
    meaning: The chosen recovery source can't be used.
    next: Choose another source from `status.result`, or accept a gap with `minRevision`.
  - reasons: [RecoverySourceUnchecked]
    with: ERR_RECOVERY
    meaning: The chosen recovery source couldn't be read completely.
    next: Repair the access to the source. Unless the task has already failed, it retries.
  - reasons: [ClusterIDMismatch]
    with: ERR_RECOVERY
    meaning: A member belongs to a different cluster than the recovered one, and still serves it.
    next: Copy what you need from that member, then delete its claim and its pod.
  - reasons: [NewerDataFound]
    with: ERR_RECOVERY
    meaning: A member has come back with data that wasn't among the recovery options.
    next: Start the recovery again, and review the new options.
  - reasons: [LockLost]
    with: ERR_RECOVERY
    meaning: Somebody has removed `status.recovery`.
    next: Create another task.
  - reasons: [MembersNotJoined]
    with: ERR_RECOVERY
    meaning: The new cluster serves, but a member hasn't joined it in time. The limit is 30 minutes multiplied by the number of serving members.
    next: See the conditions of that member. No further recovery is needed.
  - reasons: [PointNotRestorable]
    with: ERR_REWIND
    meaning: "The backups don't contain the requested state, or that state can't be restored: a backup key is missing, its authentication settings don't match the spec, or the quota or the volume is too small."
    next: Choose a state that `druidctl backups list NAME` shows, or provide the key or the space that the message names.
  - reasons: [ConsentMismatch]
    with: ERR_REWIND
    meaning: The task's `consent` was given for another Etcd, cluster or revision, or etcd's users or the snapshots have changed since the rehearsal.
    next: "[Rehearse the rewind again](../usage/rewind.md), and confirm the new result."
  - reasons: [NewerDataFound]
    with: ERR_REWIND
    meaning: Clients have written since the rewind was rehearsed.
    next: Stop the clients, or set `discardLaterWrites`.
  - reasons: [PointNotRestorable, NoKeys]
    with: ERR_RESTORE_KEYS
    meaning: The backups don't contain the requested state, or that state contains none of the selected keys or objects. Or a decryption key is missing, or the volume is too small.
    next: Run `druidctl keys log NAME` or `druidctl objects log NAME` to see when the keys or objects were written and deleted.
  - reasons: [NamespaceMissing]
    with: ERR_RESTORE_KEYS
    meaning: The namespace of the selected objects doesn't exist or is terminating, and isn't restored with them.
    next: "[Restore the whole namespace](../usage/objects.md#undelete-a-namespace), or create it first."
  - reasons: [SeveralDeletions]
    with: ERR_RESTORE_KEYS
    meaning: The selected objects were deleted on several occasions, and any of them could be meant.
    next: Run `druidctl objects log NAME --deleted` to list the occasions. Then name the objects, or pass the point before one of them as `--at`.
  - reasons: [ObjectsMissing]
    with: ERR_RESTORE_KEYS
    meaning: Some objects can't be restored, or aren't as they were after the restore.
    next: The preview of the restore names each of them, with [what to do](../reference/kubernetes-objects.md#what-cant-come-back-as-before).
  - reasons: [ControllersNotPaused]
    with: ERR_RESTORE_KEYS
    meaning: Druid couldn't [pause the controllers](../reference/kubernetes-objects.md#the-pause) of the Kubernetes cluster that uses this Etcd.
    next: Stop each kube-controller-manager of that cluster, restore the objects, and start the controller managers again.
  - reasons: [TooManyObjects]
    with: ERR_RESTORE_KEYS
    meaning: More than 50,000 objects are selected.
    next: Restore one namespace or kind at a time.
  - reasons: [BackupsUnreadable, EtcdUnreachable]
    with: ERR_RESTORE_KEYS
    meaning: The backups or etcd couldn't be read.
    next: Run `druidctl status NAME`, and repair what it shows.
  - reasons: [ConsentMismatch, PreviewExpired]
    with: ERR_RESTORE_KEYS
    meaning: "The task's `consent` was given for another cluster, prefix or restore point. Or the preview is too old: the changes since the preview are neither in etcd's history nor in the backups."
    next: "[Make a new preview](../usage/keys.md#put-keys-back)."
  - reasons: [NewerDataFound]
    with: ERR_RESTORE_KEYS
    meaning: Clients have changed keys below the prefix since the preview of an exact restore. All other keys were restored.
    next: Stop those clients, and [restore the prefix again](../usage/keys.md#rewind-one-tenant).
  - reasons: [NoSpace, QuotaTooSmall]
    with: ERR_RESTORE_KEYS
    meaning: The database is full, or the restored keys would bring it above 95% of its quota.
    next: "[Make room, or raise the quota](../runbooks/EtcdQuotaExceeded.md#repair)."
  - reasons: [RequestTooLarge]
    with: ERR_RESTORE_KEYS
    meaning: etcd would refuse the transaction that writes one of the keys.
    next: Raise `max-request-bytes` in `spec.etcd.extraOptions`.
  - reasons: [PasswordRefused]
    with: ERR_RECOVERY
    meaning: The restored data expects an earlier password.
    next: Put that password into the Secret of `spec.etcd.authSecretRef`.
  - reasons: [MembersNotStopped]
    with: ERR_RECOVERY
    meaning: A member hasn't stopped within five minutes.
    next: Check that the member's volume is writable, and that the etcd-controller runs. Then create another task.
  - reasons: [MembersNotStopped]
    with: ERR_REWIND
    meaning: A member hasn't stopped cleanly within five minutes.
  - reasons: [DeadlineExceeded]
    with: ERR_REWIND
    meaning: The members were stopped for longer than `maxOutageSeconds` in the task's result, so the rewind was aborted. The members serve again.
    next: Find out why the step in the message was slow, and run the rewind again.
  - reasons: [NotAllMembersReady]
    with: ERR_REWIND
    meaning: A member doesn't serve, or members are joining or leaving because of scaling or a change of volumes.
    next: Run the rewind again when `druidctl status NAME` shows that all members serve, and nothing is under way.
  - reasons: [RecoverySourceUnchecked]
    with: ERR_REWIND
    meaning: The members can't use the store.
    next: Run `druidctl status NAME`, and repair the backups.
  - reasons: [Unsupported]
    with: ERR_UNSUPPORTED
    meaning: This version of Druid doesn't support the type of the task.
    next: Update Druid.
  - reasons: [Cancelled]
    with: ERR_CREATE_SNAPSHOT
    meaning: The snapshot was cancelled.
    next: Create the task again.
  - reasons: [DeadlineExceeded]
    with: ERR_DEADLINE_EXCEEDED
    meaning: The task didn't finish in time, or the steward no longer knows about the requested snapshot, which may have been stored anyway. The message contains the last failure.
    next: Increase the timeout.

- title: Calls to stewards
  subject: Steward
  about: Controllers call stewards to take snapshots, to move the leadership, to remove members, and before they replace a pod.
  entries:
  - reasons: [StewardIdentityMissing]
    meaning: The Secret `druid-<controller>-client` of the controller doesn't exist.
    next: Check whether the etcd-controller runs in this namespace.
  - reasons: [StewardConnection]
    meaning: The steward's address or the controller's client certificate is invalid.
    next: Check the content of the controller's Secret `druid-<controller>-client`.
  - reasons: [StewardUnreachable]
    meaning: The steward doesn't answer.
  - reasons: [InExistingCluster]
    meaning: The cluster has voters that aren't members of this Etcd. A task would split that cluster, or a hibernation or deletion could cost it its quorum. Or an EtcdUser would take something away from an existing etcd user.
    next: "[Complete the move](../usage/adoption.md#join-a-cluster-elsewhere). If those voters are gone or don't matter, annotate the Etcd with `druid.gardener.cloud/ignore-foreign-voters=true`."
  - reasons: [StewardOutdated]
    meaning: A member runs a steward that is [older than the previous release](../usage/upgrades.md#older-stewards). Druid only updates the Etcd's pods, and does nothing else for it. Or a task restores Kubernetes objects, which requires stewards of 0.7.0 or later.
    next: Remove `spec.backup.image` if it names that steward, and run `druidctl reconcile NAME`.
  - reasons: [StewardRefused]
    meaning: The steward doesn't accept the caller's certificate, or that certificate lacks the required permission.
    next: Check whether the pod gets the content of the Secret `<etcd>-steward-tls`, and the [state of `druid-ca`](../usage/tls.md#the-ca-of-druid).
  - reasons: [Unauthenticated]
    meaning: The steward's API requires a client certificate for this call, and the caller has none that was issued for this Etcd.
    next: Use the certificate in the Secret `<etcd>-steward-client`.
  - reasons: [PermissionDenied]
    meaning: The caller's certificate has no right to this call of the steward's API, or has none of the names in `spec.backup.tls.allowedClientNames`.
    next: Use a certificate with [that right](../reference/permissions.md).
  - reasons: [StewardPrecondition, StewardNotFound, StewardFailed, InvalidArgument]
    meaning: The steward rejected the request. The message shows why.
    next: Correct what the message names.

- title: Reasons of stores
  subject: Store
  about: "These reasons appear wherever a store is used: in conditions, Events, tasks and the output of `etcd-steward`."
  entries:
  - reasons: [AccessDenied]
    meaning: The store rejects the credentials, or they don't have the required permissions.
    next: Check the credentials in the store's Secret. If they are valid, allow them to list, read and write under the prefix, including multipart uploads.
  - reasons: [CredentialsUnavailable]
    meaning: The files of the Secret are missing, incomplete or unreadable, or the pod has no cloud identity.
    next: Give the Secret the [key](../reference/stores.md#secrets) that the message names, or create the Secret if it is missing.
  - reasons: [BucketNotFound]
    meaning: The bucket, container or folder doesn't exist.
    next: Create the bucket, or correct `container` in the store.
  - reasons: [NotFound]
    meaning: An object doesn't exist any more.
    next: Find out who deleted it.
  - reasons: [AlreadyExists]
    meaning: An object with that name already exists in the store. It wasn't overwritten.
    next: Check whether two clusters use the same prefix.
  - reasons: [Locked]
    meaning: The store doesn't allow deleting or overwriting the object yet.
    next: Wait until the object's retention has ended.
  - reasons: [StoreUnreachable]
    meaning: "The store doesn't answer: DNS, the connection or TLS has failed, or the request has timed out."
  - reasons: [StoreUnavailable, Throttled]
    meaning: The store is temporarily unavailable, or limits the request rate.
    next: Wait.
  - reasons: [StoreTooSlow]
    meaning: A transfer was slower than 8 KiB/s for two minutes, or a response didn't end. The message shows how much was transferred.
  - reasons: [EncryptionKeyMissing]
    meaning: A snapshot needs the key that the message names, or the pod has no key for new snapshots yet.
    next: Add [the key](../usage/encryption.md) to the Secret.
  - reasons: [SnapshotTooLarge]
    meaning: A snapshot decompresses to more than [the limit](../reference/limits.md). The snapshot may be intact, so a restore waits instead of falling back to older backups.
    next: Raise `spec.etcd.quota`. If the cluster was never that large, delete the snapshot.
  - reasons: [ClockSkewed]
    meaning: The store rejects requests because its clock and that of the steward differ too much. The message shows the difference.
    next: Check NTP on the node and the store.
  - reasons: [BadResponse]
    meaning: "A response of the store violates the protocol: a listing is incomplete, repeats itself or goes backwards, or the response contains an unexpected document, or none at all. The steward never treats this as an empty or short listing."
    next: "Check the store, and what is in front of it: proxies and login pages may answer instead."
  - reasons: [PayloadRejected]
    meaning: The object is too large, or the store is full. A Local store leaves a [reserve](../reference/resources.md#the-reserve-of-disk-space) of its disk free. With the default retention, a full store [gives up its oldest days](../reference/retention.md#a-store-without-room) first.
    next: Check the quota of the bucket, or the disk of a Local store. Make room there, or keep fewer backups.
  - reasons: [Corrupt]
    meaning: "The content of an object is damaged. For an upload, this means that the store contains something other than what was sent. The upload then doesn't count: the steward removes the object or names it in the message, and uploads the data again under another name."
    next: For an upload, check the store, and remove the object in the message. Otherwise, take a full snapshot, and run `druidctl backups verify NAME --all`.
  - reasons: [SourceFailed]
    meaning: The data of an upload couldn't be read, or its size differed from the announced size.
  - reasons: [NoFinalSnapshot]
    meaning: A copy waited for a final snapshot, but none appeared in time, or the cluster has stored more snapshots after the final one (`copy`).
    next: Hibernate the Etcd or take a final snapshot, and copy again.
  - reasons: [NothingToCopy]
    meaning: The source store contains no full snapshot within the limits of the copy (`copy`).
    next: Check the source's prefix, raise the limits, or take a full snapshot.
  - reasons: [TargetConflict]
    meaning: After the copy, a restore from the target store would yield other data than the copied backups, or the copy would stop the backups of an Etcd that uses the target (`copy`).
    next: Copy to an empty prefix. If no Etcd needs the target's backups, [take them out of use](../usage/repairs.md#exclude-a-snapshot-from-restores).
  - reasons: [InvalidConfig]
    meaning: The store's endpoint, region, prefix or credentials are invalid. Or the store redirects to another host, and the steward doesn't follow redirects to other hosts.
    next: Set the region or the host that the message names.
  - reasons: [Unsupported]
    meaning: The store doesn't support this operation.
  - reasons: [StoreError]
    meaning: The store has failed for another reason.
    next: Look up the store's error in its documentation or its log.

- title: Reasons of maintenance
  subject: Steward
  about: These are the reasons of failed defragmentations, history compactions, member replacements, moves of the leadership and downgrades. You find them in the response to a request (`GET /operations`), and in the messages of the Events `DefragmentationFailed`, `NoSpaceNotCleared` and `MemberNotReplaced`. The steward retries tasks that it has started by itself.
  entries:
  - reasons: [AlarmCorrupt]
    meaning: The alarm `CORRUPT` is raised for the member in the message. Nothing is rewritten until it is known which members have the right data.
    next: See the [alarm](../reference/conditions.md#alarms). Maintenance continues when it is cleared.
  - reasons: [NoSafeRevision]
    meaning: Each of the last 100 revisions up to the requested one deletes a key and puts it again in one transaction. etcd would lose such a key if the history were compacted there.
    next: Request another revision, or try later. Find out which client uses such transactions (`del --from-key` and puts in the same transaction).
  - reasons: [FutureRevision]
    meaning: The requested revision is higher than that of the cluster.
    next: Request an existing revision.
  - reasons: [DefragmentationFailed]
    meaning: etcd couldn't rewrite the database of a member. The remaining members weren't defragmented.
    next: See `lastDefragmentation` of that member's EtcdMember. The volume must be writable, with room for a copy.
  - reasons: [MemberLeadsAgain]
    meaning: The leader is defragmented last, after it has transferred the leadership. But this member became the leader again after each transfer, so it was skipped. The other members are defragmented.
    next: Request the defragmentation again when `druidctl status NAME` shows no new elections.
  - reasons: [MemberNotStarted, MemberLearning]
    meaning: A member has never started, or is a learner that is still catching up. Maintenance needs all members.
    next: Check the conditions `Initialized` and `Ready` of the member.
  - reasons: [MemberBehind]
    meaning: The last member that was defragmented doesn't catch up. The remaining members weren't defragmented.
  - reasons: [NoLeader]
    meaning: A member reports that it has no leader.
  - reasons: [NoSuccessor]
    meaning: The leadership can't be moved, because no other member votes, serves and has caught up.
    next: Bring the other members back.
  - reasons: [MaintenanceInProgress]
    meaning: The leadership can't be transferred, or a member can't be removed, because the steward is running maintenance.
    next: Wait.
  - reasons: [NoQuorum]
    meaning: Without the member that is to be removed, the others would have no quorum.
    next: Bring the other members back.
  - reasons: [MixedVersions]
    meaning: The members run different versions of etcd, whose hashes can differ.
    next: Finish the upgrade of etcd.
  - reasons: [StillRunning]
    meaning: A member is still busy with an earlier defragmentation. No member is defragmented until that has finished.
    next: Wait.
  - reasons: [VersionTooLate]
    meaning: etcd can't convert the data of the member in the message for the requested version.
    next: Downgrade etcd by one minor version at a time.
  - reasons: [DowngradeNotCancelled]
    meaning: etcd is still converting its data for an earlier version, although the downgrade was cancelled.
    next: "Wait: the etcd-controller tries again. If this persists, check whether the cluster has a leader."
  - reasons: [EtcdUnreachable]
    meaning: A member doesn't answer, or refuses the request.

- title: Commands for backups
  subject: Steward
  about: "With `-o json`, a failed command of `etcd-steward` prints `{\"error\": {\"reason\", \"message\", \"damage\"}}`. The reason is one of these, `AuthenticationLost`, `CredentialsMissing`, `QuotaTooSmall`, `VolumeTooSmall`, or [that of the store](../reference/errors.md#reasons-of-stores)."
  entries:
  - reasons: [NotInBackups]
    meaning: The backups don't contain the requested state.
    next: Run `etcd-steward list` to see what the backups contain.
  - reasons: [Usage]
    meaning: The flags or the configuration of the store are invalid.
    next: Correct what the message names.
  - reasons: [Damaged]
    meaning: Backups are damaged or have a gap. The field `damage` names the object, the missing revisions, and what `--fallback` would restore.
    next: See [which flag accepts the damage](../reference/damage.md).
  - reasons: [Failed]
    meaning: The command has failed for another reason, which the message explains.
