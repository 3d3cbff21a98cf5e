//! Mistakes end `snapshot` at its start, with their cause.

use std::{fs, net::TcpListener};

use anyhow::{Result, ensure};
use etcd_storage::schema::MinorVersion;
use testkit::{machine::free_port, standalone::StockCluster};

#[test]
fn a_wrong_address_certificate_port_or_store_is_refused() -> Result<()> {
    let (cluster, other) = (
        StockCluster::start(MinorVersion::V3_6, 1)?,
        StockCluster::start(MinorVersion::V3_6, 1)?,
    );
    let nobody = format!("127.0.0.1:{}", free_port()?);
    let both = format!("{},{}", cluster.endpoints(), other.endpoints());
    let taken = TcpListener::bind("127.0.0.1:0")?;
    let taken = taken.local_addr()?.to_string();
    for (flags, causes) in [
        (&["--endpoints", &nobody][..], [&nobody, "Connection refused"]),
        (
            &["--endpoints", &both],
            [&other.endpoints(), "different clusters"],
        ),
        (
            &["--endpoints", &nobody, "--cacert=no.crt"],
            ["no.crt", "No such file"],
        ),
        (&["--listen-health", &taken], [&taken, "--listen-health"]),
    ] {
        let refusal = cluster.refusal(&[&["snapshot"], flags].concat())?;
        ensure!(
            causes.iter().all(|cause| refusal.contains(cause)),
            "{flags:?}: {refusal}"
        );
    }
    assert_eq!(fs::read_dir(cluster.path("store"))?.count(), 0);
    fs::remove_dir(cluster.path("store"))?;
    let refusal = cluster.refusal(&["snapshot"])?;
    ensure!(
        refusal.contains(&*cluster.path("store").to_string_lossy()),
        "{refusal}"
    );
    Ok(())
}
