//! Finds out how a cluster that Druid doesn't run has begun, for the record of its timeline.
//!
//! # Example
//!
//! The store has timeline `a` with 1,150 keys, and etcd now has 150 at the same address. If etcd has fewer Raft entries than
//! revisions, somebody has restored it, and has chosen that state. Otherwise it was founded empty, and the record states that
//! the keys of `a` were lost.

use jiff::Timestamp;
use process_basics::error_chain;
use snapstore::timeline::{Owner, Record, was_restored};
use tracing::warn;

use crate::{
    continuous::{context::BackupContext, handle::BackupError},
    etcd::{answer::Answer, session::Session},
    key_counts::KeyCountReader,
};

/// The timeline that a steward followed before, and until when it saw that cluster run with all its writes stored.
pub(in crate::continuous) type Watched = Option<(String, Timestamp)>;

/// The draft of the record for the timeline that the context is in. Reads the last chain of the replaced timeline, unless the
/// store already states how this one began, or etcd was restored.
pub(in crate::continuous) async fn find(
    context: &BackupContext,
    answer: &Answer,
    owner: Owner,
    watched: &Watched,
) -> Result<Record, BackupError> {
    let (store, store_error) = (&context.store, |source| context.store_error(source));
    let draft = Record {
        id: context.cluster_id().ok_or(BackupError::ClusterIdUnknown)?,
        owner,
        lineage: context.facts().lineage,
        chosen: was_restored(answer.raft_index, answer.revision),
        ..Record::default()
    };
    let listing = context
        .listing
        .fresh(store)
        .await
        .map_err(store_error)?
        .with_all_fulls();
    let timelines = context.manifests.trusted_timelines(&listing);
    let own = timelines
        .iter()
        .find(|own| own.id == draft.id && own.has_snapshots());
    if own.is_some_and(|own| own.record.as_ref().is_some_and(|record| record.states_place)) {
        return Ok(draft);
    }
    let mut placed = draft.clone().placed(&timelines, Timestamp::now());
    let Some(parent) = &mut placed.parent else {
        return Ok(draft);
    };
    let watched = watched
        .as_ref()
        .filter(|(timeline, _)| *timeline == parent.timeline);
    parent.watched_until = watched.map(|(_, until)| *until);
    let keys = Session::new(&context.etcd).count_keys(0).await?;
    let compared = async {
        let manifests = context.manifests.refreshed(store, &listing).await?;
        KeyCountReader::default()
            .with_lost_keys(store, &listing, &manifests, placed.clone(), keys)
            .await
    };
    let compared = match Box::pin(compared).await {
        Err(error) if error.is_retryable() => return Err(store_error(error)),
        // Backups that can't be read must not keep a cluster without any. The record then leaves the comparison to readers.
        compared => compared.unwrap_or_else(|error| {
            warn!(
                error = error_chain(&error),
                "can't compare etcd's keys with those of the cluster that it has replaced"
            );
            placed
        }),
    };
    Ok(Record {
        parent: compared.parent,
        keys_compared: compared.keys_compared,
        lost_keys: compared.lost_keys,
        ..draft
    })
}
