//! Finds out whether the newest state has lost most of its keys, so that a restore doesn't return it by default.
//!
//! etcd can lose keys within a timeline, see [`crate::key_counts`]. And an etcd that Druid doesn't run starts empty when
//! its data directory is gone, which looks like any other restore.

use std::sync::Arc;

use jiff::Timestamp;
use snapstore::{
    ManifestIndex, SnapshotStore,
    retention::{self, is_key_loss},
    timeline::Timeline,
};

use super::{Backups, Plan, Purpose, Refusal, Rules};
use crate::{
    delta::{DeltaPart, PARTS_AT_A_TIME, net_new_keys},
    key_counts::{KeyCountReader, KeyCountVerdict},
};

/// The newest state has far fewer keys than an earlier one, and no deletions explain that.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the number of keys in the newest state is {keys}, but should be {expected}: etcd may have lost its data. \
     The last good state is revision {revision} of timeline {timeline}, which `--timeline {timeline} --at \
     rev:{revision}` restores. To restore the newest state anyway, select its last snapshot, {newest}, by name"
)]
pub struct Collapse {
    keys: i64,
    expected: i64,
    timeline: String,
    revision: i64,
    newest: String,
}

impl Backups {
    /// Checks a plan for the newest state.
    pub async fn collapse(&self, plan: &Plan) -> Result<Option<Collapse>, Refusal> {
        let timelines = self.timelines();
        let Some(own) = timelines
            .iter()
            .find(|timeline| Some(timeline.id.as_str()) == plan.cluster_id())
        else {
            return Ok(None);
        };
        let Some(keys) = plan.full.metadata().and_then(|full| full.keys) else {
            return Ok(None);
        };
        let earlier: Vec<_> = self.catalog.own_metadata().collect();
        // The comparison reads all full snapshots' manifests, so it takes a sign of a loss.
        let is_suspect = earlier.iter().any(|metadata| {
            metadata.keys_collapsed || metadata.keys.is_some_and(|before| is_key_loss(before, keys))
        });
        if is_suspect && let Some(collapse) = within_timeline(&self.store, own, plan).await? {
            return Ok(Some(collapse));
        }
        if own.etcd_uid.is_some() || earlier.iter().any(|metadata| metadata.fewer_keys_accepted) {
            return Ok(None);
        }
        let mut replaced: Vec<_> = timelines.iter().filter(|other| own.replaces(other)).collect();
        replaced.sort_by_key(|other| std::cmp::Reverse(other.since));
        let first_keys = earlier.iter().find_map(|metadata| metadata.keys).unwrap_or(keys);
        Box::pin(since_restore(&self.store, &replaced, first_keys, plan)).await
    }
}

async fn within_timeline(
    store: &Arc<SnapshotStore>,
    own: &Timeline,
    plan: &Plan,
) -> Result<Option<Collapse>, Refusal> {
    let mut listing = store.list_newest().await?.with_all_fulls();
    let mut manifests = ManifestIndex::default();
    manifests.refresh(store, &listing).await?;
    let rules = retention::Rules {
        cluster: Some(own.id.clone()),
        ..retention::Rules::default()
    };
    listing.snapshots = retention::own_snapshots(&listing, &manifests, &rules, Timestamp::now()).snapshots;
    listing
        .snapshots
        .retain(|stored| manifests.cluster_of(&stored.name).is_none_or(|id| id == own.id));
    let verdicts = KeyCountReader::default()
        .compare(store, &listing, &manifests, &rules)
        .await?;
    let Some(base) = verdicts
        .iter()
        .position(|(full, _)| full.name == plan.full.stored.name)
    else {
        return Ok(None);
    };
    // The last good state lies before the first of the full snapshots that lack the keys.
    let losses = verdicts[..=base]
        .iter()
        .rev()
        .map_while(|(_, verdict)| match verdict {
            KeyCountVerdict::Lost(loss) => Some(loss),
            KeyCountVerdict::Plausible | KeyCountVerdict::Unknown => None,
        });
    Ok(losses.last().map(|loss| Collapse {
        keys: loss.keys,
        expected: loss.expected,
        timeline: own.id.clone(),
        revision: loss.end,
        newest: plan.last().stored.name.to_string(),
    }))
}

/// Compares the plan with the last state of each timeline that its own has `replaced`. If its own timeline began with
/// enough keys, `first_keys`, then later deletions explain the rest.
async fn since_restore(
    store: &Arc<SnapshotStore>,
    replaced: &[&Timeline],
    first_keys: i64,
    plan: &Plan,
) -> Result<Option<Collapse>, Refusal> {
    for timeline in replaced {
        let rules = Rules {
            timeline: Some(timeline.id.clone()),
            ..Rules::newest(Purpose::Check, None)
        };
        let last = match Backups::open(store, rules).await?.plan().await {
            Ok(last) => last,
            // Backups that can't be restored are no alternative.
            Err(refusal) if refusal.is_permanent() => continue,
            Err(refusal) => return Err(refusal),
        };
        if let Some(expected) = keys_at_end(store, &last).await?
            && is_key_loss(expected, first_keys)
            && let Some(keys) = keys_at_end(store, plan).await?
            && is_key_loss(expected, keys)
        {
            return Ok(Some(Collapse {
                keys,
                expected,
                timeline: timeline.id.clone(),
                revision: last.revision,
                newest: plan.last().stored.name.to_string(),
            }));
        }
    }
    Ok(None)
}

/// `None` if the full snapshot hasn't counted its keys, or if a delta is damaged.
async fn keys_at_end(store: &Arc<SnapshotStore>, plan: &Plan) -> snapstore::Result<Option<i64>> {
    let Some(mut keys) = plan.full.metadata().and_then(|full| full.keys) else {
        return Ok(None);
    };
    let (mut counted, mut parts) = (plan.full.stored.name.last_revision, Vec::new());
    for delta in plan.deltas.iter().map(|delta| &delta.stored) {
        let (after, to) = (counted, delta.name.last_revision);
        parts.push(DeltaPart { delta, after, to });
        counted = counted.max(to);
    }
    for parts in parts.chunks(PARTS_AT_A_TIME) {
        for net in net_new_keys(store, parts).await {
            match net {
                Ok(net) => keys += net,
                Err(error) if error.is_retryable() => return Err(error),
                Err(_) => return Ok(None),
            }
        }
    }
    Ok(Some(keys))
}
