//! `list`: prints what a store has.

mod timelines;

use std::{
    io::{self, Write},
    sync::Arc,
};

use etcd_backup::indexes::{Indexes, StandIn};
use futures::future::join_all;
use indicatif::HumanBytes;
use serde::Serialize;
use snapstore::{
    Object, SnapshotKind, SnapshotStore, StoredSnapshot,
    timeline::{Gathering, Timeline},
};
use tracing::warn;

use super::{
    error::CliError,
    exit::Exit,
    output::{Report, SnapshotView},
    store::CommonArgs,
};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

#[derive(Serialize)]
struct ListReport {
    store: String,
    timelines: Vec<timelines::TimelineView>,
    /// Ascending by last revision.
    snapshots: Vec<ListedSnapshot>,
    /// Parts of unfinished uploads.
    chunks: Vec<ObjectView>,
    /// Manifests without their snapshots.
    orphans: Vec<ObjectView>,
    /// Objects whose names aren't those of snapshots.
    unknown: Vec<UnknownObject>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedSnapshot {
    #[serde(flatten)]
    snapshot: SnapshotView,
    /// Absent if the snapshot isn't encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    encryption_key: Option<KeyView>,
    /// Absent unless the manifest of a full snapshot says it.
    #[serde(skip_serializing_if = "Option::is_none")]
    scheduled: Option<bool>,
    /// Absent unless the manifest names it.
    #[serde(skip_serializing_if = "Option::is_none")]
    timeline: Option<String>,
}

/// The key that opens a snapshot. All is null if that isn't known.
#[derive(Default, Serialize)]
struct KeyView {
    /// The name that its entry in the Secret had.
    name: Option<String>,
    /// Its public key.
    recipient: Option<String>,
    /// Whether it is among the keys that this command was given.
    available: Option<bool>,
}

impl ListedSnapshot {
    /// Also returns what the manifest says about the timeline.
    async fn read(
        store: &SnapshotStore,
        stored: &StoredSnapshot,
        stand_in: Option<StandIn>,
        recipients: Option<&[String]>,
    ) -> (Self, Option<Timeline>) {
        let metadata = match stand_in {
            Some(stand_in) => Ok(stand_in.manifest.claimed().cloned()),
            None => store.metadata(stored).await,
        };
        let mut timeline = None;
        let (encryption_key, scheduled) = match metadata {
            Ok(Some(metadata)) => {
                timeline = Timeline::of_snapshot(&stored.name, &metadata);
                let key = metadata.encryption.map(|wanted| KeyView {
                    available: recipients.map(|recipients| recipients.contains(&wanted.recipient)),
                    name: Some(wanted.key),
                    recipient: Some(wanted.recipient),
                });
                (key, metadata.scheduled)
            }
            Ok(None) => (
                store
                    .is_encrypted(stored)
                    .await
                    .unwrap_or(true)
                    .then(KeyView::default),
                None,
            ),
            // The right to list a store is enough to see its snapshots.
            Err(error) => {
                warn!(name = %stored.name, %error, "can't tell which key the snapshot is encrypted with");
                (Some(KeyView::default()), None)
            }
        };
        let listed = Self {
            snapshot: SnapshotView::new(stored),
            encryption_key,
            scheduled,
            timeline: timeline.as_ref().map(|timeline| timeline.id.clone()),
        };
        (listed, timeline)
    }

    fn key(&self) -> &str {
        self.encryption_key
            .as_ref()
            .map_or("-", |key| key.name.as_deref().unwrap_or("unknown"))
    }
}

#[derive(Serialize)]
struct ObjectView {
    key: String,
    size: u64,
}

impl ObjectView {
    fn new(object: Object) -> Self {
        Self {
            key: object.key,
            size: object.size,
        }
    }
}

#[derive(Serialize)]
struct UnknownObject {
    key: String,
    size: u64,
    reason: String,
}

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    let report = describe(&args.common.store.open()?).await?;
    args.common.output.print(&report)?;
    Ok(Exit::Done)
}

async fn describe(store: &Arc<SnapshotStore>) -> Result<ListReport, CliError> {
    let listing = store.list().await?;
    let recipients = store.encryption().recipients().ok();
    let (mut snapshots, mut timelines) = (Vec::new(), Gathering::default());
    let mut indexes = Indexes::without_events(store, listing.indexes);
    let mut newest_first = listing.snapshots.iter().rev();
    while newest_first.len() > 0 {
        let group = indexes.next_group(&mut newest_first).await.into_iter();
        let reads = group
            .map(|(stored, stand_in)| ListedSnapshot::read(store, stored, stand_in, recipients.as_deref()));
        let (listed, named): (Vec<_>, Vec<_>) = join_all(reads).await.into_iter().unzip();
        snapshots.extend(listed);
        for timeline in named.into_iter().flatten() {
            timelines.add(timeline, ());
        }
    }
    snapshots.reverse();
    let timelines = timelines.finish(&listing.records);
    let fulls = listing
        .snapshots
        .iter()
        .zip(&snapshots)
        .filter(|(stored, _)| stored.name.kind == SnapshotKind::Full);
    let fulls: Vec<_> = fulls
        .filter_map(|(stored, listed)| Some((stored.name.created_on, listed.timeline.as_deref()?)))
        .collect();
    let timelines = timelines::tree(&timelines, &fulls);
    let chunks = listing
        .chunks
        .into_iter()
        .map(|chunk| ObjectView::new(chunk.object));
    let orphans = listing
        .orphaned_manifests
        .into_iter()
        .map(|orphan| ObjectView::new(orphan.object));
    let unknown = listing.unknown.into_iter().map(|unknown| UnknownObject {
        key: unknown.object.key,
        size: unknown.object.size,
        reason: unknown.reason.to_string(),
    });
    Ok(ListReport {
        store: store.location().to_owned(),
        timelines,
        snapshots,
        chunks: chunks.collect(),
        orphans: orphans.collect(),
        unknown: unknown.collect(),
    })
}

impl Report for ListReport {
    fn table(&self, out: &mut dyn Write) -> io::Result<()> {
        timelines::print(&self.timelines, out)?;
        let rows = self.snapshots.iter().map(|listed| {
            let snapshot = &listed.snapshot;
            [
                snapshot.name.clone(),
                format!("{}-{}", snapshot.start_revision, snapshot.last_revision),
                snapshot.created.to_string(),
                HumanBytes(snapshot.size).to_string(),
                listed.key().to_owned(),
                remarks(listed).join(", "),
            ]
        });
        terminal::write_table(
            out,
            ["NAME", "REVISIONS", "CREATED", "SIZE", "KEY", "REMARKS"],
            rows,
        )?;
        for UnknownObject { key, reason, .. } in &self.unknown {
            writeln!(out, "unknown object: {key}: {reason}")?;
        }
        for ObjectView { key, .. } in &self.orphans {
            writeln!(out, "manifest without its snapshot: {key}")?;
        }
        if !self.chunks.is_empty() {
            let chunks = plain_text::counted(self.chunks.len(), "chunk");
            writeln!(out, "{chunks} of unfinished uploads")?;
        }
        Ok(())
    }
}

fn remarks(listed: &ListedSnapshot) -> Vec<String> {
    let (snapshot, key) = (&listed.snapshot, listed.encryption_key.as_ref());
    let mut remarks = Vec::new();
    for (holds, remark) in [
        (key.is_some_and(|key| key.available == Some(false)), "key missing"),
        (listed.scheduled == Some(true), "scheduled"),
        (snapshot.r#final, "final"),
        (snapshot.excluded, "excluded"),
        (snapshot.layout == "v1", "v1"),
    ] {
        remarks.extend(holds.then(|| remark.to_owned()));
    }
    remarks.extend(
        snapshot
            .immutable_until
            .map(|until| format!("locked until {until}")),
    );
    remarks
}
