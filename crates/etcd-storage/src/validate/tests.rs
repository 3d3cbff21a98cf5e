use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::Duration,
};

use super::{DataDir, DatabaseSummary, StoredDatabase, Verdict, full, sanity};
use crate::{
    bolt::testing::create,
    cluster::{NewCluster, three_members},
    mvcc::{RecordKey, Revision},
    safe_path::SafePath,
    snap, wal,
};

const NO_TIMEOUT: Duration = Duration::ZERO;

/// A data directory as etcd leaves it, with one member and a learner that has never started.
fn data_dir(consistent_index: u64) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let (snap, wal) = (dir.path().join("member/snap"), dir.path().join("member/wal"));
    fs::create_dir_all(&snap).unwrap();
    fs::create_dir_all(&wal).unwrap();
    let cluster = NewCluster::new("t", [("a", vec!["http://a:1"])]).unwrap();
    let position = wal::create(
        &SafePath::in_trusted_parent(&wal),
        &cluster,
        &cluster.members()[0],
    )
    .unwrap();
    snap::create(&SafePath::in_trusted_parent(&snap), &cluster, position).unwrap();
    let key = |main, tombstone| {
        RecordKey {
            revision: Revision { main, sub: 0 },
            tombstone,
        }
        .bytes()
    };
    create(&snap.join("db"), 4096, |writer| {
        writer.bucket(b"key", 0, 100)?;
        writer.put(key(2, false).as_ref(), &[b"\x0a\x01k"])?;
        writer.put(key(3, true).as_ref(), &[b"\x0a\x01k"])?;
        // Enough for several pages, so that one can be damaged.
        (4..400).try_for_each(|main| writer.put(key(main, false).as_ref(), &[b"\x0a\x01k"]))?;
        writer.bucket(b"members", 0, 90)?;
        let member = cluster.members()[0].json().unwrap();
        writer.put(b"one", &[&member])?;
        writer.put(b"two", &[br#"{"id":7,"peerURLs":[],"isLearner":true}"#])?;
        writer.bucket(b"meta", 0, 90)?;
        writer.put(b"consistent_index", &[&consistent_index.to_be_bytes()])
    })
    .unwrap();
    dir
}

fn db(dir: &Path) -> PathBuf {
    dir.join("member/snap/db")
}

fn reason(verdict: Verdict) -> String {
    match verdict {
        Verdict::Invalid { reason } => reason,
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_intact_directory_is_valid_and_unchanged() {
    let dir = data_dir(1);
    let before = fs::metadata(db(dir.path())).unwrap().modified().unwrap();
    let cluster = NewCluster::new("t", [("a", vec!["http://a:1"])]).unwrap();
    let Verdict::Valid(found) = sanity(dir.path(), NO_TIMEOUT) else {
        panic!()
    };
    assert_eq!((found.revision, found.consistent_index), (399, 1));
    assert_eq!(found.cluster_id, Some(cluster.id()));
    assert_eq!(found.member_id, Some(cluster.members()[0].id()));
    let Verdict::Valid(all) = full(dir.path(), NO_TIMEOUT) else {
        panic!()
    };
    assert_eq!((all.last_log_index, all.commit_index), (1, 1));
    let names = found
        .members
        .iter()
        .map(|member| (member.name.as_str(), member.is_learner));
    assert_eq!(names.collect::<Vec<_>>(), [("a", false), ("", true)]);
    assert_eq!(found.members[0].id, cluster.members()[0].id().0);
    assert_eq!(
        all.db_size_in_use,
        Some(all.db_size - 4096),
        "all but the list of free pages"
    );
    assert_eq!(
        DataDir {
            db_size_in_use: None,
            ..all
        },
        found
    );
    assert_eq!(fs::metadata(db(dir.path())).unwrap().modified().unwrap(), before);
}

#[test]
fn an_empty_directory_is_missing() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(sanity(&dir.path().join("none"), NO_TIMEOUT), Verdict::Missing);
    fs::create_dir(dir.path().join("lost+found")).unwrap();
    assert_eq!(full(dir.path(), NO_TIMEOUT), Verdict::Missing);
    fs::create_dir(dir.path().join("member")).unwrap();
    assert_eq!(full(dir.path(), NO_TIMEOUT), Verdict::Missing);
}

/// etcd's container could put them in the place of any file. They say nothing about the data.
#[test]
fn never_follows_links_or_reads_pipes() {
    for part in [
        "member",
        "member/wal",
        "member/wal/0000000000000000-0000000000000000.wal",
        "member/snap",
        "member/snap/0000000000000001-0000000000000001.snap",
        "member/snap/db",
    ] {
        for pipe in [false, true] {
            let dir = data_dir(1);
            let (path, aside) = (dir.path().join(part), dir.path().join("aside"));
            fs::rename(&path, &aside).unwrap();
            if pipe {
                nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();
            } else {
                std::os::unix::fs::symlink(&aside, &path).unwrap();
            }
            let verdict = full(dir.path(), NO_TIMEOUT);
            match &verdict {
                Verdict::Unknown { .. } => {}
                Verdict::Invalid { reason } if pipe && reason.contains("isn't a folder") => {}
                _ => panic!("{part}, {pipe}: {verdict:?}"),
            }
        }
    }
    let (volume, dir) = (tempfile::tempdir().unwrap(), data_dir(1));
    let link = volume.path().join("new.etcd");
    std::os::unix::fs::symlink(dir.path(), &link).unwrap();
    assert!(matches!(sanity(&link, NO_TIMEOUT), Verdict::Unknown { .. }));
}

#[test]
fn names_missing_parts() {
    for part in ["member/wal", "member/snap", "member/snap/db"] {
        let dir = data_dir(1);
        let path = dir.path().join(part);
        if path.is_dir() {
            fs::remove_dir_all(&path).unwrap();
        } else {
            fs::remove_file(&path).unwrap();
        }
        assert!(reason(sanity(dir.path(), NO_TIMEOUT)).contains(part));
    }
}

#[test]
fn files_that_a_first_start_has_only_begun_are_no_damage() {
    for (name, size) in [
        (".touch", 0),
        ("snap/.touch", 0),
        ("snap/db", 0),
        ("snap/db", 16384),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("member").join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, vec![0; size]).unwrap();
        assert_eq!(full(dir.path(), NO_TIMEOUT), Verdict::Uninitialized, "{name}");
    }
}

/// A first start that didn't finish has lost nothing, so the directory isn't invalid. With data but no log it
/// is.
#[test]
fn an_unfinished_first_start_is_uninitialized() {
    let dir = tempfile::tempdir().unwrap();
    let snap = dir.path().join("member/snap");
    fs::create_dir_all(&snap).unwrap();
    assert_eq!(
        sanity(dir.path(), NO_TIMEOUT),
        Verdict::Uninitialized,
        "no database yet"
    );
    create(&snap.join("db"), 4096, |writer| writer.bucket(b"meta", 0, 90)).unwrap();
    fs::create_dir(dir.path().join("member/wal.tmp")).unwrap();
    assert_eq!(sanity(dir.path(), NO_TIMEOUT), Verdict::Uninitialized);
    assert_eq!(full(dir.path(), NO_TIMEOUT), Verdict::Uninitialized);
    let file = File::open(db(dir.path())).unwrap();
    file.lock().unwrap();
    assert_eq!(
        sanity(dir.path(), NO_TIMEOUT),
        Verdict::Locked,
        "etcd has it open"
    );
    file.unlock().unwrap();
    fs::write(snap.join("0000000000000001.snap.db"), "").unwrap();
    assert!(
        reason(full(dir.path(), NO_TIMEOUT)).contains("member/wal"),
        "a leader has sent a snapshot"
    );

    for consistent_index in [0, 1] {
        let dir = data_dir(consistent_index);
        fs::remove_dir_all(dir.path().join("member/wal")).unwrap();
        fs::remove_file(
            dir.path()
                .join("member/snap/0000000000000001-0000000000000001.snap"),
        )
        .unwrap();
        assert!(reason(full(dir.path(), NO_TIMEOUT)).contains("member/wal"));
    }
}

/// The first start of a member that reaches no other one leaves a log and no keys. With a snapshot, the log is that of a
/// restored member.
#[test]
fn a_member_without_a_leader_has_only_the_founders() {
    let dir = tempfile::tempdir().unwrap();
    let (snap, wal) = (dir.path().join("member/snap"), dir.path().join("member/wal"));
    fs::create_dir_all(&snap).unwrap();
    fs::create_dir_all(&wal).unwrap();
    create(&snap.join("db"), 4096, |writer| {
        writer.bucket(b"meta", 0, 90)?;
        writer.put(b"consistent_index", &[&3_u64.to_be_bytes()])
    })
    .unwrap();
    let cluster = three_members();
    wal::create(
        &SafePath::in_trusted_parent(&wal),
        &cluster,
        &cluster.members()[0],
    )
    .unwrap();
    let has_only_founders = |verdict| match verdict {
        Verdict::Valid(found) => found.has_only_founders,
        other => panic!("{other:?}"),
    };
    assert!(!has_only_founders(sanity(dir.path(), NO_TIMEOUT)));

    let log = wal.join("0000000000000000-0000000000000000.wal");
    let bytes = fs::read(&log).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    // The snapshot is the last record.
    fs::write(&log, &bytes[..end - 20]).unwrap();
    assert!(has_only_founders(sanity(dir.path(), NO_TIMEOUT)));
    assert!(has_only_founders(full(dir.path(), NO_TIMEOUT)));
}

#[test]
fn a_directory_in_use_is_locked() {
    let dir = data_dir(1);
    let file = File::open(db(dir.path())).unwrap();
    file.lock().unwrap();
    assert_eq!(sanity(dir.path(), Duration::from_millis(120)), Verdict::Locked);
    assert_eq!(full(dir.path(), NO_TIMEOUT), Verdict::Locked);
    file.unlock().unwrap();
    assert!(matches!(sanity(dir.path(), NO_TIMEOUT), Verdict::Valid(_)));
}

#[test]
fn finds_damage_to_the_database() {
    let dir = data_dir(1);
    let file = File::options().write(true).open(db(dir.path())).unwrap();
    file.write_all_at(&[0xff; 64], 3 * 4096).unwrap();
    assert!(
        matches!(sanity(dir.path(), NO_TIMEOUT), Verdict::Valid(_)),
        "not checked"
    );
    assert!(reason(full(dir.path(), NO_TIMEOUT)).contains("page 3"));
    file.set_len(4 * 4096).unwrap();
    assert!(reason(sanity(dir.path(), NO_TIMEOUT)).contains("truncated"));
    file.set_len(0).unwrap();
    assert!(reason(sanity(dir.path(), NO_TIMEOUT)).contains("not a usable database"));
}

#[test]
fn finds_damage_to_log_and_snap_file() {
    let dir = data_dir(1);
    let log = dir
        .path()
        .join("member/wal/0000000000000000-0000000000000000.wal");
    let file = File::options().write(true).open(&log).unwrap();
    file.write_all_at(b"x", 140).unwrap();
    assert_eq!(sanity(dir.path(), NO_TIMEOUT), full(dir.path(), NO_TIMEOUT));
    assert!(reason(full(dir.path(), NO_TIMEOUT)).contains("0000000000000000-0000000000000000.wal"));

    let dir = data_dir(1);
    let snap = dir
        .path()
        .join("member/snap/0000000000000001-0000000000000001.snap");
    File::options()
        .write(true)
        .open(&snap)
        .unwrap()
        .write_all_at(b"x", 40)
        .unwrap();
    assert!(reason(full(dir.path(), NO_TIMEOUT)).contains("0000000000000001-0000000000000001.snap"));
}

/// etcd would assign the same indexes again.
#[test]
fn rejects_a_log_that_ends_before_the_database() {
    assert!(reason(sanity(data_dir(7).path(), NO_TIMEOUT)).contains("write-ahead log ends at index 1"));
    assert!(reason(full(data_dir(7).path(), NO_TIMEOUT)).contains("write-ahead log ends at index 1"));
    assert!(
        matches!(full(data_dir(0).path(), NO_TIMEOUT), Verdict::Valid(_)),
        "an index that was never stored"
    );
}

/// It must not lead to a restore.
#[test]
fn an_unreadable_directory_is_unknown() {
    let dir = data_dir(1);
    fs::remove_file(db(dir.path())).unwrap();
    fs::create_dir(db(dir.path())).unwrap();
    assert!(matches!(sanity(dir.path(), NO_TIMEOUT), Verdict::Unknown { .. }));
}

/// Older backups may be restored over a database that is damaged or missing.
#[test]
fn an_unreadable_database_is_neither_damaged_nor_missing() {
    let dir = data_dir(1);
    assert_eq!(DatabaseSummary::find(dir.path()).unwrap().unwrap().revision, 399);
    fs::write(db(dir.path()), "damaged").unwrap();
    assert_eq!(DatabaseSummary::find(dir.path()).unwrap(), None);
    fs::remove_file(db(dir.path())).unwrap();
    assert_eq!(DatabaseSummary::find(dir.path()).unwrap(), None);
    fs::create_dir(db(dir.path())).unwrap();
    assert!(DatabaseSummary::find(dir.path()).is_err());
}

/// A recovery takes a database without a log for one of the cluster that it names.
#[test]
fn an_unreadable_log_is_not_one_without_a_cluster() {
    let dir = data_dir(1);
    let cluster = || StoredDatabase::find(dir.path(), NO_TIMEOUT).map(|found| found.unwrap().cluster_id);
    let wal = dir.path().join("member/wal");
    let unreadable = wal.join("0000000000000001-0000000000000002.wal");
    fs::create_dir(&unreadable).unwrap();
    assert!(cluster().unwrap().is_some(), "an older file names it");
    fs::remove_dir_all(&wal).unwrap();
    assert_eq!(cluster().unwrap(), None);
    fs::create_dir_all(&unreadable).unwrap();
    assert!(cluster().is_err());
}
