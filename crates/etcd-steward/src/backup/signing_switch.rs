//! Tells whether a chain can't be continued because the user has switched signing on or off.
//!
//! The evidence comes from the members' records. The store can't give it: there, a chain from before the switch looks
//! like one that somebody has forged, or whose signatures were removed.

use std::time::Duration;

use api::{
    backup_access::{BackupAccess, Mismatch},
    v1alpha1::{ChainIdentity, MemberSnapshots},
};
use snapstore::SnapshotName;
use tokio::time::timeout;

use super::mounts::Mounts;
use crate::member::kubernetes::Kubernetes;

/// The records only decide the type of an Event, so backups don't wait long for the API server.
const RECORDS_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether `full` begins the last chain that the members stored before signing was switched. False if that is unknown.
pub(super) async fn has_ended_chain(kubernetes: &Kubernetes, mounts: &Mounts, full: &SnapshotName) -> bool {
    let Some(access) = mounts.primary() else {
        return false;
    };
    let Some(records) = read_records(kubernetes).await else {
        return false;
    };
    recorded_chain(&records, &access, &full.to_string())
        .is_some_and(|chain| is_switched(chain, &access, mounts.spec.signing.is_some()))
}

/// What the members have recorded as backup owners. `None` unless all records could be read.
async fn read_records(kubernetes: &Kubernetes) -> Option<Vec<MemberSnapshots>> {
    let statuses = timeout(RECORDS_TIMEOUT, kubernetes.member_statuses()).await;
    let mut records = Vec::new();
    for (_, status) in statuses.ok()? {
        records.extend(status.ok()?.map(|status| status.snapshots));
    }
    Some(records)
}

/// The newest recorded chain, if it begins with the snapshot named `full`. The record of an earlier owner doesn't count,
/// or it would excuse a store that has lost the later chains.
///
/// Former owners keep their records after a change of store. Those count only until there is one of this store.
fn recorded_chain<'a>(
    records: &'a [MemberSnapshots],
    access: &BackupAccess,
    full: &str,
) -> Option<&'a ChainIdentity> {
    let (newest, chain) = records
        .iter()
        .filter_map(|record| record.last_full.as_ref().zip(record.chain.as_ref()))
        .max_by_key(|(snapshot, chain)| {
            let is_elsewhere = matches!(
                access.opens(chain),
                Err(Mismatch::OtherStore { .. } | Mismatch::OtherAddress)
            );
            (!is_elsewhere, snapshot.timestamp.as_ref().map(|time| time.0))
        })?;
    (newest.name == full).then_some(chain)
}

fn is_switched(chain: &ChainIdentity, access: &BackupAccess, spec_has_signing: bool) -> bool {
    // The chain was found in this store, but may have been recorded before a copy, or with another Secret.
    let found = ChainIdentity {
        keys: chain.keys.clone(),
        ..access.any_chain()
    };
    match access.opens(&found) {
        Err(Mismatch::NotSigned) => true,
        // While signing is on, a missing key is a mistake.
        Err(Mismatch::SigningKeyMissing(_)) => !spec_has_signing,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn access(signing_key: Option<&str>) -> BackupAccess {
        let keys = signing_key.map(|key| json!([{"name": key, "fingerprint": key}]));
        BackupAccess {
            store: "backups".to_owned(),
            address: None,
            missing_secret: None,
            keys: from_value(json!({"signing": keys})).unwrap(),
            encrypts: false,
            checks_signatures: true,
            requires_signatures: signing_key.is_some(),
        }
    }

    #[test]
    fn neither_a_removed_signature_nor_a_lost_key_is_a_switch() {
        for (before, now, expected) in [
            (None, Some("a"), true),
            (Some("a"), None, true),
            (None, None, false),
            (Some("a"), Some("a"), false),
            (Some("a"), Some("b"), false),
        ] {
            let found = is_switched(&access(before).new_snapshot(), &access(now), now.is_some());
            assert_eq!(found, expected, "{before:?} to {now:?}");
        }
    }

    /// The other store has the same snapshot if the backups were copied, and a later one if the change was taken back.
    #[test]
    fn the_record_of_another_store_hides_no_switch() {
        let signing = access(Some("a"));
        for (name, time) in [("own", "2026-01-01T00:00:00Z"), ("later", "2026-01-02T00:00:00Z")] {
            let records = json!([
                {"chain": {"store": "backups"}, "lastFull": {"name": "own", "timestamp": "2026-01-01T00:00:00Z"}},
                {"chain": {"store": "other"}, "lastFull": {"name": name, "timestamp": time}},
            ]);
            let records: Vec<MemberSnapshots> = from_value(records).unwrap();
            let chain = recorded_chain(&records, &signing, "own").unwrap();
            assert!(is_switched(chain, &signing, true), "{name}");
        }
    }

    #[test]
    fn the_store_and_signing_may_change_in_one_rollout() {
        let signing = access(Some("a"));
        let records = json!([{"chain": {"store": "other"}, "lastFull": {"name": "own"}}]);
        let records: Vec<MemberSnapshots> = from_value(records).unwrap();
        let chain = recorded_chain(&records, &signing, "own").unwrap();
        assert!(is_switched(chain, &signing, true));
    }

    #[test]
    fn only_the_newest_recorded_chain_counts() {
        let records = json!([
            {"chain": {"store": "backups"}, "lastFull": {"name": "newest", "timestamp": "2026-01-02T00:00:00Z"}},
            {"chain": {"store": "backups"}, "lastFull": {"name": "earlier", "timestamp": "2026-01-01T00:00:00Z"}},
            {},
        ]);
        let records: Vec<MemberSnapshots> = from_value(records).unwrap();
        for (full, expected) in [("newest", true), ("earlier", false), ("forged", false)] {
            assert_eq!(
                recorded_chain(&records, &access(None), full).is_some(),
                expected,
                "{full}"
            );
        }
    }
}
