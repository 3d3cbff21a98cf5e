//! Restores and compactions, checked with real etcd servers from `bin/etcd-3.x` in the folder
//! `DRUID_DEV_CACHE`, by default `~/.cache/druid-dev`.

use std::{
    collections::HashMap,
    fs::File,
    io::Write,
    ops::ControlFlow,
    path::Path,
    process::Command,
    slice::from_ref,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use etcd_storage::{
    assemble,
    bolt::Db,
    compact,
    full::{FullSummary, Scanner},
    mvcc::MAX_START_REVISION,
    object::Chain,
    restore::Options,
    schema::{DbInfo, MinorVersion},
    validate::{Verdict, full, sanity},
};
use serde_json::json;
use testkit::etcd_server::{Etcd, MemberAddress, binaries, put_request};

use crate::{
    common::{
        self,
        from_etcd::{deltas_after, dumped_lines, full_object},
    },
    judged::{self, options_for, restore, restore_for},
};

fn fixture_on(name: &str, minor: MinorVersion) {
    let case = common::case(name);
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("default.etcd");
    let address = MemberAddress::new("t1-0");
    let addresses = [address.clone()];
    let chain = common::plan(&case.objects(), None).unwrap();
    let restored = restore_for(&chain, &data_dir, &addresses, "t1-0", minor);
    assert_eq!(
        restored.leases.unknown_count,
        if name == "leases" { 2 } else { 0 }
    );
    let mut etcd = Etcd::start(minor, &data_dir, &address);
    let (hash, revision, _) = etcd.hash_kv();
    assert_eq!(hash.to_string(), case.fact("hash-kv"), "{name} on {minor}");
    assert_eq!(
        revision.to_string(),
        case.fact("final-revision"),
        "{name} on {minor}"
    );
    assert_eq!(
        etcd.live_keys().to_string(),
        case.fact("live-keys"),
        "{name} on {minor}"
    );
    let members = etcd.etcdctl(&["member", "list"]);
    assert!(
        members.contains(&format!(
            "{}, started, t1-0, {}",
            restored.member_id,
            address.peer_url()
        )),
        "{members}"
    );
    assert_eq!(etcd.put("after", b"restore", 0), revision + 1);
    assert_eq!(sanity(&data_dir, Duration::from_millis(100)), Verdict::Locked);
    etcd.stop();
    let Verdict::Valid(found) = full(&data_dir, Duration::ZERO) else {
        panic!("{name} on {minor}")
    };
    assert_eq!(
        (found.cluster_id, found.revision),
        (Some(restored.cluster_id), revision + 1)
    );
}

fn fixtures_on(minor: MinorVersion) {
    for name in [
        "gzip-basic",
        "etcd36",
        "leases",
        "large-txn",
        "final",
        "empty",
        "many-deltas",
    ] {
        fixture_on(name, minor);
    }
}

#[test]
fn etcd_3_5_starts_from_restored_backups() {
    fixtures_on(MinorVersion::V3_5);
}

#[test]
fn etcd_3_6_starts_from_restored_backups() {
    fixtures_on(MinorVersion::V3_6);
}

#[test]
fn etcd_3_7_starts_from_restored_backups() {
    fixtures_on(MinorVersion::V3_7);
}

#[test]
fn etcd_members_restored_from_one_backup_form_a_cluster() {
    for minor in MinorVersion::ALL {
        let case = common::case("gzip-basic");
        let dir = tempfile::tempdir().unwrap();
        let addresses: Vec<MemberAddress> = (0..3)
            .map(|ordinal| MemberAddress::new(&format!("t1-{ordinal}")))
            .collect();
        let chain = common::plan(&case.objects(), None).unwrap();
        let mut members: Vec<Etcd> = addresses
            .iter()
            .map(|address| {
                let data_dir = dir.path().join(&address.name);
                restore_for(&chain, &data_dir, &addresses, &address.name, minor);
                Etcd::spawn(minor, &data_dir, address, &addresses)
            })
            .collect();
        for etcd in &mut members {
            etcd.wait();
        }
        let revision = members[0].put("after", b"restore", 0);
        for etcd in &mut members {
            assert_eq!(etcd.value("after"), Some(b"restore".to_vec()));
            assert_eq!(etcd.hash_kv().1, revision, "{minor}");
        }
        let hashes: Vec<u32> = members.iter_mut().map(|etcd| etcd.hash_kv().0).collect();
        assert!(
            hashes.iter().all(|hash| *hash == hashes[0]),
            "{minor}: {hashes:?}"
        );
        members.into_iter().for_each(Etcd::stop);
    }
}

#[test]
fn etcd_members_can_join_a_restored_one() {
    for minor in MinorVersion::ALL {
        joins_a_restored_member(minor);
    }
}

fn joins_a_restored_member(minor: MinorVersion) {
    let case = common::case("gzip-basic");
    let dir = tempfile::tempdir().unwrap();
    let (first, second) = (MemberAddress::new("t1-0"), MemberAddress::new("t1-1"));
    let chain = common::plan(&case.objects(), None).unwrap();
    restore_for(&chain, &dir.path().join("t1-0"), from_ref(&first), "t1-0", minor);
    let mut one = Etcd::start(minor, &dir.path().join("t1-0"), &first);
    one.etcdctl(&[
        "member",
        "add",
        "t1-1",
        "--learner",
        "--peer-urls",
        &second.peer_url(),
    ]);
    let addresses = [first, second.clone()];
    let mut two = Etcd::spawn_joining(minor, &dir.path().join("t1-1"), &second, &addresses);
    two.wait_for_learner();
    let list = one.etcdctl(&["member", "list"]);
    let learner = list
        .lines()
        .find(|line| line.contains(&second.peer_url()))
        .unwrap();
    let id = learner.split(',').next().unwrap();
    // It is promoted when it has the data.
    let promoted = (0..100).any(|_| {
        std::thread::sleep(Duration::from_millis(100));
        one.try_etcdctl(&["member", "promote", id]).0
    });
    assert!(promoted, "the second member wasn't promoted");
    two.wait();
    let revision = one.put("after", b"restore", 0);
    assert_eq!(two.value("after"), Some(b"restore".to_vec()));
    assert_eq!(two.hash_kv(), one.hash_kv());
    assert_eq!(two.hash_kv().1, revision);
    one.stop();
    two.stop();
}

/// With versions, transactions, old and new leases, a compaction, and users.
#[test]
fn etcd_chains_are_restored_exactly() {
    for minor in MinorVersion::ALL {
        restores_exactly(minor);
    }
}

/// The alarm names a member of the source. If it were restored, the new cluster would refuse writes.
fn snapshot_with_alarm(etcd: &mut Etcd, path: &Path) {
    let alarm = |action| json!({"action": action, "memberID": "0", "alarm": "NOSPACE"});
    etcd.post("/v3/maintenance/alarm", &alarm("ACTIVATE"));
    etcd.snapshot(path);
    etcd.post("/v3/maintenance/alarm", &alarm("DEACTIVATE"));
}

/// Returns the revision that was compacted.
fn write_history(etcd: &mut Etcd) -> i64 {
    for n in 0..300 {
        etcd.put(&format!("/k/{}", n % 40), vec![b'v'; n * 40].as_slice(), 0);
    }
    etcd.grant(11, 1000);
    etcd.grant(12, 2000);
    etcd.put("/l/base", b"1", 11);
    etcd.put("/l/moves", b"1", 12);
    let compacted = etcd.delete("/k/1", "/k/2");
    etcd.compact(compacted);
    etcd.etcdctl(&["user", "add", "root:secret"]);
    etcd.etcdctl(&["user", "grant-role", "root", "root"]);
    compacted
}

fn restores_exactly(minor: MinorVersion) {
    let dir = tempfile::tempdir().unwrap();
    let source_dir = dir.path().join("source");
    let address = MemberAddress::new("source");
    let mut etcd = Etcd::start(minor, &source_dir, &address);
    let compacted = write_history(&mut etcd);
    let base = dir.path().join("base.db");
    snapshot_with_alarm(&mut etcd, &base);
    etcd.grant(13, 3000);
    etcd.grant(14, 4000);
    etcd.put("/l/new", b"1", 13);
    etcd.put("/l/moves", b"2", 14);
    etcd.put("/l/revoked", b"2", 14);
    for n in 0..30 {
        let operations: Vec<_> = (0..20)
            .map(|op| json!({"request_put": put_request(&format!("/k/{n}/{op}"), &[b'w'; 3000], 0)}))
            .collect();
        etcd.txn(&operations);
    }
    etcd.delete("/k/1", "/k/2");
    etcd.put("/l/moves", b"3", 13);
    etcd.revoke(14);
    let (expected_hash, revision, _) = etcd.hash_kv();
    etcd.stop();

    let ttls = HashMap::from([(13, 3000), (14, 4000)]);
    let base = full_object(&base);
    let deltas = deltas_after(&source_dir, base.last, &ttls, 7);
    let chain = Chain { base, deltas };
    let data_dir = dir.path().join("restored");
    let restored = restore_for(&chain, &data_dir, from_ref(&address), "source", minor);
    assert_eq!(restored.revision, revision);
    assert!(
        dumped_lines(&data_dir.join("member/snap/db")) == dumped_lines(&source_dir.join("member/snap/db")),
        "{minor}"
    );
    let mut etcd = Etcd::start(minor, &data_dir, &address);
    let (hash, _, compact_revision) = etcd.hash_kv();
    assert_eq!((hash, compact_revision), (expected_hash, compacted), "{minor}");
    // 12 and 14 have no keys: 12 is kept, as it is in the base, and 14 isn't created.
    assert_eq!(etcd.leases(), [(11, 1000), (12, 2000), (13, 3000)], "{minor}");
    etcd.revoke(13);
    assert_eq!(etcd.value("/l/new"), None, "the key is attached to its lease");
    assert_eq!(etcd.value("/l/base"), Some(b"1".to_vec()));
    etcd.put("/after", b"restore", 0);
    etcd.user = Some("root:secret");
    etcd.etcdctl(&["auth", "enable"]);
    assert!(etcd.etcdctl(&["user", "list"]).contains("root"));
    etcd.stop();
}

/// Records and hash equal etcd's, even if a tombstone is exactly at the compact revision. etcdutl accepts the
/// snapshot.
#[test]
fn etcd_compacts_to_the_same_records() {
    for minor in MinorVersion::ALL {
        compacts_like_etcd(minor);
    }
}

fn compacts_like_etcd(minor: MinorVersion) {
    let dir = tempfile::tempdir().unwrap();
    let address = MemberAddress::new("source");
    let mut etcd = Etcd::start(minor, &dir.path().join("source"), &address);
    for n in 0..200 {
        etcd.put(&format!("/k/{}", n % 30), vec![b'v'; n * 20].as_slice(), 0);
    }
    let first = etcd.delete("/k/1", "/k/2");
    for n in 0..60 {
        etcd.put(&format!("/k/{}", n % 13), b"again", 0);
    }
    etcd.delete("/k/3", "/k/4");
    let base = dir.path().join("base.db");
    etcd.snapshot(&base);
    etcd.put("/k/3", b"back", 0);
    let last = etcd.delete("/k/2", "/k/3");
    etcd.stop();
    let base = full_object(&base);
    let deltas = deltas_after(&dir.path().join("source"), base.last, &HashMap::new(), 10);
    let chain = Chain { base, deltas };
    for at in [first, first - 1, first + 20, last - 1, last] {
        let by_etcd = dir.path().join(format!("by-etcd-{at}"));
        restore_for(&chain, &by_etcd, from_ref(&address), "source", minor);
        let mut etcd = Etcd::start(minor, &by_etcd, &address);
        etcd.compact(at);
        let (expected, keys) = (etcd.hash_kv(), etcd.live_keys());
        etcd.stop();

        let snapshot = dir.path().join(format!("offline-{at}.db"));
        let options = compact::Options {
            work_dir: dir.path().to_owned(),
            revision: Some(at),
        };
        let out = File::create(&snapshot).unwrap();
        let made = judged::compact(&chain, &options, out).unwrap();
        assert_eq!((made.revision, made.compact_revision), (last, at));
        let summary = scan(&snapshot);
        assert_eq!(
            (summary.revision, summary.compact_revision, summary.sha256),
            (last, at, made.sha256)
        );
        assert_eq!(summary.keys, Some(keys), "{minor} at {at}");
        assert!(
            dumped_lines(&snapshot) == dumped_lines(&by_etcd.join("member/snap/db")),
            "{minor} at {at}"
        );

        let offline = dir.path().join(format!("offline-{at}"));
        let chain = Chain {
            base: full_object(&snapshot),
            deltas: vec![],
        };
        restore_for(&chain, &offline, from_ref(&address), "source", minor);
        let mut etcd = Etcd::start(minor, &offline, &address);
        assert_eq!(etcd.hash_kv(), expected, "{minor} at {at}");
        etcd.stop();
        restore_with_etcdutl(minor, &snapshot, &dir.path().join(format!("etcdutl-{at}")));
    }
}

fn scan(snapshot: &Path) -> FullSummary {
    let mut scanner = Scanner::new();
    scanner.write_all(&std::fs::read(snapshot).unwrap()).unwrap();
    scanner.finish().unwrap()
}

fn restore_with_etcdutl(minor: MinorVersion, snapshot: &Path, data_dir: &Path) {
    let restored = Command::new(binaries(minor).join("etcdutl"))
        .args(["snapshot", "restore"])
        .arg(snapshot)
        .arg("--data-dir")
        .arg(data_dir)
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&restored.stderr);
    assert!(restored.status.success(), "{minor}: {stderr}");
}

/// As after `etcdutl snapshot restore --bump-revision --mark-compacted`.
#[test]
fn etcd_with_a_raised_revision_cancels_old_watches() {
    for minor in MinorVersion::ALL {
        let case = common::case("gzip-basic");
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().join("default.etcd");
        let address = MemberAddress::new("t1-0");
        let options = Options {
            bump_revision: Some(1_000_000),
            ..options_for(&data_dir, from_ref(&address), "t1-0", minor)
        };
        let chain = common::plan(&case.objects(), None).unwrap();
        let restored = restore(&chain, &options, &mut |_| ControlFlow::Continue(())).unwrap();
        assert_eq!((restored.revision, restored.data_revision), (1_000_057, 57));
        let mut etcd = Etcd::start(minor, &data_dir, &address);
        assert_eq!(etcd.hash_kv().1, 1_000_057, "{minor}");
        let (success, output) = etcd.try_etcdctl(&["get", "--rev", "100", "a"]);
        assert!(!success && output.contains("compacted"), "{minor}: {output}");
        assert_eq!(etcd.put("after", b"", 0), 1_000_058);
        etcd.stop();
    }
}

/// etcd panics after 2^63 - 1, so the revision is never raised that far, not even in several steps.
#[test]
fn etcd_accepts_writes_at_the_highest_start_revision() {
    let case = common::case("gzip-basic");
    let chain = common::plan(&case.objects(), None).unwrap();
    for minor in MinorVersion::ALL {
        let dir = tempfile::tempdir().unwrap();
        let address = MemberAddress::new("t1-0");
        let raised = |chain: &Chain, name: &str, amount| {
            let options = Options {
                bump_revision: Some(amount),
                ..options_for(&dir.path().join(name), from_ref(&address), "t1-0", minor)
            };
            restore(chain, &options, &mut |_| ControlFlow::Continue(()))
        };
        for amount in [
            i64::MAX,
            i64::MAX - 57,
            MAX_START_REVISION,
            MAX_START_REVISION - 56,
        ] {
            let error = raised(&chain, "refused", amount).unwrap_err();
            assert!(
                matches!(error, assemble::Error::RevisionTooHigh { revision: 57, .. }),
                "{error}"
            );
            assert!(!dir.path().join("refused").exists());
        }
        assert_eq!(
            raised(&chain, "highest", MAX_START_REVISION - 57)
                .unwrap()
                .revision,
            MAX_START_REVISION
        );
        let mut etcd = Etcd::start(minor, &dir.path().join("highest"), &address);
        assert_eq!(etcd.put("after", b"", 0), MAX_START_REVISION + 1, "{minor}");
        let snapshot = dir.path().join("snapshot.db");
        etcd.snapshot(&snapshot);
        etcd.stop();
        let chain = Chain {
            base: full_object(&snapshot),
            deltas: Vec::new(),
        };
        let error = raised(&chain, "refused", 1).unwrap_err().to_string();
        assert!(error.contains("can't be raised by 1"), "{minor}: {error}");
    }
}

/// The scanner finds the last revision that is in the stream, though others write meanwhile.
#[test]
fn etcd_snapshots_under_load_have_the_revision_that_is_found() {
    for minor in MinorVersion::ALL {
        let dir = tempfile::tempdir().unwrap();
        let address = MemberAddress::new("source");
        let mut etcd = Etcd::start(minor, &dir.path().join("source"), &address);
        // Large values make page runs, deletes and compactions make free pages with old content.
        for n in 0..400_usize {
            etcd.put(&format!("/k/{n}"), vec![b'v'; n * n].as_slice(), 0);
        }
        let revision = etcd.delete("/k/1", "/k/3");
        etcd.compact(revision);
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let writer = &mut etcd;
            let done = &done;
            let path = dir.path().join("snapshot.db");
            let endpoint = writer.endpoint();
            scope.spawn(move || {
                let mut n = 0_usize;
                while !done.load(Ordering::Relaxed) {
                    n += 1;
                    writer.put(&format!("/w/{}", n % 50), vec![b'w'; n % 9000].as_slice(), 0);
                }
            });
            let mut ahead = 0;
            for _ in 0..5 {
                let save = Command::new(binaries(minor).join("etcdctl"))
                    .args(["--endpoints", &endpoint, "snapshot", "save"])
                    .arg(&path)
                    .output()
                    .unwrap();
                assert!(save.status.success());
                let bytes = std::fs::read(&path).unwrap();
                let mut scanner = Scanner::new();
                bytes.chunks(100_000).for_each(|chunk| scanner.update(chunk));
                let summary = scanner.finish().unwrap();
                let inside = DbInfo::read(&Db::open(&path).unwrap()).unwrap();
                assert_eq!(summary.revision, inside.last_record.main, "{minor}");
                assert!(summary.revision > revision);
                ahead += i32::from(summary.revision > revision + 10);
            }
            done.store(true, Ordering::Relaxed);
            assert!(ahead > 0, "nothing was written meanwhile");
        });
    }
}
