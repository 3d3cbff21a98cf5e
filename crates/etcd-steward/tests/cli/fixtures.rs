//! Real backups: intact ones are restored exactly, damaged ones are rejected by name.

use std::{fs, path::Path};

use serde_json::{Value, json};

use crate::common::{
    cases::{self, Case},
    program::{dump, on, restore},
};

fn assert_restored(case: &Case, data_dir: &Path) {
    assert!(
        dump(data_dir) == case.expected(),
        "{}: records differ",
        case.name()
    );
}

/// Nothing may be left that looks like a data directory.
fn assert_empty(folder: &Path, case: &str) {
    let left: Vec<_> = fs::read_dir(folder).unwrap().collect();
    assert!(left.is_empty(), "{case}: {left:?}");
}

/// `overlap`, `large-txn` and `leases` are chains like those in bug reports
/// of etcd-backup-restore.
#[test]
fn intact_backups_are_restored_exactly() {
    let cases: Vec<_> = cases::all()
        .into_iter()
        .filter(|case| case.fact("outcome") == "ok")
        .collect();
    assert_eq!(cases.len(), 12);
    for case in cases {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().join("default.etcd");
        let done = restore(&case.store(), &data_dir, &["-o", "json"]).ok().json();
        assert_eq!(done["revision"].to_string(), case.fact("final-revision"));
        assert_eq!((&done["leftOut"], &done["lost"]), (&json!([]), &Value::Null));
        assert_restored(&case, &data_dir);
        let verified = on(&case.store(), "verify", &["--all", "-o", "json"]).ok().json();
        assert_eq!(
            verified["newest"]["revision"],
            done["revision"],
            "{}",
            case.name()
        );
    }
}

/// Case, damaged object, missing revisions, and revisions that a fallback loses.
type Row = (
    &'static str,
    Option<&'static str>,
    Option<(i64, i64)>,
    Option<Option<(i64, i64)>>,
);

const DAMAGED_CASES: [Row; 4] = [
    (
        "zero-byte-newest-full",
        Some("Full-00000000-00000022-1796004722.gz"),
        None,
        Some(None),
    ),
    (
        "truncated-delta",
        Some("Incr-00000014-00000020-1796004717.gz"),
        Some((14, 20)),
        Some(Some((14, 25))),
    ),
    ("gap", None, Some((15, 20)), Some(Some((15, 32)))),
    ("deltas-only", None, Some((1, 10)), None),
];

/// For `gap` and `zero-byte-newest-full`, the error names the damaged object and the missing
/// revisions. Revisions are lost only with `--fallback`.
#[test]
fn damage_is_reported_and_needs_the_fallback_flag() {
    for (name, object, missing, fallback) in DAMAGED_CASES {
        let case = cases::case(name);
        assert_ne!(case.fact("outcome"), "ok");
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().join("default.etcd");
        let range = |range: Option<(i64, i64)>| range.map(|(from, to)| json!({"from": from, "to": to}));

        let assert_restored_without_object = |restored: &Value, lost| {
            assert_eq!(restored["lost"], json!(range(lost)), "{name}");
            assert_eq!(restored["leftOut"][0]["object"], json!(object), "{name}");
            let revision = restored["revision"].to_string();
            assert_eq!(revision, case.fact("final-revision"), "{name}");
            assert_restored(&case, &data_dir);
        };

        if fallback == Some(None) {
            // Other snapshots have all revisions, so no flag is needed.
            let done = restore(&case.store(), &data_dir, &["-o", "json"]).ok().json();
            assert_restored_without_object(&done, None);
            let verified = on(&case.store(), "verify", &[]).exits(3);
            verified.prints(&["can be restored, revision 28, without Full-00000000-00000022-1796004722.gz"]);
            continue;
        }
        let refused = restore(&case.store(), &data_dir, &["-o", "json"]).exits(3);
        let error = &refused.json()["error"];
        assert_eq!(error["reason"], "Damaged");
        assert_eq!(error["damage"]["object"], json!(object), "{name}");
        assert_eq!(error["damage"]["missing"], json!(range(missing)), "{name}");
        if let Some((from, to)) = missing {
            let refused = refused.prints(&[&format!("revisions {from} to {to} are missing")]);
            refused.prints(object.as_slice());
        }
        assert_empty(dir.path(), name);
        on(&case.store(), "verify", &[]).exits(3);

        let fallback_run = restore(&case.store(), &data_dir, &["--fallback", "-o", "json"]);
        let Some(lost) = fallback else {
            fallback_run.exits(3);
            assert_empty(dir.path(), name);
            continue;
        };
        assert!(error["message"].as_str().unwrap().contains("--fallback"));
        assert_restored_without_object(&fallback_run.ok().json(), lost);
    }
}

/// Two backup owners have stored deltas that begin at the same revision.
#[test]
fn deltas_that_overlap_are_applied_once() {
    let case = cases::case("overlap");
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("default.etcd");
    let done = restore(&case.store(), &data_dir, &["-o", "json"]).ok().json();
    assert_eq!(done["revision"], 20);
    assert_restored(&case, &data_dir);
    // The result is the same without one of them, because the other one has its revisions.
    let store = dir.path().join("store");
    crate::common::generated::copy_of(&case.store(), &store);
    fs::remove_file(store.join("v2/Incr-00000009-00000012-1796004712.gz")).unwrap();
    fs::remove_dir_all(&data_dir).unwrap();
    restore(&store, &data_dir, &[]).ok();
    assert_restored(&case, &data_dir);
}
