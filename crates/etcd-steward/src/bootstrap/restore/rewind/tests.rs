use std::fs;

use jiff::Timestamp;
use snapstore::{Provider, StoreConfig, manifest::Signing};

use super::*;
use crate::{
    bootstrap::restore::tests::{backups, member, member_with_data},
    volume::testing::SmallVolume,
};

const FULL: &str = "Full-00000000-00000030-1796004621.gz";

async fn rehearsed(context: &MemberContext, fixture: &str, point: &RestorePoint) -> SourceCheck {
    let check = rehearse(context.clone(), backups(fixture).store, point.clone()).await;
    assert!(!rehearsal_folder(context).exists());
    check.unwrap()
}

#[tokio::test]
async fn a_rewind_reaches_the_rehearsed_revision_and_no_other() {
    let volume = tempfile::tempdir().unwrap();
    let (context, source) = (member_with_data(volume.path()).await, backups("etcd36"));
    for (point, revision) in [
        (RestorePoint::Revision(42), 42),
        (RestorePoint::Snapshot(FULL.to_owned()), 30),
        (
            RestorePoint::Time(Timestamp::from_second(1_796_004_700).unwrap()),
            55,
        ),
    ] {
        let check = rehearsed(&context, "etcd36", &point).await;
        assert!(check.revision == revision && check.keys > Some(0), "{check:?}");
        let raised = FirstRevision::Raised(Some(1 << 60));
        let (new, _) = restore(&context, &source, point.clone(), revision, raised)
            .await
            .unwrap();
        assert!(new.restored.revision > 1 << 60);
        let other = restore(&context, &source, point, revision - 1, raised).await;
        assert_eq!(other.unwrap_err().reason(), "RecoverySourceUnusable");
    }
}

#[tokio::test]
async fn states_that_the_backups_lack_are_refused() {
    let volume = tempfile::tempdir().unwrap();
    let context = member(volume.path());
    for (fixture, point, cause) in [
        ("etcd36", RestorePoint::Revision(56), "they end at 55"),
        ("etcd36", RestorePoint::Snapshot("x".to_owned()), "no snapshot"),
        (
            "etcd36",
            RestorePoint::Time(Timestamp::UNIX_EPOCH),
            "no full snapshot",
        ),
        ("gap", RestorePoint::Latest, "Incr-"),
        ("truncated-delta", RestorePoint::Latest, "Incr-"),
    ] {
        let check = rehearsed(&context, fixture, &point).await;
        assert!(check.revision == 0 && check.damage.contains(cause), "{check:?}");
    }
}

/// Retention has deleted the deltas between them.
#[tokio::test]
async fn a_time_between_two_full_snapshots_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("v2")).unwrap();
    for name in [FULL, "Full-00000000-00000055-1796009000.gz"] {
        fs::write(folder.path().join("v2").join(name), [0; 8192]).unwrap();
    }
    let store =
        StoreConfig::new(Provider::Local, folder.path().to_string_lossy(), "").open(&Signing::default());
    let point = RestorePoint::Time(Timestamp::from_second(1_796_005_000).unwrap());
    let check = rehearse(member(folder.path()), Arc::new(store.unwrap()), point)
        .await
        .unwrap();
    assert!(check.damage.contains("no delta snapshot says"), "{check:?}");
}

#[tokio::test]
async fn a_rehearsal_leaves_room_for_etcd() {
    let Some(volume) = SmallVolume::mount() else {
        return;
    };
    let check = rehearsed(&member(volume.path()), "etcd36", &RestorePoint::Revision(42)).await;
    assert!(check.damage.contains("no room"), "{check:?}");
}

#[test]
fn data_comes_back_neither_open_nor_locked() {
    let state = |revision, enabled| AuthState { revision, enabled };
    for (present, earlier, has_password, warns) in [
        (state(3, true), state(3, true), true, Some(false)),
        (state(5, true), state(3, true), true, Some(true)),
        (state(4, false), state(3, true), true, Some(true)),
        (state(4, false), state(3, true), false, None),
        (state(3, true), state(3, false), true, None),
    ] {
        let change = auth_change(present, earlier, has_password);
        assert_eq!(
            change.ok().map(|warning| warning.is_some()),
            warns,
            "{present:?} {earlier:?}"
        );
    }
}

#[test]
fn later_snapshots_stay_out_of_the_plan() {
    let delta = RestorePoint::Snapshot("Incr-00000009-00000014-110.gz".to_owned());
    for (name, point, expected) in [
        ("Incr-00000021-00000026-130.gz", &RestorePoint::Revision(20), true),
        (
            "Incr-00000021-00000026-130.gz",
            &RestorePoint::Revision(21),
            false,
        ),
        (
            "Full-00000000-00000026-130.gz",
            &RestorePoint::Revision(20),
            false,
        ),
        ("Full-00000000-00000014-111.gz", &delta, true),
        ("Full-00000000-00000008-100.gz", &delta, false),
    ] {
        assert_eq!(
            misleads(&name.parse().unwrap(), point),
            expected,
            "{name} {point:?}"
        );
    }
}
