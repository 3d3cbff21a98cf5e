//! Negative controls: bbolt's check and etcd's verification fail on damaged files.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
    panic::{AssertUnwindSafe, catch_unwind},
    slice::from_ref,
};

use etcd_storage::{bolt::BulkWriter, schema::MinorVersion};
use memchr::memmem;
use tempfile::NamedTempFile;
use testkit::{
    etcd_server::{Etcd, MemberAddress},
    judges::{assert_bbolt_accepts, bbolt_check},
};

use crate::{
    common::{case, plan},
    judged::restore_for,
};

#[test]
fn bbolt_refuses_keys_that_are_out_of_order() {
    let mut writer = BulkWriter::new(Vec::new(), 512);
    writer.bucket(b"key", 0, 100).unwrap();
    for number in 0..100 {
        writer
            .put(format!("key-{number:02}").as_bytes(), &[&[0; 50]])
            .unwrap();
    }
    let (pages, layout) = writer.finish().unwrap();
    let mut database = [layout.head(), pages].concat();
    assert_bbolt_accepts(&database);

    let key = memmem::find(&database, b"key-01").unwrap();
    database[key] = b'z';
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, database).unwrap();
    for minor in MinorVersion::ALL {
        let error = bbolt_check(minor, file.path()).unwrap_err().to_string();
        assert!(error.contains("than previous element"), "{error}");
    }
}

/// A running etcd doesn't read its log, so only the verification can find this damage.
#[test]
fn etcd_fails_the_verification_of_a_damaged_log() {
    let chain = plan(&case("gzip-basic").objects(), None).unwrap();
    for minor in MinorVersion::ALL {
        let dir = tempfile::tempdir().unwrap();
        let (data_dir, address) = (dir.path().join("data"), MemberAddress::new("t1-0"));
        restore_for(&chain, &data_dir, from_ref(&address), "t1-0", minor);
        let log = data_dir.join("member/wal/0000000000000000-0000000000000000.wal");
        let name = memmem::find(&fs::read(&log).unwrap(), b"t1-0").unwrap();
        let etcd = Etcd::start(minor, &data_dir, &address);

        let log = File::options().write(true).open(log).unwrap();
        log.write_all_at(b"x", name as u64).unwrap();
        let panic = catch_unwind(AssertUnwindSafe(|| etcd.stop())).unwrap_err();
        let message = panic.downcast::<String>().unwrap();
        assert!(message.contains("Verification failed"), "{minor}: {message}");
    }
}
