//! Lists the store periodically, to detect three things that others may do to it:
//!
//! - A snapshot of the newest chain was removed or altered.
//! - Another cluster stores its backups below the same prefix.
//! - Something else, such as a compaction Job, has stored a newer full snapshot of this cluster.

use std::{collections::HashSet, time::Duration};

use reason_codes::Reason;
use snapstore::{ErrorKind, Listing, SnapshotKind, SnapshotName, StoredSnapshot};
use tokio::{sync::mpsc, time::timeout};
use tracing::{debug, info};

use super::{PrefixClusters, UNATTRIBUTED_CLUSTER, describe};
use crate::continuous::{
    chain::{alterations::Alterations, external_snapshots::ExternalSnapshots},
    context::BackupContext,
    findings::precedence::find_unaware,
    handle::BackupError,
};

/// How long the watch waits for a full snapshot that it has requested. The upload goes on after the timeout.
const FULL_SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(1);
/// The watch makes one request in the time of so many deltas, so that it costs a tenth of their uploads.
const DELTAS_PER_REQUEST: u32 = 5;
/// A longer period of deltas doesn't slow the watch down.
const MAX_PERIOD: Duration = Duration::from_secs(20);
const MAX_INTERVAL: Duration = Duration::from_mins(10);

/// Runs until the backup owner has to start again, and returns the cause. Newer full snapshots of this cluster that
/// something else has stored are sent to `found`.
pub(in crate::continuous) async fn run(
    context: &BackupContext,
    found: mpsc::Sender<StoredSnapshot>,
) -> BackupError {
    let period = context.settings.delta_period.unwrap_or(MAX_PERIOD);
    let mut watch = PrefixWatch::default();
    loop {
        match watch.check(context, &found).await {
            Ok(()) => {}
            Err(error @ (BackupError::PrefixInUse { .. } | BackupError::SnapshotMissing(_))) => return error,
            Err(error) if matches!(&error, BackupError::Store { source, .. } if source.kind() == ErrorKind::Unsupported) =>
            {
                return error;
            }
            Err(error) => debug!(%error, "the prefix can't be checked"),
        }
        // A loss that one listing has shown is confirmed soon.
        let pause = if watch.alterations.is_unconfirmed() {
            period.min(MAX_PERIOD)
        } else {
            listing_interval(period, watch.requests)
        };
        let _ = timeout(pause, context.listing_due.notified()).await;
    }
}

/// The time between two listings, each of which takes so many `requests`.
fn listing_interval(period: Duration, requests: usize) -> Duration {
    let requests = u32::try_from(requests.max(1)).unwrap_or(u32::MAX);
    let per_request = period.min(MAX_PERIOD) * DELTAS_PER_REQUEST;
    per_request.saturating_mul(requests).min(MAX_INTERVAL)
}

#[derive(Default)]
struct PrefixWatch {
    /// What the last listing has cost.
    requests: usize,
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
        let listing = context.listing.fresh(&context.store).await.map_err(store_error)?;
        self.requests = listing.requests();
        self.alterations.check(&chain, &listing, &context.verified)?;
        if let Some(timeline) = context.timeline() {
            // The manifests of the owner's deltas needn't be read. But a restored cluster starts with the chain of its
            // predecessor, whose older snapshots must not be attributed to it.
            let own = |stored: &&StoredSnapshot| stored.name.created_on >= timeline.since;
            for stored in chain.deltas.iter().filter(own) {
                context.manifests.assume(&stored.name, &timeline);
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
        let cluster = &clusters.timeline.id;
        // An idle cluster has no upload that would store the record again after it has expired, or its members have changed.
        if clusters.own.is_some() {
            let stored = Box::pin(context.claims.store_record(&context.store, cluster)).await;
            stored.unwrap_or_else(|error| debug!(%error, "failed to store the record of the timeline"));
        }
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
            !seen.contains(&stored.name) && context.manifests.timeline_of(&stored.name).is_none()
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
    let Some(other) = find_unaware(&clusters.timeline, clusters.own.as_ref(), &clusters.others) else {
        return;
    };
    report_shared(context, &describe(&other.timeline), &other.newest_name).await;
    info!(
        cluster = other.timeline.id,
        "taking a full snapshot, so that the other cluster notices that this cluster uses the same store \
         prefix"
    );
    let _ = timeout(FULL_SNAPSHOT_TIMEOUT, context.begin_new_chain()).await;
}

async fn report_shared(context: &BackupContext, cluster: &str, newest: &str) {
    let note = format!(
        "{cluster} has begun to store its backups in {} too (newest snapshot: {newest}), but this cluster \
         used that location first. This cluster's backups continue; give the other cluster another \
         prefix (spec.backup.store.prefix, or --store-prefix)",
        context.store.location()
    );
    context.report_warning(Reason::PrefixShared, &note).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_that_costs_more_comes_less_often() {
        let interval = |period, requests| listing_interval(Duration::from_secs(period), requests).as_secs();
        assert_eq!(interval(20, 1), 100);
        assert_eq!(interval(20, 5), 500);
        assert_eq!(interval(20, 9), 600);
        assert_eq!(interval(1, 20), 100);
        assert_eq!(interval(300, 1), 100);
    }
}
