//! The fields of an Etcd's status that tasks write: the lock and the known revisions of a recovery, the intent
//! generations already run, the last automatic defragmentation, and the proof of the backups.

use api::{
    Namespaced,
    v1alpha1::{
        AutomaticDefragmentation, BackupProof, ChainIdentity, Etcd, KnownRevision, MAX_TASK_INTENTS,
        Recovery, TaskIntent,
    },
};
use kube::{
    Api, Client, ResourceExt as _,
    api::{Patch, PatchParams},
};
use operator::{RequestError, request_error};
use serde_json::{Value, json};

use crate::compat;

/// Writes or removes the Etcd's lock, as a compare-and-swap on `status.recovery`.
///
/// Fails if the lock has changed since `etcd` was read. A write that arrives late must neither bring back a lock that
/// was removed, nor remove the lock of another task.
pub(crate) async fn set_recovery(
    client: &Client,
    etcd: &Etcd,
    recovery: Option<&Recovery>,
) -> Result<(), RequestError> {
    if etcd.recovery() == recovery {
        return Ok(());
    }
    let api = Api::<Etcd>::namespaced(client.clone(), &etcd.namespace_any());
    let (name, mut version) = (etcd.name_any(), etcd.resource_version());
    let failed = |error| request_error("write status.recovery of the Etcd")(error);
    loop {
        let patch = json!({"metadata": {"resourceVersion": version}, "status": {"recovery": recovery}});
        let conflict = match api
            .patch_status(&name, &PatchParams::default(), &Patch::Merge(patch))
            .await
        {
            Err(kube::Error::Api(status)) if status.is_conflict() => kube::Error::Api(status),
            result => return result.map(drop).map_err(failed),
        };
        // Other controllers write other fields of the status. If only those have changed, the patch is repeated.
        let current = api.get(&name).await.map_err(failed)?;
        if current.uid() != etcd.uid()
            || current.recovery() != etcd.recovery()
            || current.resource_version() == version
        {
            return Err(failed(conflict));
        }
        version = current.resource_version();
    }
}

pub(crate) fn known_revisions(etcd: &Etcd) -> &[KnownRevision] {
    etcd.status.as_ref().map_or(&[], |status| &status.known_revisions)
}

/// Records the revisions that a person was shown for the sources of a recovery. They are kept in the Etcd, because the
/// task that has shown them may be deleted before the person chooses.
pub(crate) async fn set_known_revisions(
    client: &Client,
    etcd: &Etcd,
    known: &[KnownRevision],
) -> Result<(), RequestError> {
    if known_revisions(etcd) == known {
        return Ok(());
    }
    let known = (!known.is_empty()).then_some(known);
    patch(client, etcd, json!({"knownRevisions": known})).await
}

pub(crate) async fn set_defragmentation(
    client: &Client,
    etcd: &Etcd,
    record: &AutomaticDefragmentation,
) -> Result<(), RequestError> {
    // A merge patch removes only the fields that it has as null.
    let mut fields = json!(record);
    fields["message"] = json!(record.message);
    fields["missed"] = json!(record.missed);
    fields["failures"] = json!(record.failures);
    patch(client, etcd, json!({"defragmentation": fields})).await
}

/// The store in the Etcd's spec. A proof of any other store says nothing about the Etcd's backups.
pub(crate) fn current_store(etcd: &Etcd) -> Option<String> {
    etcd.backup_access().map(|access| access.store)
}

/// The identity of the chain that a proof restores. If no steward has recorded a chain in the current store, the chain
/// is assumed to need all keys.
pub(crate) fn chain_in_store(etcd: &Etcd) -> Option<ChainIdentity> {
    let access = etcd.backup_access()?;
    let recorded = etcd.newest_chain().filter(|chain| chain.store == access.store);
    Some(recorded.cloned().unwrap_or_else(|| access.any_chain()))
}

/// Whether a verdict doesn't apply to the Etcd's current store and keys.
///
/// A change of the store voids every verdict. A change of the keys voids one only if they don't open the proven chain,
/// and never voids a failure: other keys don't repair the backups.
pub(crate) fn is_outdated(proof: &BackupProof, etcd: &Etcd) -> bool {
    let Some(access) = etcd
        .backup_access()
        .filter(|access| proof.store.as_ref() == Some(&access.store))
    else {
        return true;
    };
    let chain = compat::proven_chain(proof, chain_in_store(etcd));
    let mismatch = chain.and_then(|chain| access.opens(&chain).err());
    !proof.verdict.is_failure() && mismatch.is_some_and(|mismatch| mismatch.prevents_restore())
}

pub(crate) fn backup_proof(etcd: &Etcd) -> Option<&BackupProof> {
    etcd.status.as_ref()?.backup_proof.as_ref()
}

pub(crate) async fn set_backup_proof(
    client: &Client,
    etcd: &Etcd,
    record: Option<&BackupProof>,
) -> Result<(), RequestError> {
    let mut fields = json!(record);
    if let Some(record) = record {
        fields["lastProvenTime"] = json!(record.last_proven_time);
        fields["restoreSeconds"] = json!(record.restore_seconds);
        fields["chain"] = record.chain.as_ref().map_or(Value::Null, |chain| {
            let keys = json!({"encryption": chain.keys.encryption, "signing": chain.keys.signing});
            json!({"store": chain.store, "address": chain.address, "keys": keys})
        });
    }
    patch(client, etcd, json!({"backupProof": fields})).await
}

/// Records the task's intent generation in the Etcd. Call it for one task at a time, with an uncached Etcd.
pub(crate) async fn record_intent(client: &Client, etcd: &Etcd, own: TaskIntent) -> Result<(), RequestError> {
    let recorded = recorded_intents(etcd);
    if recorded.contains(&own) {
        return Ok(());
    }
    set_intents(client, etcd, &with_intent(recorded.to_vec(), own)).await
}

pub(super) async fn set_intents(
    client: &Client,
    etcd: &Etcd,
    intents: &[TaskIntent],
) -> Result<(), RequestError> {
    patch(client, etcd, json!({"taskIntents": intents})).await
}

/// Puts `own` in the place of an intent of the same name, and forgets the oldest beyond [`MAX_TASK_INTENTS`].
fn with_intent(mut intents: Vec<TaskIntent>, own: TaskIntent) -> Vec<TaskIntent> {
    intents.retain(|other| other.name != own.name);
    intents.push(own);
    let surplus = intents.len().saturating_sub(MAX_TASK_INTENTS);
    intents.split_off(surplus)
}

pub(super) fn recorded_intents(etcd: &Etcd) -> &[TaskIntent] {
    etcd.status.as_ref().map_or(&[], |status| &status.task_intents)
}

/// Writes status fields with a merge patch, because different tasks write them. The UID makes the patch fail
/// for another Etcd of the same name.
async fn patch(client: &Client, etcd: &Etcd, status: Value) -> Result<(), RequestError> {
    let api = Api::<Etcd>::namespaced(client.clone(), &etcd.namespace_any());
    let patch = Patch::Merge(json!({"metadata": {"uid": etcd.uid()}, "status": status}));
    let patched = api
        .patch_status(&etcd.name_any(), &PatchParams::default(), &patch)
        .await;
    patched
        .map(drop)
        .map_err(request_error("write the status of the Etcd"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_does_not_outlive_its_store_or_its_keys() {
        let keys = |name: &str| json!({"encryption": [{"name": name, "fingerprint": name}]});
        for (verdict, prefix, key, expected) in [
            ("Proven", "p", "a", false),
            ("Proven", "p", "b", true),
            ("Proven", "q", "a", true),
            ("Mismatch", "p", "b", false),
            ("Mismatch", "q", "a", true),
        ] {
            let store = "Local: default.bkp/p";
            let etcd: Etcd = serde_json::from_value(json!({
                "metadata": {},
                "spec": {"replicas": 0, "backup": {
                    "store": {"provider": "Local", "prefix": prefix}, "encryption": {"secretRef": {"name": "keys"}},
                }},
                "status": {
                    "backupSecrets": {"names": ["keys"], "keys": keys(key)},
                    "backupProof": {
                        "verdict": verdict, "message": "", "lastAttemptTime": "2026-01-01T00:00:00Z",
                        "store": store, "chain": {"store": store, "keys": keys("a")},
                    },
                },
            }))
            .unwrap();
            assert_eq!(
                is_outdated(backup_proof(&etcd).unwrap(), &etcd),
                expected,
                "{verdict} {prefix} {key}"
            );
        }
    }

    /// The API server would refuse a longer list, and with it every further task that has an intent.
    #[test]
    fn a_year_of_daily_tasks_leaves_the_newest_intents() {
        let mut intents = Vec::new();
        for day in 0..365 {
            for name in [format!("once-{day}"), "daily".to_owned()] {
                let intent = TaskIntent {
                    name,
                    uid: String::new(),
                    generation: day,
                };
                intents = with_intent(intents, intent);
            }
        }
        assert_eq!(intents.len(), MAX_TASK_INTENTS);
        assert_eq!(intents[0].name, "once-266");
        assert_eq!(intents.iter().filter(|intent| intent.name == "daily").count(), 1);
    }
}
