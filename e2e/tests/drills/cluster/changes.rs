//! Every change of an Etcd, one after the other, each with a client that measures the longest time without a write.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use api::v1alpha1::Etcd;
use e2e::{
    chaos::{Fault, Run, Step},
    edits::{
        Edit::{Image, Label, ManagedPeerTls, MaxTxnOps, PeerTls, Replicas, Storage},
        TestEtcd,
    },
    interruptions::run_interrupted,
    namespace::observed,
    node,
};
use testkit::writer::WriterOptions;

/// What a step does to the pods of the members that stay.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Pods {
    Kept,
    Replaced,
}

/// The longest time without a write: an election, and a client that turns to another member.
const MAX_GAP: Duration = Duration::from_secs(1);

const SCHEDULE: [(Step, Pods); 21] = [
    (Step::Edit(Replicas(3)), Pods::Kept),
    (Step::Edit(Replicas(5)), Pods::Kept),
    (Step::Edit(Replicas(3)), Pods::Kept),
    (Step::Edit(Image("3.6")), Pods::Replaced),
    (Step::RevertPeerTls, Pods::Kept),
    (Step::Edit(PeerTls(true)), Pods::Kept),
    (Step::ReplaceCertificates, Pods::Kept),
    (Step::Edit(PeerTls(false)), Pods::Kept),
    (Step::Edits(&[PeerTls(true), Replicas(5)]), Pods::Kept),
    (Step::Edits(&[PeerTls(false), Replicas(3)]), Pods::Kept),
    (Step::Edits(&[ManagedPeerTls, Label(1)]), Pods::Replaced),
    (Step::Operation("rotate-ca"), Pods::Kept),
    (Step::Operation("drop-old-ca"), Pods::Kept),
    (Step::Edit(MaxTxnOps(256)), Pods::Kept),
    (Step::Edit(Image("3.7")), Pods::Replaced),
    (Step::RefusedDowngrade, Pods::Kept),
    (Step::Edit(Storage(2)), Pods::Kept),
    (Step::Fault(Fault::DeleteVolume(1)), Pods::Replaced),
    (Step::ForceMissingImage(&[Image("3.7"), Label(2)]), Pods::Replaced),
    (Step::Fault(Fault::LoseNode), Pods::Replaced),
    (Step::Edit(Replicas(1)), Pods::Kept),
];

async fn measure(run: &mut Run, step: Step, expected: Pods) -> anyhow::Result<()> {
    let begun = Instant::now();
    let before = run.etcd.ns.pod_uids("t1").await?;
    // A step that has failed leaves its outages behind.
    run.writer.take_outages();
    Box::pin(run.take(step)).await?;
    run.etcd.wait_until_settled().await?;
    let after = run.etcd.ns.pod_uids("t1").await?;
    let are_kept = before.iter().zip(&after).all(|(old, new)| old == new);
    let pods = if are_kept { Pods::Kept } else { Pods::Replaced };
    eprint!("{step:?}: {:.0?}, pods {pods:?}, ", begun.elapsed());
    let gap = run.writer.check_availability().await?;
    ensure!(gap <= MAX_GAP, "no write for {gap:?}");
    ensure!(pods == expected, "pods {before:?}, then {after:?}");
    run.writer.check_durability().await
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
        let mut run = Run::start(etcd, WriterOptions::FAIL_FAST).await?;
        // A gap in one step says nothing about the next one.
        let mut failures = Vec::new();
        for (step, pods) in SCHEDULE {
            if let Err(error) = Box::pin(measure(&mut run, step, pods)).await {
                failures.push(format!("{step:?}: {error:#}"));
                run.etcd.wait_until_settled().await.context(failures.join("\n"))?;
            }
        }
        run.etcd.change(&[Replicas(0)]).await?;
        run.etcd.change(&[Replicas(3)]).await?;
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        run.finish().await?;
        run.etcd.delete().await
    })
    .await
}
