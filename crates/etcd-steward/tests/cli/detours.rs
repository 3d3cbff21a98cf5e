//! `copy` does without a damaged snapshot if others have its revisions, as `restore` does.

use std::fs;

use crate::{
    common::program::{CommandOutput, on, restore},
    image::snapshot,
};

const F10: &str = "Full-00000000-00000010-100";
const D20: &str = "Incr-00000011-00000020-110";
const D20_AGAIN: &str = "Incr-00000011-00000020-111";
const F20: &str = "Full-00000000-00000020-4000000000";
const D30: &str = "Incr-00000021-00000030-4000000010";

/// Copies snapshots of which one is cut after so many bytes, and restores the copy.
fn copy_and_restore(
    names: &[&str],
    (damaged, len): (&str, usize),
    args: &[&str],
) -> (CommandOutput, CommandOutput) {
    let dir = tempfile::tempdir().unwrap();
    let (source, target) = (dir.path().join("source"), dir.path().join("target"));
    fs::create_dir_all(source.join("v2")).unwrap();
    fs::create_dir(&target).unwrap();
    for name in names {
        let bytes = snapshot(&name.parse().unwrap());
        let kept = if *name == damaged { &bytes[..len] } else { &bytes };
        fs::write(source.join("v2").join(name), kept).unwrap();
    }
    let from = [
        "--source-store-provider=Local",
        "--source-store-container",
        source.to_str().unwrap(),
        "-o=json",
    ];
    let copied = on(&target, "copy", &[&from, args].concat());
    (copied, restore(&target, &dir.path().join("data"), &["-o=json"]))
}

#[test]
fn a_copy_does_without_a_snapshot_that_others_cover() {
    for (names, damaged) in [([F10, D20, F20, D30], F20), ([F10, D20, D20_AGAIN, D30], D20)] {
        for (len, args) in [(200, &[][..]), (200, &["--max-backups-to-copy=1"]), (0, &[])] {
            let (copied, restored) = copy_and_restore(&names, (damaged, len), args);
            let copied = copied.ok().prints(&[damaged]).json();
            assert!(copied["copied"] == 3 && copied["present"] == 0, "{copied}");
            assert_eq!(restored.ok().json()["revision"], 30);
        }
    }
}

#[test]
fn a_copy_fails_if_it_lacks_revisions() {
    for (names, damaged, args) in [
        (&[F10, F20, D30][..], F20, &[][..]),
        (&[F10, D20, D30], D20, &[]),
        // What covers it isn't to be copied.
        (&[F10, D20, F20, D30], F20, &["--max-backup-age=1"]),
    ] {
        for len in [200, 0] {
            copy_and_restore(names, (damaged, len), args)
                .0
                .exits(3)
                .prints(&[damaged]);
        }
    }
}
