//! Decides to which timeline the snapshots of a cluster belong that Druid doesn't run.
//!
//! Each restore by Druid makes a new cluster ID, so manifests tell timelines apart by that. Others restore without a word, and
//! often keep the ID, which etcd derives from the peer URLs and a token. An empty member that starts in place of a lost one has
//! it too. So the manifests of such a cluster have the ID of a *generation*: first etcd's own, and after each restore a hash of
//! the one before.
//!
//! # Invariants
//!
//! - All stewards of a cluster derive the same generation from the store.
//! - Within a generation, revisions only grow with time. Otherwise a restore of the newest state would choose abandoned data.
//!
//! # Example
//!
//! The store has cluster `a` up to revision 900. Somebody restores a snapshot of revision 500 with the same URLs. etcd says `a`
//! again, but is behind the store, so a full snapshot begins `hash(a)`, whose lineage names `a`. The newest state now comes from
//! `hash(a)`, and a time before the restore from `a`.

use std::iter;

use etcd_backup::restore::MIN_REVISION_BUMP;
use jiff::Timestamp;
use sha2::{Digest as _, Sha256};
use snapstore::{
    Listing, SnapshotKind,
    lineage::{Lineage, Origin},
};
use tokio::time::sleep;
use tracing::info;

use super::continuity::{self, Continuity};
use crate::{
    backup::{
        context::BackupContext,
        findings::precedence::{is_recent, recent_age},
    },
    backup_handle::{BackupError, NewestChain},
    etcd::{answer::Answer, hex_id, session::Session},
};

/// Later generations aren't looked for. That is a restore each day for 27 years.
const MAX_GENERATIONS: usize = 10_000;
/// A jump of so many revisions shows a restore. The usual bump is added to the restored revision, which is below the store's.
const RESTORED_FROM: i64 = MIN_REVISION_BUMP / 2;

/// The timeline to which the next snapshot belongs.
#[derive(Debug)]
struct Timeline {
    lineage: Lineage,
    /// Empty for a new timeline.
    chain: NewestChain,
    /// Whether the timeline is new, or was replaced, while another has stored so recently that it may still run.
    is_contested: bool,
}

/// Finds the timeline of the etcd with the ID `cluster`, and makes it that of the backups. Returns its newest chain.
pub(in crate::backup) async fn enter(
    context: &BackupContext,
    cluster: u64,
) -> Result<NewestChain, BackupError> {
    let mut timeline = Timeline::read(context, cluster).await?;
    if timeline.is_contested {
        // Right after a restore, the predecessor looks like another cluster that uses the prefix. The wait tells them apart:
        // only another cluster goes on storing.
        sleep(recent_age(context.settings.assumed_delta_period())).await;
        timeline = Timeline::read(context, cluster).await?;
    }
    set_timeline(context, &timeline.lineage);
    Ok(timeline.chain)
}

impl Timeline {
    async fn read(context: &BackupContext, cluster: u64) -> Result<Self, BackupError> {
        let store_error = |source| context.store_error(source);
        let listing = context.store.list_newest().await.map_err(store_error)?;
        let origins = origins(context, &listing).await.map_err(store_error)?;
        let (now, period) = (Timestamp::now(), context.settings.assumed_delta_period());
        let is_alive = |origin: &Origin| is_recent(origin.until, period, now);
        let new = |lineage| Self {
            lineage,
            chain: NewestChain::default(),
            is_contested: origins.iter().any(is_alive),
        };
        let Some((latest, next)) = latest_generation(cluster, &origins) else {
            return Ok(new(Lineage::succeeding(&hex_id(cluster), &[])));
        };
        set_timeline(context, &latest.lineage);
        let chain = NewestChain::new(&context.manifests.only_of(listing, latest));
        let replacements: Vec<_> = origins.iter().filter(|other| other.replaces(latest)).collect();
        let is_contested = replacements.iter().any(|other| is_alive(other));
        let why = match Box::pin(divergence(context, &chain)).await? {
            Some(why) => why,
            None if !replacements.is_empty() && !is_contested => {
                "another cluster has run in between".to_owned()
            }
            None => {
                let lineage = latest.lineage.clone();
                return Ok(Self {
                    lineage,
                    chain,
                    is_contested,
                });
            }
        };
        info!(
            earlier = latest.cluster,
            timeline = next,
            why,
            "etcd was restored or replaced"
        );
        Ok(new(Lineage::succeeding(
            &next,
            std::slice::from_ref(&latest.lineage),
        )))
    }
}

fn set_timeline(context: &BackupContext, lineage: &Lineage) {
    context.status.update(|status| {
        status.cluster_id = lineage.cluster().map(str::to_owned);
        status.lineage = lineage.clone().into();
    });
}

/// The clusters that have snapshots in the listing.
async fn origins(context: &BackupContext, listing: &Listing) -> snapstore::Result<Vec<Origin>> {
    let (manifests, store) = (&context.manifests, &context.store);
    let fulls = listing
        .snapshots
        .iter()
        .filter(|stored| stored.name.kind == SnapshotKind::Full);
    let mut telling: Vec<_> = fulls.cloned().collect();
    telling.extend(
        listing
            .snapshots
            .iter()
            .max_by_key(|stored| stored.name.created_on)
            .cloned(),
    );
    manifests.look_up(store, &telling).await?;
    if let Some(any) = manifests.clusters(listing).first() {
        manifests
            .look_up_listing(store, listing, &any.origin.cluster)
            .await?;
    }
    Ok(manifests
        .clusters(listing)
        .into_iter()
        .map(|backups| backups.origin)
        .collect())
}

/// The last generation of `cluster` that has snapshots, and the ID of the one after it.
fn latest_generation(cluster: u64, origins: &[Origin]) -> Option<(&Origin, String)> {
    let successor = |id: &u64| {
        Sha256::digest(id.to_be_bytes())
            .first_chunk()
            .copied()
            .map(u64::from_be_bytes)
    };
    let stored = iter::successors(Some(cluster), successor)
        .take(MAX_GENERATIONS)
        .filter_map(|id| {
            let hex = hex_id(id);
            Some((origins.iter().find(|origin| origin.cluster == hex)?, id))
        });
    let (origin, id) = stored.last()?;
    Some((origin, hex_id(successor(&id)?)))
}

/// The evidence that etcd was restored since the chain was stored. A history that is merely compacted is none.
async fn divergence(context: &BackupContext, chain: &NewestChain) -> Result<Option<String>, BackupError> {
    let (Some(full), Some(newest)) = (&chain.full, chain.newest()) else {
        return Ok(None);
    };
    // The revision is read after the listing, because another steward may have stored newer revisions meanwhile.
    let current = Session::new(&context.etcd).request(Answer::ask).await?.revision;
    let stored = chain.last_revision();
    if !(0..RESTORED_FROM).contains(&(current - stored)) {
        return Ok(Some(format!(
            "it is at revision {current}, and its backups end at {stored}"
        )));
    }
    Ok(match Box::pin(continuity::check(context, full, newest)).await? {
        Continuity::Other(why) => Some(why),
        Continuity::Own | Continuity::Unproven(_) => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::testing::origin;

    #[test]
    fn the_latest_generation_is_found_after_retention_has_deleted_the_first() {
        let mut origins = vec![origin("b", "", 0)];
        assert_eq!(latest_generation(0xa, &origins), None);
        let mut next = "a".to_owned();
        for since in 1..40 {
            origins.truncate(1);
            origins.push(origin(&next, "", since));
            let (latest, following) = latest_generation(0xa, &origins).unwrap();
            assert_eq!(latest.cluster, next);
            next = following;
        }
    }

    /// Stewards of different releases must agree, so the hash is part of the format.
    #[test]
    fn the_id_of_a_generation_never_changes() {
        let origins = [origin("a", "", 0)];
        assert_eq!(latest_generation(0xa, &origins).unwrap().1, "8d85f8467240628a");
    }
}
