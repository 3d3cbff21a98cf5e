//! Builds the source for a restore of Kubernetes' objects: reads them from the backups, looks up what they depend on in
//! the cluster, and puts them into the order of [`kube_storage::undelete`]. From there on they are restored like any
//! keys.
//!
//! See docs/design/0060-kubernetes-objects.md.

mod deleted;

use std::io;

use etcd_backup::{
    keys::Selection,
    restore::{Backups, RestorePoint, Rules},
};
use kube_storage::{
    DEFINITIONS, SERVICES, Selector,
    undelete::{Candidates, Cluster, Search},
};
use tokio::task::spawn_blocking;

use super::{
    KeyRestore, Mode,
    error::KeyRestoreError,
    live::LiveKeys,
    source::{self, Found, Source},
};
use crate::operations::ProgressReporter;

/// Returns the source, and the keys whose deletion during the restore matters.
pub(super) async fn read(
    restore: &KeyRestore,
    selector: &Selector,
    rules: Rules,
    live: &LiveKeys<'_>,
    progress: &ProgressReporter,
) -> Result<(Source, Selection), KeyRestoreError> {
    let site = &restore.site;
    let mut selector = selector.clone().with_contents();
    if selector.needs_definitions() {
        let folder = Selection::Prefix(selector.registry().folder(DEFINITIONS));
        let definitions = Found::read(site, &folder, rules.clone(), progress).await?;
        for definition in definitions.keys {
            let (key, version) = definition?;
            selector.define(&key, &version.value);
        }
    }
    let filter = selector.clone();
    let selection = Selection::filtered(selector.registry().prefix(), move |key, _| {
        Search::concerns(&filter, key)
    });
    let (found, candidates) = if rules.point == RestorePoint::Latest {
        let until = match &restore.consent {
            Some(consent) => consent.source_revision,
            None => {
                site.wait_for_deletions(&selection, &rules, live.revision().await?)
                    .await?
            }
        };
        let mut backups = Backups::open(&site.store, rules.clone()).await?;
        let timeline = backups.chosen_timeline().await?;
        let reader = deleted::Reader {
            site,
            selector: &selector,
            selection: &selection,
            rules: Rules { timeline, ..rules },
            until,
            progress,
        };
        reader.read().await?
    } else {
        let found = Found::read(site, &selection, rules, progress).await?;
        let revision = found.revision;
        with_candidates(found, &selector)
            .await?
            .ok_or_else(|| KeyRestoreError::NoObjects {
                revision,
                near_names: selector.near_names(),
            })?
    };
    let cluster = look_up(&selector, &candidates, live, site.limits.batch_keys()).await?;
    let plan = candidates.plan(&cluster, restore.mode != Mode::Missing)?;
    let (query, _stop_on_drop) = source::query(site, selection.clone(), progress);
    let mut source = Source::new(found).await?;
    source.follow(plan, query).await?;
    Ok((source, selection))
}

/// Decodes the selected objects among the keys. `None` if there is none.
async fn with_candidates(
    mut found: Found,
    selector: &Selector,
) -> Result<Option<(Found, Candidates)>, KeyRestoreError> {
    let mut candidates = Candidates::new(selector.clone());
    let decoded = spawn_blocking(move || {
        // Each further pass adds the definitions and the dependents of the objects that the last one has found.
        let mut known = None;
        while known.replace(candidates.len()) != Some(candidates.len()) {
            found.keys.rewind()?;
            for entry in &mut found.keys {
                let (key, version) = entry?;
                candidates.offer(&key, &version.value)?;
            }
        }
        Ok((!candidates.is_empty()).then_some((found, candidates)))
    });
    decoded.await.map_err(io::Error::from)?
}

/// Reads what the cluster has of the objects, their namespaces, owners and volumes, and of the Services that may have their
/// addresses.
async fn look_up(
    selector: &Selector,
    candidates: &Candidates,
    live: &LiveKeys<'_>,
    batch_keys: usize,
) -> Result<Cluster, KeyRestoreError> {
    let (registry, mut cluster) = (selector.registry(), Cluster::default());
    let definitions = live.list_all(&registry.folder(DEFINITIONS)).await?;
    cluster.definitions = definitions.iter().filter_map(|key| registry.id(key)).collect();
    let mut keys: Vec<_> = candidates
        .related(&cluster)
        .iter()
        .map(|id| registry.key(id))
        .collect();
    if candidates.have_addresses() {
        keys.extend(live.list_all(&registry.folder(SERVICES)).await?);
    }
    for batch in keys.chunks(batch_keys) {
        let read = live.get(batch, |_, found| {
            if let Some(id) = registry.id(found.key()) {
                cluster.add(id, found.value());
            }
        });
        read.await?;
    }
    Ok(cluster)
}
