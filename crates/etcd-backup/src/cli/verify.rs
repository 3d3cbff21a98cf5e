//! `verify`: reads snapshots to their end, and says whether the newest state can be restored.

mod report;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use snapstore::{
    Listing, ManifestIndex, SnapshotName, SnapshotStore, StoredSnapshot,
    chain::{self, Chain},
};

use self::report::{ChainView, NewestState, SnapshotVerdict, VerifyReport};
use super::{error::CliError, exit::Exit, progress::ProgressBar, store::CommonArgs};
use crate::{
    restore::{Backups, Plan, Purpose, Rules},
    verify::{Verdict, verify_snapshots},
};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pub(super) common: CommonArgs,
    /// Verify all snapshots, not only the newest full one and its deltas.
    #[arg(long)]
    all: bool,
    /// If several Etcds have stored their backups in the same place: the UID of the one to verify.
    #[arg(long, value_name = "UID")]
    etcd_uid: Option<String>,
}

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    let store = args.common.store.open()?;
    let listing = if args.all {
        store.list().await?
    } else {
        store.list_newest().await?
    };
    // A missing key is reported for each snapshot that needs it.
    let rules = Rules::newest(Purpose::Survey, args.etcd_uid.as_deref());
    let mut backups = Backups::of_listing(&store, listing.clone(), rules).await?;
    let timelines = timelines(&store, listing, &backups, &args).await?;
    let mut chains: Vec<_> = timelines
        .iter()
        .flat_map(|snapshots| chain::group(snapshots, |snapshot| !snapshot.excluded).0)
        .collect();
    if !args.all {
        chains = chains.split_off(chains.len().saturating_sub(1));
    }
    let snapshots_of = |(index, chain): (usize, &Chain<'_>)| {
        let snapshots = chain.snapshots().filter(|stored| !stored.excluded);
        snapshots
            .map(|stored| (index, stored.clone()))
            .collect::<Vec<_>>()
    };
    let snapshots: Vec<_> = chains.iter().enumerate().flat_map(snapshots_of).collect();
    let mut views: Vec<_> = chains.iter().map(ChainView::new).collect();
    let mut results = Results::default();
    for (index, stored, verdict) in verify_all(&store, snapshots).await {
        results.add(&mut backups, &stored, &verdict);
        views[index]
            .snapshots
            .push(SnapshotVerdict::new(&stored, verdict));
    }
    // If snapshots are damaged, the plan has others in their place, which must be verified too.
    let plan = loop {
        let plan = match backups.plan().await {
            Err(refusal) if refusal.is_damage() => break Err(refusal),
            plan => plan?,
        };
        let unverified = plan
            .snapshots()
            .map(|snapshot| &snapshot.stored)
            .filter(|stored| !results.has(stored));
        let unverified: Vec<_> = unverified.map(|stored| (0, stored.clone())).collect();
        if unverified.is_empty() {
            break Ok(plan);
        }
        let mut others = ChainView::default();
        for (_, stored, verdict) in verify_all(&store, unverified).await {
            results.add(&mut backups, &stored, &verdict);
            others.snapshots.push(SnapshotVerdict::new(&stored, verdict));
        }
        views.insert(0, others);
    };
    let newest = NewestState::new(&plan, |plan| results.last_revision(plan));
    let report = VerifyReport {
        store: store.location().to_owned(),
        chains: views,
        newest,
    };
    args.common.output.print(&report)?;
    Ok(report.exit())
}

/// The snapshots to verify. If an Etcd is named, those of each of its clusters form a timeline of their own, because
/// no chain leads from one cluster to the next. The timeline that a restore uses comes last.
async fn timelines(
    store: &SnapshotStore,
    listing: Listing,
    backups: &Backups,
    args: &Args,
) -> Result<Vec<Vec<StoredSnapshot>>, CliError> {
    let (mut snapshots, others) = (listing.snapshots, backups.of_other_clusters());
    let Some(etcd_uid) = args.etcd_uid.as_deref().filter(|_| !others.is_empty()) else {
        return Ok(vec![snapshots]);
    };
    if !args.all {
        snapshots.retain(|stored| !others.contains(&stored.name));
        return Ok(vec![snapshots]);
    }
    // The catalog knows the clusters of all full snapshots, but not those of older deltas.
    let mut manifests = ManifestIndex::default();
    manifests.look_up(store, snapshots.iter().collect()).await?;
    let other_clusters: BTreeSet<_> = others
        .iter()
        .filter_map(|name| manifests.cluster_of(name))
        .collect();
    let mut origins = backups.origins();
    origins.retain(|origin| other_clusters.contains(origin.cluster.as_str()));
    origins.sort_by_key(|origin| origin.since);
    let mut timelines = Vec::new();
    for origin in origins {
        let timeline = snapshots
            .extract_if(.., |stored| {
                manifests.cluster_of(&stored.name) == Some(&origin.cluster)
            })
            .collect();
        if origin.was_run_by(etcd_uid) {
            timelines.push(timeline);
        }
    }
    timelines.push(snapshots);
    Ok(timelines)
}

/// The last revision of each snapshot that was verified; `None` if it isn't intact.
#[derive(Debug, Default)]
struct Results(HashMap<SnapshotName, Option<i64>>);

impl Results {
    fn add(&mut self, backups: &mut Backups, stored: &StoredSnapshot, verdict: &Verdict) {
        if let Verdict::Damaged { reason } = verdict {
            backups.mark_damaged(&stored.name.to_string(), reason);
        }
        let revision = match verdict {
            Verdict::Intact { revision, .. } => Some(*revision),
            Verdict::Damaged { .. } | Verdict::Unknown { .. } => None,
        };
        self.0.insert(stored.name.clone(), revision);
    }

    fn has(&self, stored: &StoredSnapshot) -> bool {
        self.0.contains_key(&stored.name)
    }

    /// The last revision of a plan; `None` unless all its snapshots are intact.
    fn last_revision(&self, plan: &Plan) -> Option<i64> {
        let revisions: Option<Vec<i64>> = plan
            .snapshots()
            .map(|snapshot| self.0.get(&snapshot.stored.name).copied().flatten())
            .collect();
        revisions?.into_iter().max()
    }
}

/// Verifies snapshots, each with the index of its chain. Keeps their order.
async fn verify_all(
    store: &Arc<SnapshotStore>,
    snapshots: Vec<(usize, StoredSnapshot)>,
) -> Vec<(usize, StoredSnapshot, Verdict)> {
    let bytes = snapshots.iter().map(|(_, stored)| stored.object.size).sum();
    let bar = ProgressBar::new(bytes, "verifying");
    let stored: Vec<_> = snapshots.iter().map(|(_, stored)| stored).collect();
    let mut verdicts = Vec::new();
    let add = |index: usize, verdict| {
        let (chain, stored) = snapshots[index].clone();
        bar.add(stored.object.size);
        verdicts.push((chain, stored, verdict));
    };
    verify_snapshots(store, &stored, add).await;
    verdicts
}
