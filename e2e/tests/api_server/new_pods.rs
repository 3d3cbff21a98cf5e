//! The steward writes the addresses of new pods to the hosts file that it shares with etcd.

use std::{fs, os::unix::fs::MetadataExt as _};

use anyhow::ensure;
use api::{labels::annotation, v1alpha1::EtcdMember};
use e2e::{
    TestNamespace,
    api_server::{ADMIN, ApiServer, install_crds},
};
use jiff::{SignedDuration, Timestamp};
use serde_json::json;
use testkit::{
    kube_api::member_objects,
    machine::{built_binary, execute},
    rig::{Rig, Setup},
};

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn an_address_is_in_the_hosts_file_until_it_expires() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let (of_kubelet, hosts) = (folder.path().join("kubelet"), folder.path().join("hosts"));
    fs::write(
        &of_kubelet,
        "10.0.0.9\tt1-0.t1-peer.lab.svc.cluster.local\tt1-0\n",
    )?;
    let flag = format!("--hosts={}", of_kubelet.display());
    let install = ["install", &folder.path().to_string_lossy(), &flag];
    execute(built_binary("etcd-launcher")?, &install).await?;
    let (prepared, inode) = (fs::read_to_string(&hosts)?, fs::metadata(&hosts)?.ino());
    fs::write(&hosts, format!("{prepared}10.0.0.1\tof-an-earlier-steward\n"))?;

    let api = ApiServer::start(&[]).await?;
    install_crds(&api.client().await?).await?;
    let ns = TestNamespace::create(&api.client().await?, "lab").await?;
    let [mut member, _] = member_objects("t1-0", false);
    ns.apply::<EtcdMember>(&member).await?;
    let (kubeconfig, mut rig) = (
        folder.path().join("kubeconfig"),
        Rig::new(Setup::without_backups(1, "3.6"))?,
    );
    api.write_kubeconfig(ADMIN, api.port, &kubeconfig)?;
    rig.use_kubeconfig(&kubeconfig, &ns.name)?;
    rig.members[0].set_env("DRUID_HOSTS_FILE", hosts.display().to_string());
    rig.start_all()?;
    rig.wait_until_ready().await?;
    let has = async |lines: &str| {
        rig.wait_until("the hosts file follows", async || {
            let text = fs::read_to_string(&hosts)?;
            ensure!(text == format!("{prepared}{lines}"), "{text}");
            Ok(())
        })
        .await
    };
    has("").await?;

    // The configuration doesn't have this member yet.
    let since = Timestamp::now() - SignedDuration::from_secs(75);
    let addresses = json!({"1": {"ip": "10.0.0.2", "since": since.to_string()}});
    member["metadata"]["annotations"][annotation::POD_ADDRESSES] = json!(addresses.to_string());
    ns.apply::<EtcdMember>(&member).await?;
    has("10.0.0.2\tt1-1.t1-peer.lab.svc\tt1-1.t1-peer.lab.svc.cluster.local\n").await?;
    has("").await?;
    ensure!(
        fs::metadata(&hosts)?.ino() == inode,
        "a mount of the file would be out of date"
    );
    Ok(())
}
