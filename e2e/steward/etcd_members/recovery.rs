//! The stewards' part in a recovery. The test writes the annotations, as the etcd-controller does.

use api::labels::annotation;
use e2e::machine::{free_port, write_kubeconfig};

use super::*;
use crate::kube_api::KubeApi;

const MEMBERS: [&str; 2] = ["t1-0", "t1-1"];

/// The annotation that has `t1-0` recover from its own data, with `t1-1`.
fn recovery(cluster: u64, phase: &str) -> String {
    json!({
        "task": "t", "uid": "u", "phase": phase, "members": MEMBERS, "restoringMember": "t1-0",
        "source": "Survivor", "sourceClusterID": format!("{cluster:x}"), "minRevision": 16, "highestRevision": 16,
    })
    .to_string()
}

/// Without a phase, the recovery is over.
async fn set_phase(ns: &TestNamespace, cluster: u64, phase: Option<&str>) -> anyhow::Result<()> {
    let recovery = phase.map(|phase| recovery(cluster, phase));
    let patch = Patch::Merge(json!({"metadata": {"annotations": {annotation::RECOVERY: recovery}}}));
    for member in MEMBERS {
        ns.api::<EtcdMember>()
            .patch(member, &PatchParams::default(), &patch)
            .await?;
    }
    Ok(())
}

/// Without the Kubernetes API, it would start on its data, and have a quorum with a member that comes back.
async fn stays_stopped_without_kubernetes(rig: &mut Rig) -> anyhow::Result<()> {
    let unreachable = tempfile::NamedTempFile::new()?;
    write_kubeconfig(&format!("http://127.0.0.1:{}", free_port()?), unreachable.path())?;
    rig.members[0].kill();
    rig.members[0].set_env("KUBECONFIG", unreachable.path().display().to_string());
    rig.members[0].start()?;
    rig.wait_until("it has decided", async || {
        ensure!(rig.members[0].steward_log().contains("RecoveryUnknown"));
        Ok(())
    })
    .await?;
    ensure!(rig.members[0].etcd_pid().is_none(), "etcd runs");
    rig.members[0].kill();
    rig.members[0].set_env("KUBECONFIG", std::env::var("KUBECONFIG")?);
    rig.members[0].start()
}

/// `t1-1` loses its volume, and `t1-2` is frozen. It comes back when all is over, with its etcd still running.
#[tokio::test]
#[ignore = "needs the API server of the dev cluster: just test-cluster"]
async fn cluster_a_late_survivor_joins_the_recovered_cluster() -> anyhow::Result<()> {
    namespace::run("late-survivor", |ns| async move {
        let mut rig = start_with_etcd_members(&ns).await?;
        let lost = rig.members[0].cluster_id().await?;
        let frozen = (rig.members[2].pause_etcd(), rig.members[2].pause_steward());
        rig.members[1].kill();
        rig.members[1].wipe_volume()?;
        rig.members[1].start()?;
        set_phase(&ns, lost, Some("Stopping")).await?;
        for ordinal in 0..2 {
            wait_until_shown(&rig, &ns, ordinal, "Recovering").await?;
        }
        stays_stopped_without_kubernetes(&mut rig).await?;
        set_phase(&ns, lost, Some("Restoring")).await?;
        let new = rig
            .wait_until("t1-0 serves", async || rig.members[0].cluster_id().await)
            .await?;
        set_phase(&ns, lost, None).await?;
        rig.wait_until("t1-1 serves", async || rig.members[1].cluster_id().await)
            .await?;
        drop(frozen);
        rig.wait_until_ready().await?;
        let late = &rig.members[2];
        ensure!(
            new != lost && late.cluster_id().await? == new,
            "it isn't in the new cluster"
        );
        ensure!(
            late.count_keys("/").await? == 15 && late.set_aside()?.len() == 1,
            "data is missing"
        );
        Ok(())
    })
    .await
}

/// The other members are released at that moment, and may have read the records without the new cluster.
#[tokio::test]
async fn an_abort_that_overtakes_the_restore_keeps_the_old_data() -> anyhow::Result<()> {
    let api = KubeApi::start_with(|member| {
        if member["status"]["lastRestoration"]["clusterID"].is_string() {
            member["metadata"]["annotations"] = json!({});
        }
    })
    .await?;
    let mut rig = Rig::new(Setup::without_backups(1, "3.6"))?;
    api.connect(&mut rig)?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.put("/kept/", 15).await?;
    let old = rig.members[0].cluster_id().await?;
    rig.members[0].stop_launcher()?;
    rig.kill_all();
    api.annotate("t1-0", &json!({annotation::RECOVERY: recovery(old, "Restoring")}))?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    let status = api
        .member("t1-0")
        .and_then(|member| member.status)
        .context("a status")?;
    ensure!(status.last_restoration.is_some(), "nothing was restored");
    ensure!(
        rig.members[0].cluster_id().await? == old,
        "the new cluster has started"
    );
    Ok(())
}
