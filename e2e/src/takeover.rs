//! Moves the Etcd `t1` between etcd-druid and Druid with the commands of docs/usage/migration.md, and checks each move.

pub mod stand_in;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use api::{
    takeover::{TAKEN_OVER, is_pod_of_etcd_druid},
    v1alpha1::Etcd,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use etcd_client::{Certificate, Client, Identity, TlsOptions};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use serde_json::{Value, json};
use snapstore::{Compression, SnapshotKind};
use testkit::{machine::execute, writer::Writer};
use tokio::time::{sleep, timeout};

use crate::{
    TestNamespace,
    client::{client_address, connect_when_served},
    namespace::{WAIT_TIMEOUT, etcd, has, has_no_errors},
    store::Store,
    tls::{tls, value},
    writer::Endpoint,
};

const GUIDE: &str = include_str!("../../docs/usage/migration.md");

/// A cluster with backups that etcd-druid, or a stand-in, creates from the manifest.
#[derive(Clone)]
pub struct MovingEtcd {
    pub ns: TestNamespace,
    pub manifest: Value,
    tls: Option<TlsOptions>,
}

impl MovingEtcd {
    /// Creates the Secrets, and not yet the Etcd.
    pub async fn new(ns: TestNamespace, replicas: u32, has_tls: bool) -> Result<Self> {
        let mut manifest = etcd("t1", replicas, &ns.backup(Store::S3).await?);
        manifest["spec"]["backup"]["fullSnapshotSchedule"] = json!("0 0 * * *");
        // The tests act in etcd-druid's place, under another user.
        manifest["metadata"]["annotations"] =
            json!({"druid.gardener.cloud/disable-etcd-component-protection": ""});
        if !has_tls {
            return Ok(Self {
                ns,
                manifest,
                tls: None,
            });
        }
        ns.certificates("all", "t1").await?;
        manifest["spec"]["etcd"] = json!({"clientUrlTls": tls("all"), "peerUrlTls": tls("all")});
        manifest["spec"]["backup"]["tls"] = tls("all");
        let (ca, own) = (
            ns.api::<Secret>().get("all-ca").await?,
            ns.api::<Secret>().get("all-server").await?,
        );
        let pem = |secret: &Secret, key: &str| {
            value(secret, key)
                .map(|pem| pem.0.clone())
                .context("a certificate")
        };
        let options = TlsOptions::new()
            .ca_certificate(Certificate::from_pem(pem(&ca, "ca.crt")?))
            .identity(Identity::from_pem(pem(&own, "tls.crt")?, pem(&own, "tls.key")?))
            .domain_name("t1-local");
        Ok(Self {
            ns,
            manifest,
            tls: Some(options),
        })
    }

    /// Runs the first block of commands below a heading of the guide.
    pub async fn follow(&self, heading: &str) -> Result<String> {
        let (_, section) = GUIDE
            .split_once(&format!("# {heading}\n"))
            .context("no such heading")?;
        let block = section
            .split("```sh\n")
            .nth(1)
            .and_then(|rest| rest.split("```").next());
        let script = format!("ns={} etcd=t1\n{}", self.ns.name, block.context("no commands")?);
        timeout(WAIT_TIMEOUT, execute("bash", &["-euc", &script]))
            .await
            .with_context(|| heading.to_owned())?
    }

    /// Waits until the condition `TakenOver` has this reason.
    pub async fn wait_for(&self, reason: &str) -> Result<()> {
        let has_reason = |etcd: &Etcd| {
            etcd.condition(TAKEN_OVER)
                .is_some_and(|found| found.reason == reason)
        };
        self.ns
            .wait_until("t1", &format!("report {reason}"), has_reason)
            .await
            .map(drop)
    }

    /// Takes the cluster over under a writer. The snapshot before and the backups after must restore.
    pub async fn take_over(&self) -> Result<()> {
        let earlier = self.full_snapshots().await?;
        self.client().await?.put("/before", "1", None).await?;
        self.move_under_writer("Take a cluster over", false).await?;
        let mut taken = self.full_snapshots().await?;
        taken.retain(|name| !earlier.contains(name));
        let first = taken.first().context("no snapshot was taken")?;
        let keys = self.ns.restored_keys(Store::S3, Some(first)).await?;
        ensure!(has_key(keys.values(), "/before"), "{first} has {keys:?}");
        self.ns
            .wait_until("t1", "be healthy", |etcd: &Etcd| {
                has_no_errors(etcd)
                    && ["AllMembersReady", "AllMembersUpdated", "BackupReady"]
                        .iter()
                        .all(|type_| has(etcd, type_))
            })
            .await?;
        self.check_backups("/after").await
    }

    pub async fn hand_back(&self) -> Result<()> {
        self.move_under_writer("Hand a cluster back", true).await?;
        ensure!(self.ns.members("t1").await?.is_empty(), "EtcdMembers are left");
        let stored = self.ns.list_store(Store::S3).await?.snapshots;
        let names: Vec<_> = stored.into_iter().map(|stored| stored.name).collect();
        let fulls = names.iter().filter(|name| name.kind == SnapshotKind::Full);
        let full = fulls
            .max_by_key(|name| name.created_on)
            .context("no full snapshot")?;
        let mut chain = names
            .iter()
            .filter(|name| *name == full || name.last_revision > full.last_revision);
        ensure!(
            chain.all(|name| name.compression == Compression::Gzip),
            "etcd-backup-restore can't read the newest chain of {names:?}"
        );
        Ok(())
    }

    /// Writes a key, and waits until a restore has it.
    pub async fn check_backups(&self, key: &str) -> Result<()> {
        self.client().await?.put(key, "1", None).await?;
        let restored = async {
            // A cluster that was just restored from another store may not have stored its first snapshot yet.
            while self.ns.list_store(Store::S3).await?.snapshots.is_empty() {
                sleep(Duration::from_secs(1)).await;
            }
            while !has_key(self.ns.restored_keys(Store::S3, None).await?.values(), key) {
                sleep(Duration::from_secs(3)).await;
            }
            Ok(())
        };
        timeout(WAIT_TIMEOUT, restored)
            .await
            .with_context(|| format!("no backup has {key}"))?
    }

    async fn move_under_writer(&self, heading: &str, goes_back: bool) -> Result<()> {
        let before = self.membership().await?;
        let writer = self.writer().await?;
        self.follow(heading).await?;
        let pods = self.ns.pods("t1").await?;
        if pods.len() > 1 {
            writer.stop_and_check().await?;
        } else {
            // An only member is down meanwhile.
            writer.stop().await?;
            writer.check_durability().await?;
        }
        ensure!(
            pods.iter().all(|pod| is_pod_of_etcd_druid(pod) == goes_back),
            "{pods:?}"
        );
        let after = self.membership().await?;
        ensure!(
            before.ids == after.ids,
            "the cluster has changed from {before:?} to {after:?}"
        );
        // On a busy machine, there may be elections besides the one that the move causes.
        let last = pods
            .iter()
            .max_by_key(|pod| pod.creation_timestamp())
            .context("a pod")?
            .name_any();
        ensure!(
            after.term > before.term + 1 || last == before.leader,
            "{last} went last, after {before:?}"
        );
        Ok(())
    }

    pub async fn writer(&self) -> Result<Writer> {
        let endpoint = Endpoint::Url(self.client_url().await?, self.tls.clone().map(Box::new));
        self.ns.start_writer_at(endpoint).await
    }

    #[expect(clippy::disallowed_methods, reason = "the member has just served a linearizable read")]
    pub async fn membership(&self) -> Result<Membership> {
        let mut client = self.client().await?;
        let (status, list) = (client.status().await?, client.member_list().await?);
        let leader = list
            .members()
            .iter()
            .find(|member| member.id() == status.leader());
        let mut members: Vec<_> = list.members().iter().map(etcd_client::Member::id).collect();
        members.sort_unstable();
        Ok(Membership {
            ids: (status.header().context("a header")?.cluster_id(), members),
            leader: leader.context("no leader")?.name().to_owned(),
            term: status.raft_term(),
        })
    }

    pub async fn client(&self) -> Result<Client> {
        connect_when_served(&[self.client_url().await?], self.tls.clone()).await
    }

    async fn client_url(&self) -> Result<String> {
        Ok(format!(
            "{}://{}:2379",
            self.scheme(),
            client_address(&self.ns, "t1").await?
        ))
    }

    fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }

    async fn full_snapshots(&self) -> Result<Vec<String>> {
        let names = self
            .ns
            .list_store(Store::S3)
            .await?
            .snapshots
            .into_iter()
            .map(|stored| stored.name);
        Ok(names
            .filter(|name| name.kind == SnapshotKind::Full)
            .map(|name| name.to_string())
            .collect())
    }
}

#[derive(Debug)]
pub struct Membership {
    /// The IDs of the cluster and of its members.
    pub ids: (u64, Vec<u64>),
    leader: String,
    term: u64,
}

fn has_key<'a>(mut records: impl Iterator<Item = &'a Value>, key: &str) -> bool {
    records.any(|record| record["key"] == STANDARD.encode(key))
}
