//! Restores the real backups of the fixtures.

use std::{ops::ControlFlow, os::unix::fs::symlink, path::Path, time::Duration};

use etcd_storage::{
    assemble::{Error, Progress},
    bolt::{self, Db},
    chain, dump,
    object::RestoreTarget,
    validate::{Verdict, full},
};

use crate::{
    common::{self, Case, cases, options, plan},
    judged::{restore, restore_to},
};

fn dumped(data_dir: &Path) -> (String, u32) {
    let db = Db::open(&data_dir.join("member/snap/db")).unwrap();
    bolt::check(&db).unwrap();
    let mut lines = Vec::new();
    dump::dump(&db, &mut lines).unwrap();
    (String::from_utf8(lines).unwrap(), dump::hash_kv(&db).unwrap())
}

/// The restored directory has all records and the hash of the source, and is valid.
fn assert_restored(case: &Case, data_dir: &Path) {
    let (lines, hash) = dumped(data_dir);
    assert!(lines == case.expected(), "{}: records differ", case.name());
    assert_eq!(hash.to_string(), case.fact("hash-kv"), "{}", case.name());
    let Verdict::Valid(found) = full(data_dir, Duration::ZERO) else {
        panic!("{} is not valid", case.name())
    };
    assert_eq!(
        found.revision.to_string(),
        case.fact("final-revision"),
        "{}",
        case.name()
    );
}

#[test]
fn restores_intact_chains_exactly() {
    let mut seen = 0;
    for case in cases().iter().filter(|case| case.fact("outcome") == "ok") {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().join("default.etcd");
        let restored = restore_to(&plan(&case.objects(), None).unwrap(), &data_dir).unwrap();
        assert_eq!(
            restored.revision.to_string(),
            case.fact("final-revision"),
            "{}",
            case.name()
        );
        assert_restored(case, &data_dir);
        seen += 1;
    }
    assert_eq!(seen, 12);
}

#[test]
fn names_a_damaged_full_snapshot() {
    let case = common::case("zero-byte-newest-full");
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("default.etcd");
    let mut objects = case.objects();
    let error = restore_to(&plan(&objects, None).unwrap(), &data_dir).unwrap_err();
    assert_eq!(error.object(), Some("Full-00000000-00000022-1796004722.gz"));
    assert!(!data_dir.exists());
    objects.retain(|object| Some(object.name.as_str()) != error.object());
    restore_to(&plan(&objects, None).unwrap(), &data_dir).unwrap();
    assert_restored(&case, &data_dir);
}

#[test]
fn names_a_gap_and_never_skips_it() {
    let case = common::case("gap");
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("default.etcd");
    let objects = case.objects();
    let Err(chain::Error::Gap(gap)) = plan(&objects, None) else {
        panic!()
    };
    assert_eq!((gap.from, gap.to), (15, 20));
    // The engine finds the gap, too, if the plan ignores it.
    let deltas = objects[1..].iter().map(common::Stored::object).collect();
    let with_gap = etcd_storage::object::Chain {
        base: objects[0].object(),
        deltas,
    };
    let error = restore_to(&with_gap, &data_dir).unwrap_err();
    assert!(matches!(error, Error::Gap { from: 15, to: 20, .. }), "{error}");
    assert!(!data_dir.exists());
    // Up to the gap.
    let chain = plan(&objects, Some(gap.reachable.end)).unwrap();
    restore_to(&chain, &data_dir).unwrap();
    assert_restored(&case, &data_dir);
}

#[test]
fn names_a_damaged_delta() {
    let case = common::case("truncated-delta");
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("default.etcd");
    let objects = case.objects();
    let error = restore_to(&plan(&objects, None).unwrap(), &data_dir).unwrap_err();
    assert_eq!(error.object(), Some("Incr-00000014-00000020-1796004717.gz"));
    assert!(error.to_string().contains("SHA-256 does not match"), "{error}");
    assert!(!data_dir.exists());
    assert!(
        std::fs::read_dir(dir.path()).unwrap().next().is_none(),
        "nothing is left behind"
    );
    restore_to(&plan(&objects, Some(13)).unwrap(), &data_dir).unwrap();
    assert_restored(&case, &data_dir);
}

#[test]
fn deltas_without_a_full_snapshot_are_an_error() {
    let case = common::case("deltas-only");
    assert_eq!(
        plan(&case.objects(), None).unwrap_err(),
        chain::Error::NoFull { first: 11 }
    );
}

/// From within the base as well, and with exactly the records up to it.
#[test]
fn restores_any_revision() {
    for name in ["gzip-basic", "leases", "large-txn"] {
        let case = common::case(name);
        let chain = plan(&case.objects(), None).unwrap();
        let expected = case.expected();
        let last: i64 = case.fact("final-revision").parse().unwrap();
        for target in 1..=last {
            let dir = tempfile::tempdir().unwrap();
            let data_dir = dir.path().join("default.etcd");
            let options = etcd_storage::restore::Options {
                target: RestoreTarget::Revision(target),
                ..options(&data_dir)
            };
            let restored = restore(&chain, &options, &mut |_| ControlFlow::Continue(())).unwrap();
            assert_eq!(restored.revision, target);
            let up_to: String = expected
                .lines()
                .filter(|line| {
                    let revision = line.strip_prefix("{\"rev\":").unwrap().split_once(',').unwrap().0;
                    revision.parse::<i64>().unwrap() <= target
                })
                .flat_map(|line| [line, "\n"])
                .collect();
            assert!(dumped(&data_dir).0 == up_to, "{name} at {target}");
        }
    }
}

#[test]
fn rejects_a_target_after_the_end() {
    let case = common::case("none");
    let dir = tempfile::tempdir().unwrap();
    let chain = plan(&case.objects(), None).unwrap();
    let target = RestoreTarget::Revision(56);
    let options = etcd_storage::restore::Options {
        target,
        ..options(&dir.path().join("default.etcd"))
    };
    let error = restore(&chain, &options, &mut |_| ControlFlow::Continue(())).unwrap_err();
    assert!(
        matches!(
            error,
            Error::TargetNotReached {
                target: 56,
                reached: 55
            }
        ),
        "{error}"
    );
}

#[test]
fn replaces_what_an_interrupted_restore_left() {
    let case = common::case("none");
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("default.etcd");
    let leftover = dir.path().join("default.etcd.part/member/snap");
    std::fs::create_dir_all(&leftover).unwrap();
    std::fs::write(leftover.join("db"), b"half a database").unwrap();
    std::fs::write(leftover.join("0000000000000009-0000000000000009.snap"), b"junk").unwrap();
    restore_to(&plan(&case.objects(), None).unwrap(), &data_dir).unwrap();
    assert_restored(&case, &data_dir);
    assert_eq!(
        std::fs::read_dir(data_dir.join("member/snap")).unwrap().count(),
        2
    );
    assert!(!dir.path().join("default.etcd.part").exists());
}

#[test]
fn never_writes_into_a_directory_with_content() {
    let case = common::case("none");
    let dir = tempfile::tempdir().unwrap();
    let kept = dir.path().join("member");
    std::fs::create_dir(&kept).unwrap();
    let error = restore_to(&plan(&case.objects(), None).unwrap(), dir.path()).unwrap_err();
    assert!(
        matches!(
            error,
            Error::Io {
                action: "restore into",
                ..
            }
        ),
        "{error}"
    );
    assert!(kept.exists());
}

#[test]
fn reports_progress_and_can_be_stopped() {
    let case = common::case("many-deltas");
    let chain = plan(&case.objects(), None).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut last = None;
    let target = options(&dir.path().join("whole"));
    restore(&chain, &target, &mut |progress| {
        assert!(last.is_none_or(|last: Progress| {
            last.objects_done <= progress.objects_done && last.bytes <= progress.bytes
        }));
        last = Some(progress);
        ControlFlow::Continue(())
    })
    .unwrap();
    let last = last.unwrap();
    assert_eq!((last.objects_done, last.objects, last.revision), (121, 121, 150));
    let target = options(&dir.path().join("stopped"));
    let error = restore(&chain, &target, &mut |progress| {
        if progress.objects_done < 60 {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })
    .unwrap_err();
    assert!(matches!(error, Error::Stopped), "{error}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}

/// etcd's container can write to the volume while the snapshots are downloaded.
#[test]
fn writes_through_no_link() {
    const LOG: &str = "0000000000000000-0000000000000000.wal";
    let chain = plan(&common::case("gzip-basic").objects(), None).unwrap();
    for is_folder in [false, true] {
        let (volume, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (wal, victim) = (
            volume.path().join("data.part/member/wal"),
            outside.path().join(LOG),
        );
        std::fs::write(&victim, "kept").unwrap();
        let once = std::sync::Once::new();
        let plant = || {
            if is_folder {
                std::fs::remove_dir(&wal).unwrap();
                symlink(outside.path(), &wal).unwrap();
            } else {
                symlink(&victim, wal.join(LOG)).unwrap();
            }
        };
        let result = restore(&chain, &options(&volume.path().join("data")), &mut |_| {
            once.call_once(plant);
            ControlFlow::Continue(())
        });
        assert!(std::fs::read(&victim).unwrap() == b"kept", "it was overwritten");
        assert!(matches!(result, Err(Error::Io { .. })), "{result:?}");
    }
}
