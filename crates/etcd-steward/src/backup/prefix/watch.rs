//! Lists the store periodically, to detect three things that others may do to it:
//!
//! - A snapshot of the newest chain was removed or altered.
//! - Another cluster stores its backups below the same prefix.
//! - Something else, such as a compaction Job, has stored a newer full snapshot of this cluster.

use std::{collections::HashSet, time::Duration};

use snapstore::{Listing, SnapshotKind, SnapshotName, StoredSnapshot};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tracing::{debug, info};

use super::{MAX_LISTING_INTERVAL, PrefixClusters, UNATTRIBUTED_CLUSTER, describe};
use crate::{
    backup::{
        chain::{alterations::Alterations, external_snapshots::ExternalSnapshots},
        context::BackupContext,
        findings::precedence::find_unaware,
    },
    backup_handle::BackupError,
};

/// The reason of the Event that a later cluster uses the same prefix. That cluster has to stop, and this one goes on.
const PREFIX_SHARED: &str = "PrefixShared";
/// How long the watch waits for a full snapshot that it has requested. The upload goes on after the timeout.
const FULL_SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(1);
/// A page of a listing has 1000 objects, and each snapshot has a manifest.
const SNAPSHOTS_PER_PAGE: usize = 500;

/// Runs until the backup owner has to start again, and returns the cause. Newer full snapshots of this cluster that
/// something else has stored are sent to `found`.
pub(in crate::backup) async fn run(
    context: &BackupContext,
    found: mpsc::Sender<StoredSnapshot>,
) -> BackupError {
    let period = context.settings.delta_period.unwrap_or(MAX_LISTING_INTERVAL);
    let mut watch = PrefixWatch::default();
    loop {
        match watch.check(context, &found).await {
            Ok(()) => {}
            Err(error @ (BackupError::PrefixInUse { .. } | BackupError::SnapshotMissing(_))) => return error,
            Err(error) => debug!(%error, "the prefix can't be checked"),
        }
        sleep(listing_interval(period, watch.listed)).await;
    }
}

/// The time between two listings: one delta period for each page of the listing, up to [`MAX_LISTING_INTERVAL`]. Stores
/// charge by the page, and a day of deltas fills many.
fn listing_interval(period: Duration, snapshots: usize) -> Duration {
    let pages = u32::try_from(snapshots / SNAPSHOTS_PER_PAGE + 1).unwrap_or(u32::MAX);
    period.saturating_mul(pages).min(MAX_LISTING_INTERVAL)
}

#[derive(Default)]
struct PrefixWatch {
    /// The number of snapshots in the last listing.
    listed: usize,
    /// Deltas that were there at the start, or that were checked. `None` before the first listing.
    seen_deltas: Option<HashSet<SnapshotName>>,
    alterations: Alterations,
    external_snapshots: ExternalSnapshots,
}

impl PrefixWatch {
    async fn check(
        &mut self,
        context: &BackupContext,
        found: &mpsc::Sender<StoredSnapshot>,
    ) -> Result<(), BackupError> {
        // The chain is read before the listing, so that it has no snapshot that was stored after the listing.
        let chain = context.state().chain;
        let store_error = |source| context.store_error(source);
        let listing = context.store.list().await.map_err(store_error)?;
        self.listed = listing.snapshots.len();
        self.alterations.check(&chain, &listing, &context.verified)?;
        if let Some(origin) = context.origin() {
            // The manifests of the owner's chain needn't be read. But a restored cluster starts with the chain of its
            // predecessor, whose older snapshots must not be attributed to it.
            let own = |stored: &&StoredSnapshot| stored.name.created_on >= origin.since;
            for stored in chain.snapshots().filter(own) {
                context.manifests.assume(&stored.name, &origin);
            }
        }
        let new_deltas = self.new_deltas(&listing, context);
        let read = context.manifests.look_up(&context.store, &new_deltas);
        read.await.map_err(store_error)?;
        let clusters = PrefixClusters::read(context, &listing).await?;
        clusters.check_precedence(context)?;
        self.check_unattributed(context, &clusters, &listing, &new_deltas)
            .await?;
        notify_unaware(context, &clusters).await;
        let cluster = &clusters.origin.cluster;
        if let Some(full) = self.external_snapshots.newest(context, &listing, cluster).await? {
            // If the channel is full, the next listing finds this snapshot again.
            let _ = found.try_send(full);
        }
        Ok(())
    }

    /// Deltas that have appeared since the start, and that this owner hasn't stored.
    fn new_deltas(&mut self, listing: &Listing, context: &BackupContext) -> Vec<StoredSnapshot> {
        let deltas = || {
            let all = listing.snapshots.iter();
            all.filter(|stored| stored.name.kind == SnapshotKind::Delta)
        };
        let Some(seen) = &mut self.seen_deltas else {
            self.seen_deltas = Some(deltas().map(|stored| stored.name.clone()).collect());
            return Vec::new();
        };
        let listed: HashSet<_> = deltas().map(|stored| &stored.name).collect();
        seen.retain(|name| listed.contains(name));
        let is_new = |stored: &&StoredSnapshot| {
            !seen.contains(&stored.name) && context.manifests.origin_of(&stored.name).is_none()
        };
        deltas().filter(is_new).cloned().collect()
    }

    /// Checks the newest of the new unattributed deltas. It needn't be of another cluster: during a takeover,
    /// etcd-backup-restore may store deltas of this one.
    async fn check_unattributed(
        &mut self,
        context: &BackupContext,
        clusters: &PrefixClusters,
        listing: &Listing,
        new_deltas: &[StoredSnapshot],
    ) -> Result<(), BackupError> {
        let unattributed = new_deltas
            .iter()
            .filter(|stored| context.manifests.is_unattributed(&stored.name));
        let unattributed: Vec<_> = unattributed.collect();
        let Some(newest) = unattributed.last() else {
            return Ok(());
        };
        let is_later_cluster = clusters.check_unattributed(context, listing, newest).await?;
        if let Some(seen) = &mut self.seen_deltas {
            seen.extend(unattributed.iter().map(|stored| stored.name.clone()));
        }
        if is_later_cluster {
            report_shared(context, UNATTRIBUTED_CLUSTER, &newest.name.to_string()).await;
        }
        Ok(())
    }
}

/// Takes a full snapshot as a sign of life if a later cluster can't tell that this one still runs. The other cluster
/// stops its backups when it sees the snapshot.
async fn notify_unaware(context: &BackupContext, clusters: &PrefixClusters) {
    let Some(other) = find_unaware(&clusters.origin, clusters.own.as_ref(), &clusters.others) else {
        return;
    };
    report_shared(context, &describe(&other.origin), &other.newest_name).await;
    info!(
        cluster = other.origin.cluster,
        "taking a full snapshot, which shows the other cluster that this one exists"
    );
    let _ = timeout(FULL_SNAPSHOT_TIMEOUT, context.begin_new_chain()).await;
}

async fn report_shared(context: &BackupContext, cluster: &str, newest: &str) {
    let note = format!(
        "{cluster} has begun to store its backups in {} too ({newest}), where this one was first. This one goes on; give \
         the other Etcd another spec.backup.store.prefix",
        context.store.location()
    );
    context.report_warning(PREFIX_SHARED, &note).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_store_is_listed_less_often_but_once_a_minute() {
        for (period, snapshots, interval) in [(20, 0, 20), (20, 700, 40), (20, 4320, 60), (300, 0, 60)] {
            assert_eq!(
                listing_interval(Duration::from_secs(period), snapshots).as_secs(),
                interval
            );
        }
    }
}
