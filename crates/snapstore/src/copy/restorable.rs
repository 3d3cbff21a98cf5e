//! Checks that a new Etcd would restore what a copy has selected, and that the copy doesn't stop the backups of a
//! cluster that already uses the target. Reads only names and manifests.

use etcd_storage::chain::SnapshotKind;

use super::{Selection, SnapshotIndex};
use crate::{
    chain::Chain,
    error::{Error, ErrorKind, Result},
    listing::{Listing, StoredSnapshot},
    manifest::SnapshotMetadata,
    name::SnapshotName,
    snapshot_store::SnapshotStore,
};

const REMOVE: &str = "move the target's existing backups away if no Etcd needs them";

/// The source or the target of a copy, with its complete listing.
#[derive(Clone, Copy)]
pub(super) struct Side<'a> {
    pub(super) store: &'a SnapshotStore,
    pub(super) listing: &'a Listing,
}

pub(super) async fn check(source: Side<'_>, target: Side<'_>, selection: &Selection<'_>) -> Result<()> {
    let Some((newest, base)) = selection
        .chains
        .first()
        .and_then(|chain| Some((chain, chain.base?)))
    else {
        // If snapshots were selected but are unusable, the summary names them, which is more exact than this error.
        return if selection.unusable.is_empty() {
            Err(nothing_to_copy(source))
        } else {
            Ok(())
        };
    };
    let names = selection.names().chain(&selection.unusable);
    let end = names.map(|name| name.last_revision).max().unwrap_or(0);
    check_readable(source, end)?;
    check_not_excluded(target, newest)?;
    check_no_competing_snapshot(source, target, base, end).await?;
    check_no_later_cluster(source, target, selection).await
}

fn nothing_to_copy(source: Side<'_>) -> Error {
    let is_base = |stored: &&StoredSnapshot| stored.name.kind == SnapshotKind::Full && stored.is_usable();
    let detail = match source.listing.snapshots.iter().rfind(is_base) {
        Some(full) => format!(
            "the limits on the age and number of backups leave out even the newest full snapshot, {} from \
             {}; raise the limits, or take a full snapshot",
            full.name, full.name.created_on
        ),
        None if source.listing.is_empty() => "the source is empty; check its container and prefix".to_owned(),
        None => "the source has no usable full snapshot; take one, and copy again".to_owned(),
    };
    Error::new(
        ErrorKind::NothingToCopy,
        format!("copy from {}", source.store.location()),
        detail,
    )
}

/// Fails if a snapshot with an unknown compression has revisions after `end`. It isn't copied, and nothing at the
/// target would show that these revisions are missing.
fn check_readable(source: Side<'_>, end: i64) -> Result<()> {
    for unknown in &source.listing.unknown {
        if unknown
            .snapshot_name()
            .is_some_and(|name| name.last_revision > end)
        {
            let detail = format!(
                "{}; take a full snapshot at the source, and copy again",
                unknown.reason
            );
            return Err(Error::new(
                ErrorKind::Corrupt,
                format!("copy {}", unknown.object.key),
                detail,
            ));
        }
    }
    Ok(())
}

fn check_not_excluded(target: Side<'_>, newest: &Chain<'_>) -> Result<()> {
    let present = SnapshotIndex::new(target.listing);
    let needed = newest.snapshots().filter(|stored| stored.is_usable());
    match needed
        .filter_map(|stored| present.get(stored))
        .find(|copy| copy.excluded)
    {
        Some(copy) => Err(conflict(
            target,
            &copy.name,
            "is excluded from restores at the target; remove its x-etcd-snapshot-exclude tag or metadata",
        )),
        None => Ok(()),
    }
}

/// Fails if the target has a snapshot that a restore might prefer, and that isn't part of the selected timeline from
/// `base` to revision `end`.
async fn check_no_competing_snapshot(
    source: Side<'_>,
    target: Side<'_>,
    base: &StoredSnapshot,
    end: i64,
) -> Result<()> {
    let originals = SnapshotIndex::new(source.listing);
    let rank = |name: &SnapshotName| (name.last_revision, name.created_on);
    for stored in target.listing.stored() {
        let competes = match stored.name.kind {
            SnapshotKind::Full => rank(&stored.name) >= rank(&base.name),
            SnapshotKind::Delta => stored.name.last_revision > base.name.last_revision,
        };
        if stored.excluded || !competes {
            continue;
        }
        let is_same_timeline = stored.name.last_revision <= end
            && match originals.get(stored) {
                Some(original) => !original.excluded,
                // A snapshot that only the target has may come from a compaction there.
                None => is_same_cluster(
                    &metadata_or_default(source, base).await?,
                    &metadata_or_default(target, stored).await?,
                ),
            };
        if !is_same_timeline {
            let cause = format!(
                "would be restored in place of the selected backups, which end at revision {end}; {REMOVE}"
            );
            return Err(conflict(target, &stored.name, &cause));
        }
    }
    Ok(())
}

/// Fails if the target has backups of another Etcd that began after a selected cluster.
///
/// Of two clusters with one prefix, the later one stops its backups when it sees new snapshots of the earlier one, and
/// the copied snapshots would look like that. See docs/design/0013-timelines.md#two-clusters-with-the-same-prefix.
async fn check_no_later_cluster(source: Side<'_>, target: Side<'_>, selection: &Selection<'_>) -> Result<()> {
    let originals = SnapshotIndex::new(source.listing);
    let mut selected = Vec::new();
    for chain in &selection.chains {
        if let Some(base) = chain.base {
            selected.push(metadata_or_default(source, base).await?);
        }
    }
    let Some(since) = selected.iter().filter_map(|own| own.owner_since).min() else {
        return Ok(());
    };
    for stored in target.listing.stored() {
        if stored.excluded || stored.name.kind != SnapshotKind::Full || originals.get(stored).is_some() {
            continue;
        }
        let other = metadata_or_default(target, stored).await?;
        let is_related = |own: &SnapshotMetadata| {
            own.cluster_id == other.cluster_id || (own.etcd_uid.is_some() && own.etcd_uid == other.etcd_uid)
        };
        if other.owner_since >= Some(since) && !selected.iter().any(is_related) {
            let cause = format!(
                "in the target belongs to another Etcd, which would stop taking backups when it finds the \
                 copied snapshots under its prefix; {REMOVE}"
            );
            return Err(conflict(target, &stored.name, &cause));
        }
    }
    Ok(())
}

async fn metadata_or_default(side: Side<'_>, stored: &StoredSnapshot) -> Result<SnapshotMetadata> {
    Ok(side.store.metadata(stored).await?.unwrap_or_default())
}

fn is_same_cluster(one: &SnapshotMetadata, other: &SnapshotMetadata) -> bool {
    one.cluster_id.is_some() && one.cluster_id == other.cluster_id && one.etcd_uid == other.etcd_uid
}

fn conflict(target: Side<'_>, name: &SnapshotName, cause: &str) -> Error {
    Error::new(
        ErrorKind::TargetConflict,
        format!("copy to {}", target.store.location()),
        format!("snapshot {name} {cause}, or copy to an empty prefix"),
    )
}
