//! `keys log`, `get` and `diff` on stores and files.

mod oracle;
mod top;

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use base64_simd::STANDARD;
use etcd_storage::{
    delta::{Encoder, Event},
    schema::MinorVersion,
};
use jiff::Timestamp;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use snapstore::SnapshotKind;
use tempfile::tempdir;
use testkit::etcd_server::{Etcd, MemberAddress};

use crate::{
    common::{
        cases,
        generated::{self, BEGIN},
        program::{CommandOutput, finish, run, steward},
    },
    contents::keys_of,
    manifests::{open, origin, put_all, restored},
    source::Source,
};

fn command(store: &Path, args: &[&str]) -> Command {
    let store = [
        "--store-provider=Local",
        "--store-container",
        store.to_str().unwrap(),
    ];
    steward([&["keys"], args, &store].concat())
}

pub(crate) fn keys(store: &Path, args: &[&str]) -> CommandOutput {
    finish(command(store, args))
}

fn json_lines(output: &CommandOutput) -> Vec<Value> {
    output
        .out
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

/// A log as the types of its notes, and the ranges of revisions between them: `end 30-21 gap`.
fn outline(store: &Path, args: &[&str], code: i32) -> String {
    let lines = json_lines(&keys(store, &[&["log", "-o=json"], args].concat()).exits(code));
    let is_change = |line: &Value| line.get("key").is_some();
    let parts = lines
        .chunk_by(|one, next| is_change(one) && is_change(next))
        .map(|part| match part {
            [note] if !is_change(note) => note["type"].as_str().unwrap().to_owned(),
            _ => format!("{}-{}", part[0]["revision"], part[part.len() - 1]["revision"]),
        });
    parts.collect::<Vec<_>>().join(" ")
}

#[test]
fn the_backups_of_etcd_druid_have_their_keys() {
    for case in cases::all().iter().filter(|case| case.name() != "deltas-only") {
        let diff = keys(&case.store(), &["diff", "--from=1", "-o=json"]);
        if ["gap", "truncated-delta"].contains(&case.name().as_str()) {
            diff.exits(3).prints(&["missing"]);
            continue;
        }
        let found = json_lines(&diff.ok()).into_iter().map(|added| {
            let value = STANDARD
                .decode_to_vec(added["to"]["valueBase64"].as_str().unwrap())
                .unwrap();
            (
                added["keyBase64"].clone(),
                json!(hex::encode(Sha256::digest(value))),
            )
        });
        let expected = keys_of(&case.expected()).into_values();
        let expected = expected.map(|record| (record["key"].clone(), record["value_sha256"].clone()));
        let [mut found, mut expected] = [found.collect::<Vec<_>>(), expected.collect()];
        found.sort_by_key(|(key, _)| key.to_string());
        expected.sort_by_key(|(key, _)| key.to_string());
        assert!(found == expected, "{}", case.name());
    }
}

#[test]
fn a_log_goes_on_beyond_gaps_and_damage_and_names_them() {
    for (case, args, code, expected) in [
        ("overlap", &[][..], 0, "end 20-2"),
        ("gap", &[], 0, "end 32-21 gap 14-2"),
        ("gap", &["--since=12", "--until=22"], 0, "22-21 gap 14-13"),
        ("gap", &["--since=20"], 0, "end 32-21"),
        ("truncated-delta", &[], 3, "end 25-21 unusable gap 13-2"),
        ("deltas-only", &[], 0, "end 20-11 beginning"),
        // Only the final snapshot has the last four revisions.
        ("final", &[], 0, "end 20-2"),
    ] {
        assert_eq!(
            outline(&cases::case(case).store(), args, code),
            expected,
            "{case} {args:?}"
        );
    }
    keys(&cases::case("gap").store(), &["log"])
        .ok()
        .prints(&["-- gap: the changes of revisions 15 to 20"]);
    keys(tempdir().unwrap().path(), &["log"])
        .exits(1)
        .prints(&["no snapshots"]);
}

#[tokio::test]
async fn abandoned_and_foreign_histories_are_named() {
    let folder = tempdir().unwrap();
    let (store, path) = (open(folder.path(), None), folder.path());
    for (names, origin) in [
        (
            ["Full-00000000-00000020-100", "Incr-00000021-00000030-110"],
            origin("u", "a", 100),
        ),
        // A restore that hasn't raised the revision.
        (
            ["Full-00000000-00000024-200", "Incr-00000025-00000028-210"],
            origin("u", "b", 200),
        ),
        (
            ["Full-00000000-00000090-150", "Incr-00000091-00000095-220"],
            origin("other", "c", 150),
        ),
    ] {
        put_all(&store, &names, origin).await;
    }
    assert_eq!(
        outline(path, &["--etcd-uid=u"], 0),
        "otherCluster end 28-2 abandoned 30-2"
    );
    assert_eq!(
        outline(path, &["--etcd-uid=u", "--timeline=a"], 0),
        "otherCluster otherCluster end 30-2"
    );
    keys(
        path,
        &["diff", "--etcd-uid=u", "--from=Incr-00000021-00000030-110"],
    )
    .ok()
    .prints(&[
        "from revision 30 to 28",
        "abandoned the timeline of cluster a",
        "the backups end at",
    ]);
}

#[test]
fn a_time_means_what_it_means_to_a_restore() {
    let dir = tempdir().unwrap();
    let store = generated::chain(dir.path(), 3, 5, 16);
    for second in 2..20 {
        let time = format!("@{}", BEGIN + second);
        let revision = &restored(&store, &["--time", &time]).ok().json()["revision"];
        let found = keys(&store, &["get", "/generated/2", "--at", &time, "-o=json"]).ok();
        assert_eq!(&found.json()["revision"], revision, "{second}");
        assert_eq!(found.err.contains("the backups end at"), second > 17, "{second}");
        keys(&store, &["diff", "--from", &time])
            .ok()
            .prints(&[&format!("from revision {revision} to 16")]);
    }
    let [since, until] =
        [("since", 4), ("until", 9)].map(|(flag, second)| format!("--{flag}=@{}", BEGIN + second));
    assert_eq!(outline(&store, &[&since, &until], 0), "9-5");
    keys(&store, &["log", "--since=2999-01-01T00:00:00Z"])
        .exits(1)
        .prints(&["is in the future"]);
    keys(&store, &["log", "--since=9", "--until=4"])
        .exits(2)
        .prints(&["--since is later than --until"]);
    keys(&store, &["get", "/generated/9", "--at=8"])
        .exits(1)
        .prints(&["no key /generated/9 at revision 8"]);
    keys(&store, &["get", "/generated/9", "--at=17"])
        .exits(1)
        .prints(&["revision 17 is in no snapshot"]);
}

#[test]
fn a_change_that_was_received_late_is_within_the_span_of_its_outage() {
    let dir = tempdir().unwrap();
    let store = generated::chain(dir.path(), 1, 1, 16);
    let [not_before, time] = [10, 50].map(|second| Timestamp::from_second(BEGIN + second).ok());
    let mut encoder = Encoder::new(Vec::new());
    let event = Event {
        key: b"/late".to_vec(),
        mod_revision: 3,
        time,
        not_before,
        ..Event::default()
    };
    encoder.push(&event).unwrap();
    let name = format!("v2/Incr-00000003-00000003-{}", BEGIN + 51);
    fs::write(store.join(name), encoder.finish().unwrap().0).unwrap();
    let until = |second: i64| keys(&store, &["log", "/late", &format!("--until=@{}", BEGIN + second)]).ok();
    until(20).prints(&["/late (received late; the change was made after 2023-11-14T22:13:30Z)"]);
    assert_eq!(until(9).out, "");
}

#[test]
fn in_a_pod_the_limit_of_ephemeral_storage_is_kept() {
    let mut top = command(&cases::case("gzip-basic").store(), &["top"]);
    top.env("EPHEMERAL_STORAGE_LIMIT", "1000");
    finish(top)
        .exits(1)
        .prints(&["raise the pod's ephemeral storage limit"]);
}

#[test]
fn a_closed_pipe_ends_the_output_quietly() {
    let dir = tempdir().unwrap();
    let store = generated::chain(dir.path(), 2, 2000, 16);
    for args in [
        &["log"][..],
        &["diff", "--from=1"],
        &["get", "/generated/2", "--at=9"],
        &["top"],
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = command(&store, args);
        command.stdout(Stdio::from(writer));
        assert_eq!(finish(command).ok().err, "", "{args:?}");
    }
}

#[test]
fn etcd_with_binary_keys_and_a_mass_deletion_is_read_from_a_store_and_a_file() {
    let dir = tempdir().unwrap();
    let (store, file) = (dir.path().join("store"), dir.path().join("snapshot.db"));
    let mut etcd = Etcd::start(
        MinorVersion::V3_6,
        &dir.path().join("etcd"),
        &MemberAddress::new("source"),
    );
    let backups = Source::of(&etcd, &store);
    let (key, value) = (b"/odd/\x1b[2J\n\xff", b"k8s\0\xff\n\x1b");
    etcd.post(
        "/v3/kv/put",
        &json!({"key": STANDARD.encode_to_string(key), "value": STANDARD.encode_to_string(value)}),
    );
    let names: Vec<_> = (10..30)
        .map(|number| format!("/registry/configmaps/shop/{number}"))
        .collect();
    for name in &names {
        etcd.put(name, b"v", 0);
    }
    for name in &names {
        etcd.delete(name, "");
    }
    backups.take(SnapshotKind::Delta);
    etcd.snapshot(&file);

    let db = format!("--db={}", file.display());
    let on_file = |args: &[&str]| steward([&["keys"], args, &[&db]].concat());
    let printed = r"/odd/\x1b[2J\x0a\xff";
    for mut get in [
        command(&store, &["get", printed]),
        on_file(&["get", printed, "--at=2"]),
    ] {
        assert_eq!(get.output().unwrap().stdout, value);
    }
    for log in [command(&store, &["log"]), on_file(&["log"])] {
        let log = finish(log).ok().prints(&[
            printed,
            "23  delete      20 keys  /registry/configmaps/shop/* (until revision 42)",
        ]);
        assert!(!log.out.contains('\x1b'), "{log:?}");
    }
    let deletions = finish(on_file(&["log", "/registry/", "--deleted", "--expand"])).ok();
    assert_eq!(deletions.out.lines().count(), 1 + names.len());
    finish(on_file(&["diff", "--from=22"]))
        .ok()
        .prints(&["0 added, 20 deleted, 0 changed"]);
    finish(on_file(&["diff", "--from=42", "--to=22"]))
        .ok()
        .prints(&["20 added, 0 deleted"]);
    finish(on_file(&["get", "k", "--at=1h ago"]))
        .exits(2)
        .prints(&["with --db, an earlier state can only be selected by its revision"]);
    fs::write(&file, &fs::read(&file).unwrap()[..9000]).unwrap();
    run(["keys", "top", &db]).exits(3).prints(&["snapshot.db"]);
}
