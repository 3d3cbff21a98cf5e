//! Real etcds start from restored data directories.

use etcd_storage::schema::MinorVersion;
use testkit::etcd_server::{Etcd, MemberAddress};

use crate::{
    common::cases::{self, Case},
    contents::{keys, keys_of, restore_for},
};

/// The minor version of the etcd that was backed up.
fn source_of(case: &Case) -> MinorVersion {
    if case.name() == "etcd36" {
        MinorVersion::V3_6
    } else {
        MinorVersion::V3_5
    }
}

fn assert_serves(case: &Case, minor: MinorVersion) {
    let name = format!("{} on {minor}", case.name());
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("default.etcd");
    let address = MemberAddress::new("t1-0");
    restore_for(minor, &address, &case.store(), &data_dir, &["--fallback"]).ok();
    let mut etcd = Etcd::start(minor, &data_dir, &address);
    assert!(
        keys(&mut etcd) == keys_of(&case.expected()),
        "{name}: keys differ"
    );
    let (hash, revision, _) = etcd.hash_kv();
    assert_eq!(revision.to_string(), case.fact("final-revision"), "{name}");
    if minor == source_of(case) {
        assert_eq!(hash.to_string(), case.fact("hash-kv"), "{name}");
    }
    assert_eq!(etcd.put("after", b"restore", 0), revision + 1, "{name}");
}

fn assert_all_serve(minor: MinorVersion) {
    let restorable = cases::all()
        .into_iter()
        .filter(|case| case.name() != "deltas-only");
    let served = restorable.map(|case| assert_serves(&case, minor)).count();
    assert_eq!(served, 15);
}

#[test]
fn etcd_3_5_serves_restored_data() {
    assert_all_serve(MinorVersion::V3_5);
}

#[test]
fn etcd_3_6_serves_restored_data() {
    assert_all_serve(MinorVersion::V3_6);
}

#[test]
fn etcd_3_7_serves_restored_data() {
    assert_all_serve(MinorVersion::V3_7);
}
