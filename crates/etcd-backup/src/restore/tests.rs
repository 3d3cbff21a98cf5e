mod destinations;
mod excerpts;
mod histories;

use std::sync::Arc;

use etcd_storage::auth::AuthState;
use serde_json::{Value, json};
use snapstore::{
    Body, Provider, SnapshotKind, SnapshotName, SnapshotStore, StoreConfig, StoredSnapshot,
    manifest::{Signing, SnapshotMetadata},
};

use super::*;
use crate::catalog::tests::{D14, D20, D26, F8, F20, listing};

/// Plans with snapshots whose manifests all have these `fields`.
fn planned(names: &[&str], fields: &Value, rules: &Rules) -> Result<Plan, Refusal> {
    let mut listing = listing(names);
    for stored in &mut listing.snapshots {
        stored.manifest = Some(stored.object.clone());
    }
    plan(listing, rules, &[], |stored| {
        let mut manifest = json!({"snapshot": stored.name.to_string(), "size": 1000, "sha256": "a"});
        manifest
            .as_object_mut()
            .unwrap()
            .extend(fields.as_object().unwrap().clone());
        ReadManifest::Signed(serde_json::from_value(manifest).unwrap())
    })
}

fn at(point: RestorePoint) -> Rules {
    Rules {
        point,
        ..Rules::default()
    }
}

fn time(second: i64) -> RestorePoint {
    RestorePoint::Time(Timestamp::from_second(second).unwrap())
}

#[test]
fn a_time_without_its_deltas_is_refused_for_good() {
    for next in [F20, "Full-00000000-1000000020-140.gz"] {
        let refusal = planned(&[F8, next], &json!({}), &at(time(115))).unwrap_err();
        let text = refusal.to_string();
        assert!(
            refusal.is_permanent() && text.contains(F8) && text.contains(next),
            "{text}"
        );
    }
}

#[test]
fn a_time_whose_deltas_have_expired_is_no_damage() {
    let refusal = planned(&[F8, F20, D26], &json!({}), &at(time(115))).unwrap_err();
    assert!(
        !refusal.is_damage() && refusal.to_string().contains(F20),
        "{refusal}"
    );
}

#[test]
fn an_idle_time_before_a_rewind_is_covered() {
    let names = [
        F8,
        "Full-00000000-00000008-130.gz",
        "Full-00000000-1000000020-140.gz",
    ];
    assert_eq!(planned(&names, &json!({}), &at(time(115))).unwrap().names(), [F8]);
}

#[test]
fn a_compacted_snapshot_covers_only_the_time_of_its_data() {
    let names = [F8, D14, "Full-00000000-00000014-118.gz", F20];
    let stored = Timestamp::from_second(110).unwrap();
    let compacted = json!({"stateTime": stored});
    let refusal = planned(&names, &compacted, &at(time(115))).unwrap_err();
    assert!(
        refusal.to_string().contains("no delta snapshot records"),
        "{refusal}"
    );
    let newest = planned(&names[..3], &compacted, &Rules::default()).unwrap();
    assert_eq!(newest.covered_until(), stored);
}

#[test]
fn an_idle_time_is_not_behind_what_was_stored_later() {
    let mut rules = at(time(105));
    rules.recorded.last_stored = Some(LastStored {
        snapshot: F20.to_owned(),
        revision: 20,
    });
    let names = [F8, "Full-00000000-00000008-110.gz", F20];
    planned(&names, &json!({}), &rules).unwrap();
}

#[test]
fn a_time_before_all_backups_names_no_snapshot_of_the_rewound_cluster() {
    let mut listing = listing(&[F8, "Full-00000000-1000000020-130.gz"]);
    for stored in &mut listing.snapshots {
        stored.manifest = Some(stored.object.clone());
    }
    let manifest_of = |stored: &StoredSnapshot| {
        let lineage: &[&str] = if stored.name.last_revision == 8 {
            &["a"]
        } else {
            &["b", "a"]
        };
        let manifest = json!({
            "snapshot": stored.name.to_string(), "size": 1000, "sha256": "a",
            "clusterID": lineage[0], "lineage": lineage, "etcdUID": "own", "etcd": "lab/main",
        });
        ReadManifest::Signed(serde_json::from_value(manifest).unwrap())
    };
    let rules = Rules {
        etcd_uid: Some("own".to_owned()),
        ..at(time(1))
    };
    let refusal = plan(listing, &rules, &[], manifest_of).unwrap_err().to_string();
    assert!(
        !refusal.contains("isn't known to belong to this cluster"),
        "{refusal}"
    );
}

/// Cluster a was rewound to b. Then the Etcd was created again, and has restored c.
#[test]
fn a_recreated_etcd_goes_back_into_an_abandoned_timeline() {
    let names = [
        F8,
        D14,
        D20,
        "Full-00000000-1000000020-130.gz",
        "Full-00000000-2000000020-140.gz",
    ];
    // Release 0.2.0 wrote no lineage.
    for has_lineage in [true, false] {
        let manifest_of = |stored: &StoredSnapshot| {
            let (uid, lineage) = match stored.name.last_revision / 1_000_000_000 {
                0 => ("old", vec!["a"]),
                1 => ("old", vec!["b", "a"]),
                _ => ("new", vec!["c", "b", "a"]),
            };
            let mut manifest = json!({
                "snapshot": stored.name.to_string(), "size": 1000, "sha256": "a",
                "clusterID": lineage[0], "etcdUID": uid, "etcd": "lab/main",
            });
            if has_lineage {
                manifest["lineage"] = json!(lineage);
            }
            ReadManifest::Signed(serde_json::from_value(manifest).unwrap())
        };
        let mut rules = Rules {
            point: time(105),
            ..Rules::newest(Purpose::Check, Some("new"))
        };
        let shown = plan(listing(&names), &rules, &[], manifest_of).unwrap();
        assert_eq!(shown.names(), [F8, D14]);
        (rules.point, rules.pinned) = (RestorePoint::Revision(11), Some(shown.pin(11, None)));
        let run = plan(listing(&names), &rules, &[], manifest_of).unwrap();
        assert_eq!(Some(run.pin(11, None)), rules.pinned);
    }
}

/// Cluster c has replaced a, either directly or by way of b, whose snapshots are gone.
#[test]
fn a_time_of_a_cluster_without_snapshots_is_refused() {
    let names = [F8, D14, "Full-00000000-2000000020-140.gz"];
    let planned = |lineage: &[&str]| {
        let rules = Rules {
            point: time(130),
            ..Rules::newest(Purpose::Check, Some("uid"))
        };
        plan(listing(&names), &rules, &[], |stored| {
            let lineage = if stored.name.last_revision > 14 {
                lineage
            } else {
                &["a"]
            };
            let manifest = json!({
                "snapshot": stored.name.to_string(), "size": 1000, "sha256": "a",
                "clusterID": lineage[0], "lineage": lineage, "etcdUID": "uid",
            });
            ReadManifest::Signed(serde_json::from_value(manifest).unwrap())
        })
    };
    assert_eq!(planned(&["c", "a"]).unwrap().names(), [F8, D14]);
    let refusal = planned(&["c", "b", "a"]).unwrap_err().to_string();
    assert!(refusal.contains("no delta snapshot records"), "{refusal}");
}

#[test]
fn later_snapshots_stay_out_of_the_plan() {
    for (names, point, expected) in [
        (&[F8, F20, D26][..], RestorePoint::Revision(17), &[F20][..]),
        (
            &[F8, D14, D20, F20],
            RestorePoint::Snapshot(D20.to_owned()),
            &[F8, D14, D20],
        ),
    ] {
        assert_eq!(planned(names, &json!({}), &at(point)).unwrap().names(), expected);
    }
}

#[test]
fn a_pinned_plan_runs_whatever_was_stored_since_and_no_other() {
    let shown = planned(&[F8, D14, D20, D26], &json!({}), &at(time(120)))
        .unwrap()
        .pin(20, Some(7));
    let rules = Rules {
        pinned: Some(shown.clone()),
        ..at(RestorePoint::Revision(20))
    };
    let run = |names: &[&str], sha256: &str, revision, keys| {
        let plan = planned(names, &json!({"sha256": sha256}), &rules)?;
        shown.compare(&plan, revision, Some(keys)).map(|()| plan.names())
    };
    let all = [F8, D14, D20, F20, D26];
    assert_eq!(run(&all, "a", 20, 7).unwrap(), [F8, D14, D20]);
    for (result, cause) in [
        (run(&all, "b", 20, 7), "were replaced"),
        (run(&all, "a", 19, 7), "revision 19 instead of 20"),
        (run(&all, "a", 20, 2), "the number of keys is 2 instead of 7"),
        (run(&[F20, D26], "a", 20, 7), F8),
    ] {
        let refusal = result.unwrap_err();
        assert!(
            matches!(&refusal, Refusal::PlanChanged(why) if why.contains(cause)),
            "{refusal}"
        );
    }
}

#[test]
fn a_missing_key_stops_all_who_read() {
    let fields = json!({"encryption": {"key": "old", "recipient": "age1"}});
    for purpose in [Purpose::Restore, Purpose::Check] {
        let refusal = planned(&[F8], &fields, &Rules::newest(purpose, None)).unwrap_err();
        assert_eq!(
            (refusal.reason().as_str(), refusal.is_permanent()),
            ("EncryptionKeyMissing", true)
        );
    }
    assert_eq!(
        planned(&[F8], &fields, &Rules::newest(Purpose::Survey, None))
            .unwrap()
            .revision,
        8
    );
}

#[test]
fn an_unknown_file_is_named_with_or_without_a_plan() {
    let refusal = planned(&["nightly.db"], &json!({}), &Rules::default()).unwrap_err();
    let plan = planned(&[F8, "nightly.db"], &json!({}), &Rules::default()).unwrap();
    for text in [refusal.to_string(), PassedOver::describe(&plan.passed_over)] {
        assert!(
            text.contains("v2/nightly.db") && text.contains("spec.restoreFrom.file"),
            "{text}"
        );
    }
}

#[test]
fn only_the_newest_state_has_to_reach_what_was_stored() {
    for (point, reason) in [
        (RestorePoint::Latest, Some("BackupsBehind")),
        (time(125), Some("BackupsBehind")),
        (time(105), None),
        (RestorePoint::Revision(14), None),
    ] {
        let mut rules = at(point);
        rules.recorded.last_stored = Some(LastStored {
            snapshot: D20.to_owned(),
            revision: 20,
        });
        assert_eq!(
            planned(&[F8, D14], &json!({}), &rules)
                .err()
                .as_ref()
                .map(|refusal| refusal.reason().as_str()),
            reason
        );
    }
}

/// Another Etcd with higher revisions has used the prefix for a moment.
#[tokio::test]
async fn snapshots_of_another_etcd_leave_no_gap() {
    let folder = tempfile::tempdir().unwrap();
    let config = StoreConfig::new(Provider::Local, folder.path().to_str().unwrap(), "");
    let store = Arc::new(config.open(&Signing::default()).unwrap());
    for (name, etcd) in [
        (F8, "a"),
        (D14, "a"),
        ("Full-00000000-00000500-111.gz", "b"),
        ("Incr-00000501-00000510-112.gz", "b"),
    ] {
        let metadata = SnapshotMetadata {
            cluster_id: Some(etcd.to_owned()),
            etcd_uid: Some(etcd.to_owned()),
            ..SnapshotMetadata::default()
        };
        let body = Body::from_bytes(vec![0; 100]).with_metadata(move || metadata);
        store.put(&name.parse().unwrap(), body).await.unwrap();
    }
    let rules = Rules::newest(Purpose::Restore, Some("a"));
    let mut backups = Backups::open(&store, rules).await.unwrap();
    assert_eq!(backups.last_revision(), 14);
    let plan = backups.plan().await.unwrap();
    assert_eq!(plan.names(), [F8, D14]);
    assert!(plan.left_out.is_empty() && plan.lost.is_none());
    assert_eq!(
        plan.passed_over,
        [PassedOver::OtherCluster(
            "Incr-00000501-00000510-112.gz".to_owned()
        )]
    );
}

/// 60 chains of 20 deltas are more than a page. A delta spans each full snapshot, and the times are a third of the revisions.
/// The `empty` snapshots are damaged.
fn large_store(empty: impl Fn(&SnapshotName) -> bool) -> (Arc<SnapshotStore>, tempfile::TempDir) {
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("v2")).unwrap();
    let deltas = (20..=1220).map(|at| format!("Incr-{:08}-{:08}-{at}", 3 * at - 1, 3 * at + 1));
    let fulls = (20..1220)
        .step_by(20)
        .map(|at| format!("Full-00000000-{:08}-{at}", 3 * at));
    for name in deltas.chain(fulls) {
        let size = if empty(&name.parse().unwrap()) { 0 } else { 64 };
        std::fs::write(folder.path().join("v2").join(name), vec![0; size]).unwrap();
    }
    let config = StoreConfig::new(Provider::Local, folder.path().to_str().unwrap(), "");
    (Arc::new(config.open(&Signing::default()).unwrap()), folder)
}

#[tokio::test]
async fn an_excerpt_gives_the_plan_of_the_whole_store() {
    let is_full_in = |name: &SnapshotName, times: std::ops::Range<i64>| {
        name.kind == SnapshotKind::Full && times.contains(&name.created_on.as_second())
    };
    let stores = [
        large_store(|_| false),
        large_store(|name| is_full_in(name, 1200..1300)),
        large_store(|name| is_full_in(name, 400..1300)),
        large_store(|name| is_full_in(name, 0..1100)),
        large_store(|name| is_full_in(name, 560..620) || [585, 1210].contains(&name.created_on.as_second())),
    ];
    let time = |second| RestorePoint::Time(jiff::Timestamp::from_second(second).unwrap());
    let points = [
        RestorePoint::Latest,
        RestorePoint::Revision(5),
        RestorePoint::Revision(1830),
        RestorePoint::Revision(5000),
        RestorePoint::Snapshot("Incr-00002330-00002332-777".to_owned()),
        time(600),
        time(610),
    ];
    for ((store, _), point) in stores
        .iter()
        .flat_map(|store| points.iter().map(move |point| (store, point)))
    {
        for on_damage in [OnDamage::Detour, OnDamage::FallBack { min_revision: 0 }] {
            let rules = Rules {
                point: point.clone(),
                on_damage,
                ..Rules::default()
            };
            let whole = Backups::of_listing(store, store.list().await.unwrap(), rules.clone());
            let mut plans = Vec::new();
            for mut backups in [whole.await.unwrap(), Backups::open(store, rules).await.unwrap()] {
                let planned = backups.plan().await;
                plans.push(
                    planned
                        .map(|plan| (plan.names(), plan.lost))
                        .map_err(|refusal| refusal.to_string()),
                );
            }
            assert_eq!(plans[0], plans[1], "{point:?}, {on_damage:?}");
        }
    }
}
