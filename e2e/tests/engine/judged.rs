//! Restores and compactions whose results bbolt checks. The tests of this program use no others.

use std::{fs, io::Write, ops::ControlFlow, path::Path};

use etcd_storage::{
    assemble::{Error, OnProgress},
    compact::{self, Compacted},
    object::Chain,
    restore::{self, Options, Restored},
    schema::MinorVersion,
};
use testkit::{
    etcd_server::{MemberAddress, cluster},
    judges::assert_bbolt_accepts,
};

use crate::common;

/// The database in a data directory.
pub(crate) const DB: &str = "member/snap/db";

pub(crate) fn restore(
    chain: &Chain,
    options: &Options,
    on_progress: OnProgress<'_>,
) -> Result<Restored, Error> {
    let restored = restore::restore(chain, options, on_progress)?;
    assert_bbolt_accepts(&fs::read(options.data_dir.join(DB)).unwrap());
    Ok(restored)
}

pub(crate) fn compact(
    chain: &Chain,
    options: &compact::Options,
    mut out: impl Write,
) -> Result<Compacted, Error> {
    let mut snapshot = Vec::new();
    let result = compact::compact(chain, options, &mut snapshot, &mut |_| ControlFlow::Continue(()));
    // Tests also look at what a failed compaction has written.
    out.write_all(&snapshot).unwrap();
    result.inspect(|_| assert_bbolt_accepts(&snapshot))
}

pub(crate) fn restore_to(chain: &Chain, data_dir: &Path) -> Result<Restored, Error> {
    restore(chain, &common::options(data_dir), &mut |_| {
        ControlFlow::Continue(())
    })
}

pub(crate) fn restore_for(
    chain: &Chain,
    data_dir: &Path,
    addresses: &[MemberAddress],
    name: &str,
    minor: MinorVersion,
) -> Restored {
    let options = options_for(data_dir, addresses, name, minor);
    restore(chain, &options, &mut |_| ControlFlow::Continue(())).unwrap()
}

pub(crate) fn options_for(
    data_dir: &Path,
    addresses: &[MemberAddress],
    name: &str,
    minor: MinorVersion,
) -> Options {
    Options {
        cluster: cluster(addresses),
        member: name.to_owned(),
        minor: Some(minor),
        ..common::options(data_dir)
    }
}
