//! A week of backups with the default schedules, of a cluster whose writes resemble those of Kubernetes.

use std::{
    collections::HashMap,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use etcd_storage::{
    auth::AuthState,
    compression::{Compression, Encoder},
    delta::{Event, EventKind, Format},
};
use jiff::{SignedDuration, Timestamp};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use snapstore::{
    Body, SnapshotKind, SnapshotName, StoredSnapshot, manifest::SnapshotMetadata, timeline::Record,
};

use crate::{
    data::Data,
    deltas::{DeltaWriter, encode, open_store},
    steward::Steward,
    values::object,
};

const HOURS: i32 = 7 * 24;
const PERIOD: SignedDuration = SignedDuration::from_secs(20);
const DELTAS_PER_HOUR: i32 = 180;
/// With size 1, these take 100 MiB.
const PODS: f64 = 33_000.0;
const WRITES_PER_DELTA: f64 = 400.0;
const LEASES: usize = 100;
const EVENTS: i64 = 4000;

const SECRET: &str = "/registry/secrets/shop/db";
const CONFIG_MAP: &str = "/registry/configmaps/shop/prices";
/// So many hours before the end, the ConfigMap `shop/prices` is deleted. The Secret `shop/db` changes every other day.
const DELETED_BEFORE: i32 = 15;

#[derive(Debug)]
pub(crate) struct Week {
    pub(crate) store: PathBuf,
    /// The stored bytes for each write of the last hour.
    pub(crate) bytes_per_write: u64,
    /// The same for JSON with zstd, without the manifests.
    pub(crate) json_bytes_per_write: u64,
}

impl Week {
    /// Begins with the empty full snapshot in `data.day`, and has `steward` compact each hour into the next one.
    pub(crate) async fn make(data: &Data, steward: Steward<'_>) -> Result<Self> {
        let store = steward.work.join("week");
        fs::create_dir(&store)?;
        let mut time = Timestamp::now() - SignedDuration::from_hours(HOURS.into());
        let mut writer = DeltaWriter::new(&store, Compression::Zstd)?;
        writer.metadata = SnapshotMetadata {
            cluster_id: Some("a1".to_owned()),
            owner_since: Some(time),
            auth_state: Some(AuthState::INITIAL),
            ..SnapshotMetadata::default()
        };
        let record = Record {
            id: "a1".to_owned(),
            since: time,
            ..Record::default()
        };
        writer.store.put_record(&record).await?;
        put_as_scheduled(&writer, &data.day, time).await?;
        let mut cluster = Cluster::new(data.count(PODS));
        let (mut writes, mut bytes, mut json_bytes) = (0, 0, 0);
        for hours_left in (0..HOURS).rev() {
            for delta in 0..DELTAS_PER_HOUR {
                time += PERIOD;
                if delta == 0 {
                    cluster.change_the_shop(hours_left, time);
                }
                let events = cluster.write(data.count(WRITES_PER_DELTA), time);
                if hours_left == 0 {
                    let sink = Encoder::fastest(Compression::Zstd, Vec::new());
                    writes += events.len() as u64;
                    json_bytes += encode(Format::Json, sink, &events)?.len() as u64;
                }
                let size = writer.put(events, time).await?;
                bytes += if hours_left == 0 { size } else { 0 };
            }
            steward.compact_and_keep(&store)?;
            let compacted = put_as_scheduled(&writer, &store, time).await?;
            for object in compacted.manifest.iter().chain([&compacted.object]) {
                writer.store.delete(object).await?;
            }
        }
        Ok(Self {
            store,
            bytes_per_write: bytes / writes,
            json_bytes_per_write: json_bytes / writes,
        })
    }

    /// The last second before a full snapshot that ends the chain with the most deltas.
    pub(crate) async fn thinnest_time(&self) -> Result<Timestamp> {
        let listing = open_store(&self.store)?.list().await?;
        let chains = listing
            .snapshots
            .split_inclusive(|stored| stored.name.kind == SnapshotKind::Full);
        let end = chains.max_by_key(|chain| chain.len()).and_then(<[_]>::last);
        Ok(end.context("no chain")?.name.created_on - SignedDuration::from_secs(1))
    }
}

/// Stores the newest full snapshot in `folder` again, as if the schedule had taken it at `time`. Returns the original.
async fn put_as_scheduled(writer: &DeltaWriter, folder: &Path, time: Timestamp) -> Result<StoredSnapshot> {
    let source = open_store(folder)?;
    let mut snapshots = source.list_newest().await?.snapshots.into_iter();
    let full = snapshots.rfind(|stored| stored.name.kind == SnapshotKind::Full);
    let full = full.context("no full snapshot")?;
    let metadata = SnapshotMetadata {
        keys: source.metadata(&full).await?.context("no manifest")?.keys,
        scheduled: Some(true),
        ..writer.metadata.clone()
    };
    let name = SnapshotName::full(full.name.last_revision, time, full.name.compression);
    let body = Body::from_file(Path::new(&full.object.key)).await?;
    writer.store.put(&name, body.with_metadata(|| metadata)).await?;
    Ok(full)
}

/// Of ten writes, eight change the status of a pod, one renews a Lease, and one creates or deletes an Event.
struct Cluster {
    random: StdRng,
    pods: Vec<Vec<u8>>,
    /// The creation and the version of each key.
    keys: HashMap<String, (i64, i64)>,
    revision: i64,
    events: i64,
    unstored: Vec<Event>,
}

impl Cluster {
    fn new(pods: u64) -> Self {
        Self {
            random: StdRng::seed_from_u64(0),
            pods: (0..pods).map(object).collect(),
            keys: HashMap::new(),
            revision: 1,
            events: 0,
            unstored: Vec::new(),
        }
    }

    fn write(&mut self, count: u64, time: Timestamp) -> Vec<Event> {
        if self.keys.len() < self.pods.len() {
            (0..self.pods.len()).for_each(|pod| self.update_pod(pod, time - PERIOD / 2));
        }
        for number in 0..count {
            let time = time
                - SignedDuration::from_micros(
                    self.random.random_range(0..1000) + 1000 * (count - number).cast_signed(),
                );
            match self.random.random_range(0..20) {
                0 | 1 => {
                    let node = self.random.random_range(0..LEASES);
                    let value =
                        format!(r#"{{"metadata":{{"name":"node-{node}"}},"spec":{{"renewTime":"{time}"}}}}"#);
                    self.put(
                        format!("/registry/leases/kube-node-lease/node-{node}"),
                        value.into(),
                        time,
                    );
                }
                2 => self.replace_an_event(time),
                // Most writes go to a few busy objects.
                busy => {
                    let among = if busy < 17 {
                        self.pods.len().div_ceil(300)
                    } else {
                        self.pods.len()
                    };
                    let pod = self.random.random_range(0..among);
                    self.update_pod(pod, time);
                }
            }
        }
        self.unstored.split_off(0)
    }

    fn update_pod(&mut self, pod: usize, time: Timestamp) {
        let status = format!(
            r#","status":{{"lastProbeTime":"{time}","observed":"{:x}"}}}}"#,
            self.random.random::<u64>()
        );
        let value = [&self.pods[pod], status.as_bytes()].concat();
        self.put(format!("/registry/pods/team-{}/pod-{pod}", pod % 50), value, time);
    }

    fn replace_an_event(&mut self, time: Timestamp) {
        let key = |number: i64| format!("/registry/events/team-{}/event-{number:x}", number % 50);
        self.events += 1;
        let value = format!(
            r#"{{"metadata":{{"uid":"{:x}"}},"reason":"Pulled","firstTimestamp":"{time}"}}"#,
            self.random.random::<u128>()
        );
        self.put(key(self.events), value.into(), time);
        self.delete(&key(self.events - EVENTS), time);
    }

    fn change_the_shop(&mut self, hours_left: i32, time: Timestamp) {
        let time = time - PERIOD / 2;
        let object = |kind, name| {
            let metadata = format!(r#"{{"name":"{name}","namespace":"shop","uid":"{name}"}}"#);
            format!(
                r#"{{"apiVersion":"v1","kind":"{kind}","metadata":{metadata},"data":{{"hour":"{hours_left:04}"}}}}"#
            )
        };
        if hours_left % 48 == (HOURS - 1) % 48 {
            self.put(SECRET.to_owned(), object("Secret", "db").into(), time);
            self.put(CONFIG_MAP.to_owned(), object("ConfigMap", "prices").into(), time);
        }
        if hours_left + 1 == DELETED_BEFORE {
            self.delete(CONFIG_MAP, time);
        }
    }

    fn put(&mut self, key: String, value: Vec<u8>, time: Timestamp) {
        self.revision += 1;
        let (create_revision, version) = self.keys.entry(key.clone()).or_insert((self.revision, 0));
        *version += 1;
        self.unstored.push(Event {
            key: key.into_bytes(),
            value,
            create_revision: *create_revision,
            mod_revision: self.revision,
            version: *version,
            time: Some(time),
            ..Event::default()
        });
    }

    fn delete(&mut self, key: &str, time: Timestamp) {
        if self.keys.remove(key).is_some() {
            self.revision += 1;
            self.unstored.push(Event {
                kind: EventKind::Delete,
                key: key.into(),
                mod_revision: self.revision,
                time: Some(time),
                ..Event::default()
            });
        }
    }
}
