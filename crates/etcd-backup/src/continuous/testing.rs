//! Values for the tests of backups.

use std::sync::Arc;

use jiff::Timestamp;
use snapstore::{
    Layout, Object, Provider, SnapshotStore, StoreConfig, StoredSnapshot,
    ending::Ending,
    manifest::Signing,
    timeline::{Timeline, guess},
};

use super::findings::precedence::ClusterBackups;

pub(super) fn local_store(folder: &tempfile::TempDir) -> Arc<SnapshotStore> {
    let config = StoreConfig::new(Provider::Local, folder.path().to_string_lossy(), "");
    Arc::new(config.open(&Signing::default()).unwrap())
}

/// A snapshot without a manifest, as a store lists it.
pub(super) fn stored(name: &str) -> StoredSnapshot {
    StoredSnapshot {
        name: name.parse().unwrap(),
        layout: Layout::V2,
        object: Object {
            key: name.to_owned(),
            size: 100,
            etag: None,
            last_modified: None,
            version: None,
            immutable_until: None,
        },
        excluded: false,
        manifest: None,
    }
}

pub(super) fn second(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

/// An empty `uid` stands for none.
pub(super) fn timeline(cluster: &str, uid: &str, since: i64) -> Timeline {
    Timeline {
        id: cluster.to_owned(),
        etcd_uid: (!uid.is_empty()).then(|| uid.to_owned()),
        since: second(since),
        until: second(since),
        ..Timeline::default()
    }
}

pub(super) fn cluster_backups(timeline: &Timeline, first: i64, newest: i64) -> ClusterBackups {
    ClusterBackups {
        timeline: Timeline {
            until: second(newest),
            newest: "Full-00000000-00000007-1700000000".parse().ok(),
            ..timeline.clone()
        },
        first_stored: second(first),
        newest_stored: second(newest),
        newest_name: "Full-00000000-00000007-1700000000".to_owned(),
        silent_for: std::time::Duration::ZERO,
        ending: Ending::default(),
    }
}

/// Gives the timelines the records that a reader would guess.
pub(super) fn recorded<const N: usize>(mut timelines: [Timeline; N]) -> [Timeline; N] {
    guess::records(&mut timelines);
    timelines
}
