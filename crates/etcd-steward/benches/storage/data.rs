//! The data: a full snapshot and deltas of a real etcd, all of it as one full snapshot, a chain of many small
//! deltas, and one with very large values.

use std::{
    fs,
    io::BufWriter,
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use etcd_client::{Client, Txn, TxnOp};
use etcd_storage::{
    bolt::Db,
    compression::{Compression, Encoder},
    delta::Event,
    dump,
    mvcc::KeyValue,
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use snapstore::{Body, SnapshotName};
use testkit::etcd_server::Etcd;

use crate::{
    deltas::{DeltaWriter, encode, format_of, name_of, open_store},
    values::{Load, Values, random_text},
};

/// Number of keys that are written in turn.
const KEYS: f64 = 100_000.0;
const DELTAS: usize = 5;

/// Puts in each revision. One request for each would take most of the time of the benchmark.
const TRANSACTION: u8 = 50;
const MAX_CONCURRENT_REQUESTS: usize = 4;

/// Puts of 1 MiB in one transaction, and revisions of 100 KiB in one delta.
const LARGE_TRANSACTION: i64 = 60;
const LARGE_DELTA: i64 = 800;

/// Deltas of a day at the default period, and the revisions in each.
const DAY_DELTAS: i64 = 4000;
const DAY_REVISIONS: i64 = 10;

#[derive(Debug)]
pub(crate) struct Data {
    pub(crate) store: PathBuf,
    /// All of it as a full snapshot, uncompressed.
    pub(crate) whole: PathBuf,
    /// The store for a day of small deltas.
    pub(crate) day: PathBuf,
    large: PathBuf,
    size: f64,
    values: Values,
    compression: Compression,
}

impl Data {
    pub(crate) fn new(work: &Path, size: f64, values: Values, compression: Compression) -> Self {
        Self {
            store: work.join("store"),
            whole: work.join("whole.db"),
            day: work.join("day"),
            large: work.join("large"),
            size,
            values,
            compression,
        }
    }

    pub(crate) fn count(&self, of_one: f64) -> u64 {
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a number of things")]
        let count = (of_one * self.size) as u64;
        count.max(1)
    }

    pub(crate) fn load_base(&self, etcd: &Etcd) -> Result<()> {
        self.load(etcd, self.values.loads()[0], 0)
    }

    pub(crate) fn load_more(&self, etcd: &Etcd) -> Result<()> {
        self.load(etcd, self.values.loads()[1], 1 << 32)
    }

    #[tokio::main]
    async fn load(&self, etcd: &Etcd, load: Load, seed: u64) -> Result<()> {
        let client = Client::connect([etcd.endpoint()], None).await?;
        let keys = self.count(KEYS);
        let count = self.count(load.puts);
        let transactions = (0..count).step_by(TRANSACTION.into()).map(|first| {
            let put = |number| TxnOp::put(key(number % keys), self.values.value(seed + number, load), None);
            let puts: Vec<_> = (first..count.min(first + u64::from(TRANSACTION)))
                .map(put)
                .collect();
            let mut kv = client.kv_client();
            async move { kv.txn(Txn::new().and_then(puts)).await }
        });
        let responses = stream::iter(transactions).buffer_unordered(MAX_CONCURRENT_REQUESTS);
        responses.try_for_each(|_| async { Ok(()) }).await?;
        Ok(())
    }

    #[tokio::main]
    pub(crate) async fn delete_each_sixth(&self, etcd: &Etcd) -> Result<()> {
        let mut client = Client::connect([etcd.endpoint()], None).await?;
        let numbers: Vec<_> = (0..self.count(KEYS)).step_by(6).collect();
        for numbers in numbers.chunks(TRANSACTION.into()) {
            let deletions: Vec<_> = numbers
                .iter()
                .map(|number| TxnOp::delete(key(*number), None))
                .collect();
            client.txn(Txn::new().and_then(deletions)).await?;
        }
        Ok(())
    }

    /// Makes deltas with manifests of the events after the full snapshot in the store.
    #[tokio::main]
    pub(crate) async fn make_deltas(&self) -> Result<()> {
        let (base, mut writer) = (
            base_of(&self.store)?,
            DeltaWriter::new(&self.store, self.compression)?,
        );
        let mut events = Vec::new();
        dump::for_each_record(&Db::open(&self.whole)?, |key, value| {
            let revision = key.revision.main;
            events.extend((revision > base).then(|| event(revision, value)).flatten());
            Ok(())
        })?;
        let revisions: Vec<_> = events
            .chunk_by(|one, next| one.mod_revision == next.mod_revision)
            .collect();
        for revisions in revisions.chunks(revisions.len().div_ceil(DELTAS)) {
            writer.put(revisions.concat(), Timestamp::now()).await?;
        }
        Ok(())
    }

    /// Adds deltas with manifests to the full snapshot in `day`. The state at their end has keys from all of them.
    pub(crate) async fn make_day(&self) -> Result<()> {
        let (base, mut writer) = (
            base_of(&self.day)?,
            DeltaWriter::new(&self.day, self.compression)?,
        );
        for number in 0..DAY_DELTAS {
            let (first, last) = (
                base + number * DAY_REVISIONS + 1,
                base + (number + 1) * DAY_REVISIONS,
            );
            let event = |revision| Event {
                key: format!("/day/{number}").into_bytes(),
                create_revision: first,
                version: revision - first + 1,
                ..put_of(revision, revision, 1024)
            };
            writer
                .put((first..=last).map(event).collect(), Timestamp::now())
                .await?;
        }
        Ok(())
    }

    /// A chain with ten times the keys in about as many bytes. `compact` has to leave only a full snapshot. Returns its store.
    pub(crate) fn make_many_keys(&self, compact: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
        let (store, keys) = (self.store.with_file_name("many"), self.count(10.0 * KEYS));
        let (base, count) = (link_base(&self.day, &store)?, keys.cast_signed());
        let write = |version: i64, len: usize| {
            let first = base + 1 + (version - 1) * count;
            let events = (0..keys).zip(first..).map(|(number, revision)| Event {
                // Scattered, because a prime shares no factor with the number of keys.
                key: key(number * 611_953 % keys).into_bytes(),
                create_revision: base + 1 + number.cast_signed(),
                version,
                ..put_of(revision, revision, len)
            });
            put_large_delta(&store, self.compression, first..=first + count - 1, events)
        };
        write(1, 400)?;
        compact(&store)?;
        write(2, 300)?;
        Ok(store)
    }

    /// A chain that ends in a large transaction and a large delta. Returns its store.
    pub(crate) fn make_large(&self) -> Result<PathBuf> {
        let base = link_base(&self.store, &self.large)?;
        let puts = (0..LARGE_TRANSACTION).map(|put| put_of(base + 1, put, 1 << 20));
        put_large_delta(&self.large, self.compression, base + 1..=base + 1, puts)?;
        let revisions = base + 2..=base + 1 + LARGE_DELTA;
        let puts = revisions.clone().map(|revision| put_of(revision, 0, 100 << 10));
        put_large_delta(&self.large, self.compression, revisions, puts)?;
        Ok(self.large.clone())
    }
}

pub(crate) fn key(number: u64) -> String {
    format!("/registry/things/default/thing-{number:07}")
}

/// Begins a new store with the only full snapshot of another one, and its manifest. Returns its last revision.
fn link_base(from: &Path, to: &Path) -> Result<i64> {
    fs::create_dir_all(to.join("v2"))?;
    for object in fs::read_dir(from.join("v2"))? {
        let object = object?;
        if object.file_name().to_string_lossy().contains("Full-") {
            fs::hard_link(object.path(), to.join("v2").join(object.file_name()))?;
        }
    }
    base_of(to)
}

/// Last revision of the only full snapshot.
pub(crate) fn base_of(store: &Path) -> Result<i64> {
    let names = fs::read_dir(store.join("v2"))?.map(|entry| Ok(entry?.file_name()));
    let names: Vec<_> = names.collect::<Result<_>>()?;
    let mut fulls = names
        .iter()
        .filter_map(|name| name.to_str()?.parse::<SnapshotName>().ok());
    Ok(fulls
        .find(|name| name.kind == snapstore::SnapshotKind::Full)
        .context("no full snapshot")?
        .last_revision)
}

/// Stores a delta through a file.
#[tokio::main]
async fn put_large_delta(
    folder: &Path,
    compression: Compression,
    revisions: RangeInclusive<i64>,
    events: impl Iterator<Item = Event>,
) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    let sink = Encoder::new(compression, BufWriter::new(file.reopen()?), 2);
    encode(format_of(compression), sink, events)?.into_inner()?;
    let name = name_of(&revisions, Timestamp::now(), compression);
    open_store(folder)?
        .put(&name, Body::from_file(file.path()).await?)
        .await?;
    Ok(())
}

fn event(revision: i64, record: &[u8]) -> Option<Event> {
    let record = KeyValue::parse(record)?;
    Some(Event {
        key: record.key.to_vec(),
        value: record.value.to_vec(),
        create_revision: record.create_revision,
        mod_revision: revision,
        version: record.version,
        time: Some(Timestamp::UNIX_EPOCH),
        ..Event::default()
    })
}

fn put_of(revision: i64, number: i64, len: usize) -> Event {
    Event {
        key: format!("/large/{revision}/{number}").into_bytes(),
        value: random_text(number.unsigned_abs(), len),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        time: Some(Timestamp::UNIX_EPOCH),
        ..Event::default()
    }
}
