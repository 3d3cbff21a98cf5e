use std::{fs, path::Path};

use super::{Error, LogPosition, create, read};
use crate::{cluster::three_members, safe_path::SafePath};

fn file(dir: &Path) -> std::path::PathBuf {
    dir.join("0000000000000000-0000000000000000.wal")
}

#[test]
fn a_new_log_is_read_as_written() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = three_members();
    let member = cluster.member("n1").unwrap();
    let snapshot = create(&SafePath::in_trusted_parent(dir.path()), &cluster, member).unwrap();
    assert_eq!(snapshot, LogPosition { term: 1, index: 3 });
    let contents = read(&SafePath::in_trusted_parent(dir.path())).unwrap();
    assert_eq!(contents.member_id, Some(member.id()));
    assert_eq!(contents.cluster_id, Some(cluster.id()));
    assert_eq!(
        (contents.last_index, contents.last_term, contents.commit),
        (3, 1, 3)
    );
    assert_eq!(contents.snapshots, [LogPosition::default(), snapshot]);
    assert!(!contents.torn_tail);
}

fn new_log() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let cluster = three_members();
    create(
        &SafePath::in_trusted_parent(dir.path()),
        &cluster,
        cluster.member("n0").unwrap(),
    )
    .unwrap();
    dir
}

/// Length of the log without the zeros that follow.
fn used(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1
}

#[test]
fn finds_altered_records() {
    let dir = new_log();
    let good = fs::read(file(dir.path())).unwrap();
    let good = &good[..used(&good).next_multiple_of(8)];
    let intact = read(&SafePath::in_trusted_parent(dir.path())).unwrap();
    for at in 24..good.len() {
        let mut bad = good.to_vec();
        bad[at] ^= 0x40;
        fs::write(file(dir.path()), &bad).unwrap();
        // The content of the padding doesn't matter, and a longer frame at the end looks like a torn write.
        match read(&SafePath::in_trusted_parent(dir.path())) {
            Err(Error::Damaged { .. }) => {}
            Ok(contents) => assert!(
                contents.torn_tail || contents == intact,
                "byte {at}: {contents:?}"
            ),
            Err(other) => panic!("byte {at}: {other}"),
        }
    }
}

#[test]
fn a_torn_write_is_accepted_only_at_the_end() {
    let dir = new_log();
    let good = fs::read(file(dir.path())).unwrap();
    let keep = used(&good) - 20;
    fs::write(file(dir.path()), &good[..keep]).unwrap();
    let contents = read(&SafePath::in_trusted_parent(dir.path())).unwrap();
    assert!(contents.torn_tail);
    assert_eq!(contents.commit, 3);
    assert_eq!(contents.snapshots, [LogPosition::default()]);
    fs::write(dir.path().join("0000000000000001-0000000000000004.wal"), &good).unwrap();
    assert!(
        matches!(
            read(&SafePath::in_trusted_parent(dir.path())),
            Err(Error::Damaged { .. })
        ),
        "but only at the very end"
    );
}

#[test]
fn names_missing_files() {
    let dir = tempfile::tempdir().unwrap();
    assert!(matches!(
        read(&SafePath::in_trusted_parent(dir.path())),
        Err(Error::Empty)
    ));
    let cluster = three_members();
    create(
        &SafePath::in_trusted_parent(dir.path()),
        &cluster,
        cluster.member("n0").unwrap(),
    )
    .unwrap();
    fs::copy(
        file(dir.path()),
        dir.path().join("0000000000000002-0000000000000004.wal"),
    )
    .unwrap();
    let error = read(&SafePath::in_trusted_parent(dir.path())).unwrap_err();
    assert!(
        matches!(&error, Error::Gap(name) if name == "0000000000000001-*.wal"),
        "{error}"
    );
}
