//! Random damage of stored objects is reported, or makes no difference.

use std::fs;

use testkit::rng::{Rng, damage};

use crate::common::{
    cases,
    generated::{copy_of, files},
    program::{dump, restore},
};

/// Per compression: 500 in all.
const TRIES: u64 = 125;

fn damage_chain(name: &str, seed: u64) {
    let case = cases::case(name);
    let dir = tempfile::tempdir().unwrap();
    let (store, data_dir) = (dir.path().join("store"), dir.path().join("default.etcd"));
    copy_of(&case.store(), &store);
    let (objects, expected) = (files(&store), case.expected());
    let mut rng = Rng(seed);
    let mut rejected = 0;
    for attempt in 0..TRIES {
        let object = &objects[rng.below(objects.len())];
        let intact = fs::read(object).unwrap();
        let mut bytes = intact.clone();
        let how = damage(&mut bytes, &mut rng);
        fs::write(object, bytes).unwrap();
        let what = format!("{name}, seed {seed}, try {attempt}: {}: {how}", object.display());
        let ran = restore(&store, &data_dir, &[]);
        if ran.code == 0 {
            assert!(dump(&data_dir) == expected, "{what}");
            fs::remove_dir_all(&data_dir).unwrap();
        } else {
            let name = object.file_name().unwrap().to_str().unwrap();
            assert!(ran.code == 3 && ran.err.contains(name), "{what}: {ran:?}");
            assert!(!data_dir.exists(), "{what}");
            rejected += 1;
        }
        fs::write(object, intact).unwrap();
    }
    assert!(rejected > TRIES / 2, "{name}: damage was hardly ever found");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "files are left");
}

#[test]
fn damaged_gzip_objects_are_never_restored() {
    damage_chain("gzip-basic", 0x9e37_79b9_7f4a_7c15);
}

#[test]
fn damaged_zlib_objects_are_never_restored() {
    damage_chain("zlib", 0xbf58_476d_1ce4_e5b9);
}

#[test]
fn damaged_lzw_objects_are_never_restored() {
    damage_chain("lzw", 0x94d0_49bb_1331_11eb);
}

#[test]
fn damaged_uncompressed_objects_are_never_restored() {
    damage_chain("none", 0xd6e8_feb8_6659_fd93);
}
