//! Whether the store has backups, and whether a database beside a damaged log is newer than they are.

use etcd_storage::validate::DatabaseSummary;
use service::error_chain;

use super::{peer_volumes::PeerVolume, validation_cache::ValidationCache};
use crate::{
    bootstrap::{
        backup_source::{BackupSource, catalog_of_etcd},
        decision::input::StoredBackups,
    },
    member::MemberContext,
    volume::contents::VolumeContents,
};

pub(super) async fn stored_backups(source: Option<&BackupSource>, notes: &mut Vec<String>) -> StoredBackups {
    let Some(source) = source else {
        return StoredBackups::NoStore;
    };
    match source.store.list().await {
        Ok(listing) if listing.is_empty() => StoredBackups::Absent,
        // Objects that this version doesn't know may be backups of a newer one, and a manifest is left of a
        // backup that was there: the cluster must not start empty.
        Ok(_) => StoredBackups::Present,
        Err(error) => unknown(source, &error, notes),
    }
}

fn unknown(source: &BackupSource, error: &snapstore::Error, notes: &mut Vec<String>) -> StoredBackups {
    let (location, error) = (source.store.location(), error_chain(error));
    notes.push(match &source.endpoint {
        Some(endpoint) => format!("backup store {location} at {endpoint}: {error}"),
        None => format!("backup store {location}: {error}"),
    });
    StoredBackups::Unknown
}

/// The last revision of the database in this member's damaged data directory; 0 if the database is damaged too. One
/// that can't be read to its end may be intact.
pub(super) async fn intact_revision(context: &MemberContext, cache: &mut ValidationCache) -> i64 {
    if let Some(revision) = cache.intact_revision {
        return revision;
    }
    let data_dir = context.data_dir.clone();
    let check = tokio::task::spawn_blocking(move || {
        let database = DatabaseSummary::read(&data_dir)?;
        let is_damaged = matches!(database.find_damage(&data_dir), Ok(Some(_)));
        (!is_damaged).then_some(database.revision)
    });
    *cache
        .intact_revision
        .insert(check.await.ok().flatten().unwrap_or(0))
}

/// Compares backups that are present with the databases in damaged data directories. The first member restores its
/// own database if that is the newest, so only a newer one of another member is in the way.
pub(super) async fn compare_with_databases(
    context: &MemberContext,
    source: &BackupSource,
    peers: &[PeerVolume],
    notes: &mut Vec<String>,
) -> StoredBackups {
    let (contents, position) = context.volume_contents.get_with_position();
    let own = PeerVolume {
        member: context.member.name.clone(),
        contents,
        applied_index: position.applied_index,
        revision: position.revision,
    };
    let first = context.cluster.members.first().map(|first| &first.name);
    let is_first = |volume: &PeerVolume| Some(&volume.member) == first;
    let newest = peers
        .iter()
        .chain([&own])
        .filter(|volume| volume.contents == VolumeContents::Damaged && volume.revision > 0)
        .max_by_key(|volume| (volume.revision, is_first(volume)));
    let Some(PeerVolume { member, revision, .. }) = newest.filter(|newest| !is_first(newest)) else {
        return StoredBackups::Present;
    };
    let catalog = catalog_of_etcd(&source.store, &context.cluster.uid).await;
    match catalog.map(|catalog| catalog.last_revision()) {
        Ok(stored) if stored >= *revision => StoredBackups::Present,
        Ok(stored) => {
            notes.push(format!(
                "the database of {member} has revision {revision}, and the backups end at {stored}"
            ));
            StoredBackups::Behind
        }
        Err(error) => unknown(source, &error, notes),
    }
}
