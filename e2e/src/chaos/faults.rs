//! Faults of containers, pods, volumes, nodes, controllers and the store.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use k8s_openapi::api::core::v1::Pod;
use kube::{ResourceExt as _, api::DeleteParams};
use testkit::{eventually::eventually_within, proxy::LinkMode};
use tokio::time::sleep;

use super::{ETCD, Fault, HEAL_TIMEOUT, Run, observer};
use crate::node::{lose_node_of_follower, member_on, set_link};

impl Run {
    pub(super) async fn inject(&mut self, fault: Fault) -> anyhow::Result<()> {
        match fault {
            Fault::KillEtcd(number) => {
                self.history.records().is_harmed = true;
                self.kill(number, "etcd").await
            }
            Fault::KillSteward(number) => self.kill(number, "etcd-steward").await,
            Fault::Evict(number) => self.evict(number).await,
            Fault::StopController(name, time) => {
                let stop = self.controllers.stop(self.ns.client.clone(), name, time).await;
                self.controller_stops.push(stop);
                Ok(())
            }
            Fault::DeletePod(ordinal) => self.delete_pod(ordinal).await,
            Fault::DeleteVolume(ordinal) => {
                self.history.records().is_harmed = true;
                Box::pin(self.ns.delete_volume(ordinal)).await
            }
            Fault::Partition(node, outage) => cut_off(node, outage, async { Ok(()) }).await,
            Fault::CrashNode(node, outage) => Box::pin(self.crash_node(node, outage)).await,
            Fault::LoseNode => Box::pin(lose_node_of_follower(&self.ns)).await,
            Fault::Store(mode, outage) => {
                let gate = self.gate.as_ref().context("the store isn't behind a gate")?;
                gate.set(mode);
                sleep(outage).await;
                gate.set(LinkMode::Open);
                Ok(())
            }
        }
    }

    async fn delete_pod(&self, ordinal: u8) -> anyhow::Result<()> {
        let pod = format!("{ETCD}-{ordinal}");
        match self.ns.api::<Pod>().delete(&pod, &DeleteParams::default()).await {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    async fn crash_node(&self, node: &str, outage: Duration) -> anyhow::Result<()> {
        let pod = member_on(&self.ns, node).await?;
        let crash = async {
            self.ns.signal(&pod, "etcd", "KILL").await?;
            self.ns.signal(&pod, "etcd-steward", "KILL").await
        };
        cut_off(node, outage, crash).await
    }

    /// Repeats until a container is hit: the chosen one may end by itself meanwhile.
    async fn kill(&self, number: usize, container: &str) -> anyhow::Result<()> {
        eventually_within(HEAL_TIMEOUT, async || {
            let pod = self.ready_pod(number).await?.name_any();
            self.ns.signal(&pod, container, "KILL").await
        })
        .await
    }

    /// Asks once. The disruption budget may refuse.
    async fn evict(&self, number: usize) -> anyhow::Result<()> {
        let pod = eventually_within(HEAL_TIMEOUT, async || self.ready_pod(number).await).await?;
        let uid = pod.uid().unwrap_or_default();
        self.history.records().evicted.insert(uid.clone(), Instant::now());
        if self.ns.evict(&pod.name_any()).await? {
            self.history.records().is_harmed = true;
        } else {
            self.history.records().evicted.remove(&uid);
        }
        Ok(())
    }

    async fn ready_pod(&self, number: usize) -> anyhow::Result<Pod> {
        let pods = self.ns.pods(ETCD).await?.into_iter();
        pods.filter(observer::is_ready)
            .cycle()
            .nth(number)
            .context("no pod is ready")
    }
}

async fn cut_off(
    node: &str,
    outage: Duration,
    meanwhile: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    set_link(node, "down").await?;
    let (result, ()) = tokio::join!(meanwhile, sleep(outage));
    set_link(node, "up").await.and(result)
}
