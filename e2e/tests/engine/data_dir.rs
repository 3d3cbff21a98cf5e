//! Damaged data directories of real etcd servers, from `bin/etcd-3.x` in the folder `DRUID_DEV_CACHE`, by default
//! `~/.cache/druid-dev`.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::PathBuf,
    time::Duration,
};

use etcd_storage::{
    schema::MinorVersion,
    v2_data::{self, V2Data},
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

fn call_v2(etcd: &Etcd, method: &str) {
    let mut stream = TcpStream::connect(etcd.endpoint().trim_start_matches("http://")).unwrap();
    write!(stream, "{method} /v2/keys/forgotten?value=1 HTTP/1.0\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.0 20"), "{answer}");
}

/// A key stays in the log when it is deleted, and in the Raft snapshots until it is.
#[test]
fn v2_data_is_found_while_etcd_3_6_would_fail_on_it() {
    let dir = tempfile::tempdir().unwrap();
    let (data_dir, address) = (dir.path().join("default.etcd"), MemberAddress::new("t1-0"));
    let options = ["--enable-v2", "--snapshot-count", "50"];
    let addresses = [address.clone()];
    let mut etcd = Etcd::spawn_with(&options, MinorVersion::V3_5, &data_dir, &address, &addresses);
    etcd.wait();
    let find = || v2_data::find(&data_dir).unwrap();
    // etcd stores a snapshot in the background, so the second one shows that the first is complete.
    let pass_snapshots = |etcd: &mut Etcd| {
        for _ in 0..160 {
            etcd.put("/k", b"v", 0);
        }
    };
    etcd.put("/k", b"v", 0);
    assert_eq!(find(), None);
    call_v2(&etcd, "PUT");
    etcd.put("/k", b"v", 0);
    assert!(matches!(find(), Some(V2Data::Logged(_))), "{:?}", find());
    pass_snapshots(&mut etcd);
    assert_eq!(find(), Some(V2Data::Stored("/1/forgotten".to_owned())));
    call_v2(&etcd, "DELETE");
    pass_snapshots(&mut etcd);
    assert_eq!(find(), None);
    etcd.stop();
    assert_eq!(
        Etcd::start(MinorVersion::V3_6, &data_dir, &address).live_keys(),
        1
    );
}
