//! The API server of stewards on loopback lags. The tests write the objects and orders, as the etcd-controller does.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use api::{labels::annotation, v1alpha1::EtcdMember};
use e2e::{
    TestNamespace,
    interruptions::{ApiProxy, Lag, Stall},
    namespace::run,
};
use k8s_openapi::api::coordination::v1::Lease;
use kube::api::{Patch, PatchParams};
use nix::unistd::Pid;
use serde_json::{Value, json};
use testkit::{
    eventually::eventually,
    kube_api::member_objects,
    member::Member,
    recovery::recovery,
    rig::{Rig, Setup},
    writer::Writer,
};
use tokio::time::sleep;

/// Within this time, a steward gets a late event or answer, and acts on it.
const REACTION_TIME: Duration = Duration::from_secs(10);
const WRITE_PAUSE: Duration = Duration::from_millis(100);

/// Three members without backups, so that no restore can hide a loss.
struct Cluster {
    rig: Rig,
    id: u64,
    ns: TestNamespace,
    lag: Lag,
    _proxies: Vec<ApiProxy>,
}

impl Cluster {
    async fn start(ns: TestNamespace) -> Result<Self> {
        let lag = Lag::new(&ns.name)?;
        let mut rig = Rig::new(Setup::without_backups(3, "3.6"))?;
        rig.use_kubernetes(&ns.name)?;
        let mut proxies = Vec::new();
        for member in &mut rig.members {
            let [record, lease] = member_objects(&member.name, false);
            ns.apply::<EtcdMember>(&record).await?;
            ns.apply::<Lease>(&lease).await?;
            let proxy = ApiProxy::lagging(&ns.client, &member.name, &lag).await?;
            member.set_env("KUBECONFIG", proxy.kubeconfig().display().to_string());
            proxies.push(proxy);
        }
        rig.start_all()?;
        rig.wait_until_ready().await?;
        for member in &rig.members {
            let has_cluster = |record: &EtcdMember| {
                record
                    .status
                    .as_ref()
                    .is_some_and(|status| status.cluster_id.is_some())
            };
            ns.wait_until(&member.name, "record its cluster", has_cluster)
                .await?;
        }
        Ok(Self {
            id: rig.members[0].cluster_id().await?,
            rig,
            ns,
            lag,
            _proxies: proxies,
        })
    }

    async fn annotate(&self, key: &str, value: Option<&str>) -> Result<()> {
        let patch = Patch::Merge(json!({"metadata": {"annotations": {key: value}}}));
        let records = self.ns.api::<EtcdMember>();
        for member in &self.rig.members {
            records
                .patch(&member.name, &PatchParams::default(), &patch)
                .await?;
        }
        Ok(())
    }

    /// The only order that stops an etcd which serves.
    async fn order_rewind(&self) -> Result<()> {
        let mut order: Value = serde_json::from_str(&recovery(self.id, "Stopping"))?;
        order["source"] = json!("Backup");
        order["rewindTo"] = json!({"revision": 1});
        self.annotate(annotation::RECOVERY, Some(&order.to_string()))
            .await
    }

    async fn withdraw_order(&self) -> Result<()> {
        self.annotate(annotation::RECOVERY, None).await
    }

    /// A restarted steward may begin to watch after the last change of its record, so this makes more changes.
    async fn expire_watches(&self, stall: Stall) -> Result<()> {
        eventually(async || {
            let now = jiff::Timestamp::now().to_string();
            self.annotate("example.com/changed", Some(&now)).await?;
            stall.check_has_events()
        })
        .await?;
        stall.drop_events().await
    }

    async fn wait_for_reason(&self, member: &Member, wanted: &str) -> Result<()> {
        let has_reason = async || {
            let (reason, message) = member.condition("Ready").await?;
            ensure!(reason == wanted, "{reason}: {message}");
            Ok(())
        };
        let what = format!("{} reports {wanted}", member.name);
        self.rig.wait_until(&what, has_reason).await
    }

    fn etcd_pids(&self) -> Result<Vec<Pid>> {
        let pids: Option<_> = self.rig.members.iter().map(Member::etcd_pid).collect();
        pids.context("an etcd doesn't run")
    }

    /// `pids` are those of the first members.
    async fn check_etcds_keep_running(&self, pids: &[Pid]) -> Result<()> {
        sleep(REACTION_TIME).await;
        for (member, &pid) in self.rig.members.iter().zip(pids) {
            ensure!(
                member.etcd_pid() == Some(pid),
                "the etcd of {} was stopped:\n{}",
                member.name,
                member.steward_log()
            );
        }
        Ok(())
    }

    async fn finish(self) -> Result<()> {
        self.rig.wait_until_ready().await?;
        for member in &self.rig.members {
            ensure!(member.cluster_id().await? == self.id, "it is another cluster");
            ensure!(
                member.set_aside()?.is_empty(),
                "{} has set its data aside",
                member.name
            );
        }
        self.lag.check_faults()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the API server of the dev cluster"]
async fn restarts_and_a_lost_volume_harm_no_other_member() -> Result<()> {
    run("lag-restarts", |ns| async move {
        let mut cluster = Cluster::start(ns).await?;
        let writer = Writer::start(&cluster.rig, WRITE_PAUSE).await?;
        let pids = cluster.etcd_pids()?;
        let stall = cluster.lag.stall("etcdmembers");
        cluster.rig.restart_stewards()?;
        cluster.check_etcds_keep_running(&pids).await?;

        let rig = &mut cluster.rig;
        let id = rig.members[2].id().await?;
        rig.members[2].kill();
        rig.start_all()?;
        rig.wait_until_ready().await?;
        ensure!(rig.members[2].id().await? == id, "t1-2 has given up intact data");

        rig.put("/kept/", 5).await?;
        rig.members[2].kill();
        rig.members[2].wipe_volume()?;
        rig.start_all()?;
        rig.wait_until_rejoined(2, id, 5).await?;
        rig.wait_until_all_vote().await?;

        cluster.expire_watches(stall).await?;
        cluster.check_etcds_keep_running(&pids[..2]).await?;
        writer.stop_and_check().await?;
        cluster.finish().await
    })
    .await
}

/// Only the EtcdMembers still say that there was a cluster.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the API server of the dev cluster"]
async fn nobody_starts_empty_after_the_loss_of_all_volumes() -> Result<()> {
    run("lag-loss", |ns| async move {
        let mut cluster = Cluster::start(ns).await?;
        cluster.rig.kill_all();
        cluster.rig.members.iter().try_for_each(Member::wipe_volume)?;
        // The second start finds what the first one has left of the records.
        for _ in 0..2 {
            let stall = cluster.lag.stall("etcdmembers");
            cluster.rig.restart_stewards()?;
            for member in &cluster.rig.members {
                cluster.wait_for_reason(member, "DataLost").await?;
            }
            cluster.expire_watches(stall).await?;
            sleep(REACTION_TIME).await;
            for member in &cluster.rig.members {
                ensure!(!member.data_dir().exists(), "{} has started empty", member.name);
            }
        }
        cluster.lag.check_faults()
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the API server of the dev cluster"]
async fn a_withdrawn_rewind_stops_no_etcd_that_serves() -> Result<()> {
    run("lag-rewind", |ns| async move {
        let cluster = Cluster::start(ns).await?;
        let writer = Writer::start(&cluster.rig, WRITE_PAUSE).await?;

        // The order arrives after it was withdrawn.
        let pids = cluster.etcd_pids()?;
        let stall = cluster.lag.stall("etcdmembers");
        cluster.order_rewind().await?;
        cluster.withdraw_order().await?;
        stall.deliver_events().await?;
        cluster.check_etcds_keep_running(&pids).await?;
        writer.check_availability().await?;

        // The order is obeyed, and its withdrawal never arrives.
        cluster.order_rewind().await?;
        for member in &cluster.rig.members {
            cluster.wait_for_reason(member, "Recovering").await?;
        }
        let stall = cluster.lag.stall("etcdmembers");
        cluster.withdraw_order().await?;
        for member in &cluster.rig.members {
            cluster.wait_for_reason(member, "Serving").await?;
        }
        cluster.check_etcds_keep_running(&cluster.etcd_pids()?).await?;
        stall.drop_events().await?;

        writer.stop().await?;
        writer.check_durability().await?;
        cluster.finish().await
    })
    .await
}

/// The watch still shows the order when the member loses its quorum for a while.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the API server of the dev cluster"]
async fn a_withdrawn_recovery_stops_no_etcd_that_waits_for_its_peers() -> Result<()> {
    run("lag-recovery", |ns| async move {
        let cluster = Cluster::start(ns).await?;
        let (members, pids) = (&cluster.rig.members, cluster.etcd_pids()?);
        for member in members {
            cluster.wait_for_reason(member, "Serving").await?;
        }
        let order = recovery(cluster.id, "Stopping");
        cluster.annotate(annotation::RECOVERY, Some(&order)).await?;
        cluster.check_etcds_keep_running(&pids).await?;
        let stall = cluster.lag.stall("etcdmembers");
        cluster.withdraw_order().await?;

        let paused = [members[1].pause_etcd(), members[2].pause_etcd()];
        eventually(async || {
            let (reason, _) = members[0].condition("Ready").await?;
            ensure!(reason != "Serving", "t1-0 serves without its peers");
            Ok(())
        })
        .await?;
        cluster.check_etcds_keep_running(&pids[..1]).await?;
        drop(paused);
        stall.drop_events().await?;
        cluster.finish().await
    })
    .await
}
