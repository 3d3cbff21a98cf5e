//! Decides which timeline the snapshots belong to, for a cluster that Druid doesn't run.
//!
//! Each restore by Druid makes a new cluster ID, which serves as the ID of the timeline. Other tools leave no record,
//! and often keep the ID, which etcd derives from the peer URLs and a token. An empty member that starts in place of a
//! lost one has it too. So the timelines of such a cluster have the IDs of its *generations*: first etcd's own, and
//! after each restore a hash of the one before.
//!
//! # Invariants
//!
//! - All stewards of a cluster derive the same generation from the store.
//! - Within a generation, revisions only grow with time. Otherwise a restore of the newest state would choose abandoned data.
//! - A chain is continued only if etcd has all the keys with which it ends.
//! - A cluster that has kept its history goes on in its timeline, even if a newcomer has claimed to replace it.
//!
//! # Example
//!
//! The store has cluster `a` up to revision 900. Somebody restores a snapshot of revision 500 with the same URLs. etcd says `a`
//! again, but is behind the store, so a full snapshot begins `hash(a)`, whose record names `a`. The newest state now comes from
//! `hash(a)`, and a time before the restore from `a`.

use std::{cmp::Reverse, error::Error};

use jiff::Timestamp;
use process_basics::error_chain;
use snapstore::{
    Listing, SnapshotKind,
    lineage::Lineage,
    timeline::{Timeline, generations, has_jumped},
};
use tokio::time::sleep;
use tracing::info;

use super::continuity::{self, Continuity};
use crate::{
    continuous::{
        context::BackupContext,
        findings::precedence::{ClusterBackups, recent_age},
        handle::{BackupError, NewestChain},
        scratch,
    },
    etcd::{Fault, answer::Answer, session::Session},
    keys::{self, Query, Selection},
    restore::{Backups, OnDamage, Purpose, Refusal, Rules},
    stored_state::{self, ComparisonError},
};

/// How a steward looks for the timeline of its etcd.
#[derive(Debug, Clone, Copy)]
pub(in crate::continuous) struct Search<'a> {
    /// The cluster ID that etcd reports.
    pub(in crate::continuous) cluster: u64,
    /// The timeline that this steward has found last.
    pub(in crate::continuous) followed: Option<&'a str>,
    /// Whether to compare all keys, which reads the chain. The last event suffices for a steward that only stands by.
    pub(in crate::continuous) compares_keys: bool,
}

/// The timeline to which the next snapshot belongs.
#[derive(Debug)]
struct Found {
    lineage: Lineage,
    /// Empty for a new timeline.
    chain: NewestChain,
    /// Whether the timeline is new, or was replaced, while another has stored so recently that it may still run.
    is_contested: bool,
}

/// Finds the timeline of etcd, and makes it that of the backups. Returns its newest chain.
pub(in crate::continuous) async fn enter(
    context: &BackupContext,
    search: Search<'_>,
) -> Result<NewestChain, BackupError> {
    let mut found = Box::pin(search.run(context)).await?;
    if found.is_contested {
        // Right after a restore, the predecessor looks like another cluster that uses the prefix. The wait tells them apart:
        // only another cluster goes on storing.
        sleep(recent_age(context.settings.assumed_delta_period())).await;
        found = Box::pin(search.run(context)).await?;
    }
    set_timeline(context, &found.lineage);
    Ok(found.chain)
}

impl Search<'_> {
    async fn run(self, context: &BackupContext) -> Result<Found, BackupError> {
        let store_error = |source| context.store_error(source);
        let listing = context.store.list_newest().await.map_err(store_error)?;
        let clusters = clusters(context, &listing).await.map_err(store_error)?;
        let (now, period) = (Timestamp::now(), context.settings.assumed_delta_period());
        let is_alive = |other: &ClusterBackups| other.has_stored_recently(period, now);
        let stored: Vec<_> = clusters.iter().map(|other| &other.timeline).collect();
        let (generations, next) = generations(self.cluster, &stored);
        for timeline in self.candidates(&generations, &clusters) {
            set_timeline(context, &timeline.lineage);
            let own = context.manifests.only_of(listing.clone(), timeline);
            let chain = NewestChain::new(&own);
            let is_followed = self.followed == Some(timeline.id.as_str());
            let replacements: Vec<_> = clusters
                .iter()
                .filter(|other| other.timeline.replaces(timeline))
                .collect();
            let is_contested = !is_followed && replacements.iter().copied().any(is_alive);
            let why = match Box::pin(self.divergence(context, own, &chain)).await? {
                Some(why) => why,
                None if replacements.is_empty() || is_followed || is_contested => {
                    return Ok(Found {
                        lineage: timeline.lineage.clone(),
                        chain,
                        is_contested,
                    });
                }
                None => "the store contains backups of a later cluster that has replaced this one".to_owned(),
            };
            info!(earlier = timeline.id, why, "etcd was restored or replaced");
        }
        let replaced = generations.last().map(|last| last.lineage.clone());
        Ok(Found {
            lineage: Lineage::succeeding(&next, replaced.as_slice()),
            chain: NewestChain::default(),
            is_contested: clusters.iter().any(is_alive),
        })
    }

    /// The generations that etcd may still be in. The longest history is tried first, because every cluster begins like an
    /// empty one.
    fn candidates<'a>(self, generations: &[&'a Timeline], clusters: &[ClusterBackups]) -> Vec<&'a Timeline> {
        let is_followed = |timeline: &Timeline| self.followed == Some(timeline.id.as_str());
        let mut candidates = generations.to_vec();
        candidates.retain(|timeline| {
            is_followed(timeline)
                || generations.last() == Some(timeline)
                || timeline.is_current_among(clusters.iter().map(|other| &other.timeline))
        });
        candidates.sort_by_key(|timeline| Reverse((is_followed(timeline), timeline.last_revision())));
        candidates
    }

    /// The evidence that etcd was restored since the `chain` of the listing was stored. A compacted history alone is no
    /// such evidence.
    async fn divergence(
        self,
        context: &BackupContext,
        listing: Listing,
        chain: &NewestChain,
    ) -> Result<Option<String>, BackupError> {
        let (Some(full), Some(newest)) = (&chain.full, chain.newest()) else {
            return Ok(None);
        };
        // The revision is read after the listing, because another steward may have stored newer revisions meanwhile.
        let answer = Session::new(&context.etcd).request(Answer::ask).await?;
        let (current, stored) = (answer.revision, chain.last_revision());
        if has_jumped(stored, current, answer.raft_index) {
            return Ok(Some(format!(
                "etcd is at revision {current}, and its backups end at revision {stored}"
            )));
        }
        let mut continuity = Box::pin(continuity::check(context, full, newest)).await?;
        if continuity == Continuity::Own && self.compares_keys {
            continuity = Box::pin(compare_keys(context, listing)).await?;
            if let Continuity::Unproven(why) = &continuity {
                context.update_state(|state| state.unproven_chain = Some((full.name.clone(), why.clone())));
            }
        }
        Ok(match continuity {
            Continuity::Other(why) => Some(why),
            Continuity::Own | Continuity::Unproven(_) => None,
        })
    }
}

/// Compares the last state of the listing's newest chain with the state that etcd had at that revision.
async fn compare_keys(context: &BackupContext, listing: Listing) -> Result<Continuity, BackupError> {
    let mut query = Query::new(Selection::Prefix(Vec::new()), context.settings.temp.clone());
    query.options.scratch_limit = scratch::limit(&context.settings);
    let read = async {
        let rules = Rules {
            timeline: context.cluster_id(),
            on_damage: OnDamage::FallBack { min_revision: 0 },
            ..Rules::newest(Purpose::Check, None)
        };
        keys::at(
            &mut Backups::of_listing(&context.store, listing, rules).await?,
            &query,
        )
        .await
    };
    let unproven = |error: &(dyn Error + 'static)| {
        Continuity::Unproven(format!(
            "the keys in the backups can't be compared with etcd's: {}",
            error_chain(error)
        ))
    };
    let keys = match read.await {
        Ok((_, keys)) => keys,
        Err(Refusal::Store(error)) if error.is_retryable() => return Err(context.store_error(error)),
        Err(refusal) => return Ok(unproven(&refusal)),
    };
    let revision = keys.revision();
    match stored_state::is_in_etcd(&context.etcd, &[], keys).await {
        Ok(true) => Ok(Continuity::Own),
        Ok(false) => Ok(Continuity::Other(format!(
            "etcd's keys differ from the backups at revision {revision}"
        ))),
        Err(ComparisonError::Etcd(error)) if !error.is(Fault::Compacted) => Err(error.into()),
        Err(error) => Ok(unproven(&error)),
    }
}

fn set_timeline(context: &BackupContext, lineage: &Lineage) {
    context.update_state(|state| {
        state.found.id = lineage.cluster().map(str::to_owned);
        state.found.lineage = lineage.clone();
    });
}

/// The clusters that have snapshots in the listing.
async fn clusters(context: &BackupContext, listing: &Listing) -> snapstore::Result<Vec<ClusterBackups>> {
    let (manifests, store) = (&context.manifests, &context.store);
    let fulls = listing
        .snapshots
        .iter()
        .filter(|stored| stored.name.kind == SnapshotKind::Full);
    let last = listing
        .snapshots
        .iter()
        .max_by_key(|stored| stored.name.created_on);
    let telling: Vec<_> = fulls
        .chain(last)
        .chain(listing.snapshots.last())
        .cloned()
        .collect();
    manifests.look_up(store, &telling).await?;
    if let Some(any) = manifests.clusters(listing).first() {
        manifests
            .look_up_listing(store, listing, &any.timeline.id)
            .await?;
    }
    let mut clusters = manifests.clusters(listing);
    context.claims.note_silence(&mut clusters);
    Ok(clusters)
}
