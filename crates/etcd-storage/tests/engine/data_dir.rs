//! Damaged data directories of real etcd servers, from `bin/etcd-3.x` in the folder `DRUID_DEV_CACHE`, by default
//! `~/.cache/druid-dev`.

use std::{fs, path::PathBuf, time::Duration};

use etcd_storage::{
    schema::MinorVersion,
    validate::{Verdict, full},
};
use testkit::etcd_server::{Etcd, MemberAddress};

fn newest_snap_file(data_dir: &std::path::Path) -> PathBuf {
    let files = fs::read_dir(data_dir.join("member/snap")).unwrap();
    let paths = files.map(|file| file.unwrap().path());
    let snaps = paths.filter(|path| path.extension().is_some_and(|extension| extension == "snap"));
    snaps.max().unwrap()
}

/// etcd takes the `.snap` file before the damaged one, and replays the log from there.
#[test]
fn etcd_starts_although_its_newest_snap_file_is_damaged() {
    for minor in MinorVersion::ALL {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().join("default.etcd");
        let address = MemberAddress::new("t1-0");
        let addresses = [address.clone()];
        let mut etcd = Etcd::spawn_with(
            &["--snapshot-count", "100"],
            minor,
            &data_dir,
            &address,
            &addresses,
        );
        etcd.wait();
        let mut revision = 0;
        for n in 0..350 {
            revision = etcd.put(&format!("/k/{n}"), b"v", 0);
        }
        etcd.stop();
        let newest = newest_snap_file(&data_dir);
        let mut bytes = fs::read(&newest).unwrap();
        bytes[40] ^= 1;
        fs::write(&newest, bytes).unwrap();

        let verdict = full(&data_dir, Duration::ZERO);
        let Verdict::Valid(found) = &verdict else {
            panic!("{minor}: {verdict:?}")
        };
        assert_eq!(found.revision, revision);
        let mut etcd = Etcd::start(minor, &data_dir, &address);
        assert_eq!(etcd.live_keys(), 350, "{minor}");
    }
}
