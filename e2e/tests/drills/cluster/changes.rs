//! Every change of an Etcd, one after the other, each with a client that measures the longest time without a write.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use api::v1alpha1::Etcd;
use e2e::{
    WriteProbe,
    edits::{
        Edit::{self, Image, Label, ManagedPeerTls, MaxTxnOps, PeerTls, Replicas, Storage},
        TestEtcd,
    },
    interruptions::run_interrupted,
    namespace::{is_processing, observed},
    node,
};

#[derive(Debug, Clone, Copy)]
enum Flow {
    /// Edits in one request.
    Edits(&'static [Edit]),
    /// TLS between the members is switched on, and off again before all have it.
    RevertPeerTls,
    ReplaceCertificates,
    /// The value of the operation annotation.
    Operation(&'static str),
    /// From etcd 3.7 to 3.5.
    RefusedDowngrade,
    /// An image that can't be pulled breaks a member. Then a third template comes.
    MissingImage,
    DeleteVolume,
    LoseNode,
}

/// What a flow does to the pods of the members that stay.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Pods {
    Kept,
    Replaced,
}

/// The longest time without a write: an election, and a client that turns to another member.
const MAX_GAP: Duration = Duration::from_secs(1);

const FLOWS: [(Flow, Pods); 21] = [
    (Flow::Edits(&[Replicas(3)]), Pods::Kept),
    (Flow::Edits(&[Replicas(5)]), Pods::Kept),
    (Flow::Edits(&[Replicas(3)]), Pods::Kept),
    (Flow::Edits(&[Image("3.6")]), Pods::Replaced),
    (Flow::RevertPeerTls, Pods::Kept),
    (Flow::Edits(&[PeerTls(true)]), Pods::Kept),
    (Flow::ReplaceCertificates, Pods::Kept),
    (Flow::Edits(&[PeerTls(false)]), Pods::Kept),
    (Flow::Edits(&[PeerTls(true), Replicas(5)]), Pods::Kept),
    (Flow::Edits(&[PeerTls(false), Replicas(3)]), Pods::Kept),
    (Flow::Edits(&[ManagedPeerTls, Label(1)]), Pods::Replaced),
    (Flow::Operation("rotate-ca"), Pods::Kept),
    (Flow::Operation("drop-old-ca"), Pods::Kept),
    (Flow::Edits(&[MaxTxnOps(256)]), Pods::Kept),
    (Flow::Edits(&[Image("3.7")]), Pods::Replaced),
    (Flow::RefusedDowngrade, Pods::Kept),
    (Flow::Edits(&[Storage(2)]), Pods::Kept),
    (Flow::DeleteVolume, Pods::Replaced),
    (Flow::MissingImage, Pods::Replaced),
    (Flow::LoseNode, Pods::Replaced),
    (Flow::Edits(&[Replicas(1)]), Pods::Kept),
];

impl Flow {
    async fn begin(self, etcd: &mut TestEtcd) -> anyhow::Result<()> {
        let ns = etcd.ns.clone();
        match self {
            Self::Edits(edits) => etcd.edit(edits).await,
            Self::RevertPeerTls => {
                etcd.edit(&[PeerTls(true)]).await?;
                ns.wait_until("t1", "begin to switch", |etcd| is_processing(etcd, "TLS"))
                    .await?;
                etcd.edit(&[PeerTls(false)]).await
            }
            Self::ReplaceCertificates => etcd.replace_certificates().await,
            Self::Operation(operation) => ns.request_operation("t1", operation).await,
            Self::RefusedDowngrade => {
                etcd.edit(&[Image("3.5")]).await?;
                ns.wait_for_error("t1", "one minor version at a time").await?;
                etcd.edit(&[Image("3.7")]).await
            }
            Self::MissingImage => {
                etcd.edit(&[Image("missing")]).await?;
                ns.force_missing_image("t1").await?;
                etcd.edit(&[Image("3.7"), Label(2)]).await
            }
            Self::DeleteVolume => etcd.ns.delete_volume(1).await,
            Self::LoseNode => node::lose_node_of_follower(&ns).await,
        }
    }

    async fn run(self, etcd: &mut TestEtcd, expected: Pods) -> anyhow::Result<()> {
        let (begun, before) = (Instant::now(), etcd.ns.pod_uids("t1").await?);
        let probe = WriteProbe::start(&etcd.ns, "t1").await?;
        Box::pin(self.begin(etcd)).await?;
        etcd.wait_until_settled().await?;
        let after = etcd.ns.pod_uids("t1").await?;
        let are_kept = before.iter().zip(&after).all(|(old, new)| old == new);
        let pods = if are_kept { Pods::Kept } else { Pods::Replaced };
        eprint!("{self:?}: {:.0?}, pods {pods:?}, ", begun.elapsed());
        let gap = probe.stop_and_measure().await?;
        ensure!(gap <= MAX_GAP, "no write for {gap:?}");
        ensure!(pods == expected, "pods {before:?}, then {after:?}");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a quiet machine and Druid in the dev cluster"]
async fn changes() -> anyhow::Result<()> {
    run_interrupted("changes", &["etcd-controller"], |ns| async move {
        let mut etcd = TestEtcd::new(ns.clone()).await?;
        node::tolerate_loss(&mut etcd.manifest);
        etcd.edit(&[Replicas(0), Image("3.5")]).await?;
        ns.wait_until::<Etcd>("t1", "be reconciled", observed).await?;
        etcd.start(&[Replicas(1)]).await?;
        // A gap in one flow says nothing about the next one.
        let mut failures = Vec::new();
        for (flow, pods) in FLOWS {
            if let Err(error) = Box::pin(flow.run(&mut etcd, pods)).await {
                failures.push(format!("{flow:?}: {error:#}"));
                etcd.wait_until_settled().await.context(failures.join("\n"))?;
            }
        }
        etcd.change(&[Replicas(0)]).await?;
        etcd.change(&[Replicas(3)]).await?;
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        etcd.delete().await
    })
    .await
}
