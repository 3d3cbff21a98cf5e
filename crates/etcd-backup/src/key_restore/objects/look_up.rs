//! Reads what the running cluster has of the candidates, and of the objects that they depend on.

use etcd_client::KeyValue;
use kube_objects::{
    DEFINITIONS, ObjectId, Registry, SERVICES,
    undelete::{Cluster, Stored},
};

use super::moment::Moment;
use crate::{
    etcd::Fault,
    key_restore::{error::KeyRestoreError, live::LiveKeys},
    keyspace::Cursor,
};

/// How many objects are read at a time to learn their encryption key. The first one usually has the wanted key.
const SAMPLES: usize = 8;

pub(super) async fn cluster(moment: &Moment, live: &LiveKeys<'_>) -> Result<Cluster, KeyRestoreError> {
    let (registry, candidates) = (moment.registry(), &moment.candidates);
    let definitions = live.list_all(&registry.folder(DEFINITIONS)).await?;
    let definitions: Vec<_> = definitions.iter().filter_map(|key| registry.id(key)).collect();
    let mut cluster = Cluster::new(candidates, &definitions);
    let mut keys: Vec<_> = candidates
        .related(&cluster)
        .iter()
        .map(|id| registry.key(id))
        .collect();
    if candidates.have_addresses() {
        keys.extend(live.list_all(&registry.folder(SERVICES)).await?);
    }
    for batch in keys.chunks(live.limits().batch_keys()) {
        let read = live.get(batch, |_, found| {
            if let Some(id) = registry.id(found.key()) {
                cluster.add(id, stored(found));
            }
        });
        read.await?;
    }
    for (id, created) in candidates.doubtful(&cluster) {
        if let Some(first) = earlier(&registry.key(id), created, live).await? {
            cluster.add_first_value(id, first.value());
        }
    }
    for (folder, wanted) in candidates.encryption_keys() {
        let prefix = registry.folder(folder);
        let mut next = Some(Cursor::at(prefix.clone()));
        while let Some(cursor) = next.take().filter(|_| !cluster.uses(folder, &wanted)) {
            let page;
            (page, next) = live.list(&cursor, &prefix).await?;
            for batch in page.chunks(SAMPLES.min(live.limits().batch_keys())) {
                if !cluster.uses(folder, &wanted) {
                    live.get(batch, |_, found| cluster.add_sample(folder, found.value()))
                        .await?;
                }
            }
        }
    }
    Ok(cluster)
}

/// Tells the cluster what these objects were at the revision of the preview. Controllers write the status of an object all the
/// time, so its revision alone doesn't say whether the user has seen its content.
pub(super) async fn at_preview(
    cluster: &mut Cluster,
    ids: Vec<ObjectId>,
    revision: i64,
    registry: &Registry,
    live: &LiveKeys<'_>,
) -> Result<(), KeyRestoreError> {
    for id in ids {
        let then = earlier(&registry.key(&id), revision, live).await?;
        cluster.compare_with_preview(id, then.as_ref().map(KeyValue::value));
    }
    Ok(())
}

/// A key as it was at a revision. `None` also if etcd has compacted that revision.
async fn earlier(
    key: &[u8],
    revision: i64,
    live: &LiveKeys<'_>,
) -> Result<Option<KeyValue>, KeyRestoreError> {
    match live.get_one(key, revision).await {
        Err(error) if error.is(Fault::Compacted) => Ok(None),
        found => Ok(found?),
    }
}

fn stored(found: &KeyValue) -> Stored<'_> {
    Stored {
        key: found.key(),
        value: found.value(),
        create_revision: found.create_revision(),
        mod_revision: found.mod_revision(),
        has_lease: found.lease() != 0,
    }
}
