//! Records which cluster the member is in, whenever etcd begins to answer: on the volume for the next start, and in
//! memory for the other members' stewards. The bootstrap relies on both to tell this Etcd's data from another
//! cluster's.

use std::future::pending;

use bootstrap_decision::facts::{VolumeContents, recorded_lineage};
use snapstore::lineage::Lineage;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::context::MemberContext;
use crate::volume::{VolumeError, write_eventually};

/// Runs until `shutdown`. `alive` tells whether etcd answers.
pub async fn keep_cluster_recorded(
    context: MemberContext,
    mut alive: watch::Receiver<bool>,
    shutdown: CancellationToken,
) {
    loop {
        let is_alive = *alive.borrow_and_update();
        let record = async {
            record_running_cluster(&context).await;
            pending::<()>().await;
        };
        // Attempts end when etcd stops, because a restore may then record another cluster.
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            changed = alive.changed() => if changed.is_err() { return },
            () = record, if is_alive => {}
        }
    }
}

async fn record_running_cluster(context: &MemberContext) {
    let cluster = || {
        context
            .status
            .read(|status| status.cluster_id.clone().unwrap_or_default())
    };
    context.volume_contents.set(VolumeContents::Running(cluster()));
    write_eventually("record the cluster ID on the volume", || {
        record_cluster(context, &cluster(), &[])
    })
    .await;
}

/// Records `cluster` on the volume. Its lineage is merged from the volume, the status and `known`, and written to both
/// the volume and the status, so that no replaced cluster is forgotten.
pub fn record_cluster(context: &MemberContext, cluster: &str, known: &[Lineage]) -> Result<(), VolumeError> {
    let identity = context.identity();
    let own = [
        identity.recorded(&context.volume)?.known_lineage(),
        context.status.read(recorded_lineage),
    ];
    let lineage = Lineage::of(cluster, own.iter().chain(known));
    context
        .status
        .update(|status| status.lineage = lineage.clone().into());
    identity.record_cluster(&context.volume, &lineage)
}
