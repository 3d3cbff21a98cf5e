//! What `restore` prints.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
};

use etcd_backup::restore::{Outcome, PinnedPlan, RestoredAuth, RevisionRange, UnusableSnapshot};
use etcd_storage::restore::Restored;
use indicatif::HumanBytes;
use jiff::Timestamp;
use serde::Serialize;

use super::{Args, flags::RestoredCluster, product::Product, wal_dir::DEFAULT_WAL_DIR};
use crate::output::Report;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RestoreReport {
    #[serde(flatten)]
    made: Made,
    revision: i64,
    /// Revision of the restored state: lower than `revision` if that was bumped.
    data_revision: i64,
    base_revision: i64,
    /// The full snapshot, and the deltas.
    snapshots: Vec<String>,
    /// The restored data has the writes up to this time. `None` for a file.
    covered_until: Option<Timestamp>,
    /// Snapshots that could not be used.
    left_out: Vec<UnusableSnapshot>,
    /// Revisions that are lost with them.
    lost: Option<RevisionRange>,
    /// What is wrong with the full snapshot, without a loss of data.
    warning: Option<String>,
    /// `None` for a file, which has its own users and roles.
    authentication: Option<RestoredAuth>,
    /// `None` for a file.
    plan: Option<PinnedPlan>,
    /// What else to know about the data, and about backups that weren't used.
    notes: Vec<String>,
    db_size: u64,
    leases: Leases,
    alarms_dropped: u64,
}

/// Where the product is, and which cluster starts from it.
#[derive(Serialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
enum Made {
    Member {
        data_dir: PathBuf,
        /// `None` if the log is in the data directory.
        wal_dir: Option<PathBuf>,
        cluster_id: String,
        member_id: String,
        initial_cluster_token: String,
    },
    AllMembers {
        data_dir: PathBuf,
        wal_dir: Option<PathBuf>,
        cluster_id: String,
        members: Vec<MadeMember>,
        initial_cluster_token: String,
    },
    Snapshot {
        file: PathBuf,
    },
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct MadeMember {
    name: String,
    member_id: String,
    data_dir: PathBuf,
    wal_dir: Option<PathBuf>,
}

impl Made {
    fn new(args: &Args, new: RestoredCluster, restored: &Restored) -> Self {
        let (cluster_id, initial_cluster_token) = (restored.cluster_id.to_string(), new.token);
        match args.product() {
            Product::Member(path) => Self::Member {
                data_dir: path.to_owned(),
                wal_dir: args.wal_dir.clone(),
                cluster_id,
                member_id: restored.member_id.to_string(),
                initial_cluster_token,
            },
            Product::AllMembers(path) => {
                let members = new.cluster.members().iter().map(|member| MadeMember {
                    name: member.name().to_owned(),
                    member_id: member.id().to_string(),
                    data_dir: path.join(member.name()),
                    wal_dir: args.wal_dir.as_ref().map(|folder| folder.join(member.name())),
                });
                Self::AllMembers {
                    data_dir: path.to_owned(),
                    wal_dir: args.wal_dir.clone(),
                    cluster_id,
                    members: members.collect(),
                    initial_cluster_token,
                }
            }
            Product::Snapshot(path) => Self::Snapshot {
                file: path.to_owned(),
            },
        }
    }

    fn path(&self) -> &Path {
        match self {
            Self::Member { data_dir, .. } | Self::AllMembers { data_dir, .. } => data_dir,
            Self::Snapshot { file } => file,
        }
    }

    /// Prints a warning if `--wal-dir` wasn't given: an etcd that finds its old log beside the new data panics, or
    /// applies no writes.
    fn write_log(&self, out: &mut dyn Write) -> io::Result<()> {
        let (wal_dir, each) = match self {
            Self::Member { wal_dir, .. } => (wal_dir, ""),
            Self::AllMembers { wal_dir, .. } => (wal_dir, ", in a folder for each member"),
            Self::Snapshot { .. } => return Ok(()),
        };
        match wal_dir {
            Some(folder) => writeln!(
                out,
                "Write-ahead log for etcd's --wal-dir: {}{each}",
                folder.display()
            ),
            None => writeln!(
                out,
                "The write-ahead log is in {DEFAULT_WAL_DIR}. If etcd runs with --wal-dir, move this log to \
                 that folder, in place of the old log"
            ),
        }
    }

    fn write_cluster(&self, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Member {
                cluster_id,
                member_id,
                initial_cluster_token: token,
                ..
            } => {
                writeln!(
                    out,
                    "Cluster ID {cluster_id}, member ID {member_id}, token {token}"
                )
            }
            Self::AllMembers {
                cluster_id,
                members,
                initial_cluster_token: token,
                ..
            } => {
                writeln!(out, "Cluster ID {cluster_id}, token {token}")?;
                members.iter().try_for_each(|member| {
                    writeln!(
                        out,
                        "Member {} is in {}",
                        member.member_id,
                        member.data_dir.display()
                    )
                })
            }
            Self::Snapshot { .. } => Ok(()),
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Leases {
    kept: u64,
    created: u64,
    /// IDs, in hex, of leases whose time to live is assumed, because no snapshot has it; at most 1000.
    unknown: Vec<String>,
    unknown_count: u64,
}

impl RestoreReport {
    pub(super) fn new(
        args: &Args,
        new: RestoredCluster,
        snapshots: Vec<String>,
        restored: &Restored,
    ) -> Self {
        let leases = &restored.leases;
        Self {
            made: Made::new(args, new, restored),
            revision: restored.revision,
            data_revision: restored.data_revision,
            base_revision: restored.base_revision,
            snapshots,
            covered_until: None,
            left_out: Vec::new(),
            lost: None,
            authentication: None,
            plan: None,
            notes: leases.warning().into_iter().collect(),
            warning: restored.warnings.text(),
            db_size: restored.db_size,
            leases: Leases {
                kept: leases.kept,
                created: leases.created,
                unknown: leases.unknown.iter().map(|id| format!("{id:016x}")).collect(),
                unknown_count: leases.unknown_count,
            },
            alarms_dropped: restored.alarms_dropped,
        }
    }

    pub(super) fn of_plan(args: &Args, new: RestoredCluster, outcome: Outcome) -> Self {
        let pinned = outcome.pin();
        let Outcome { plan, data, warnings } = outcome;
        let mut report = Self::new(args, new, plan.names(), &data.restored);
        report.notes.extend(warnings);
        Self {
            covered_until: Some(plan.covered_until()),
            left_out: plan.left_out,
            lost: plan.lost,
            authentication: Some(RestoredAuth::of(data.restored.auth, plan.newest_auth)),
            plan: Some(pinned),
            ..report
        }
    }

    pub(super) fn add_note(&mut self, note: &str) {
        self.notes.push(note.to_owned());
    }
}

impl Report for RestoreReport {
    fn table(&self, out: &mut dyn Write) -> io::Result<()> {
        let (path, size) = (self.made.path(), HumanBytes(self.db_size));
        // A bare name like `restored` wouldn't be recognized as a path in the sentence.
        let is_bare = path.is_relative() && !path.starts_with(".") && !path.starts_with("..");
        let dir = format!("{}{}", if is_bare { "./" } else { "" }, path.display());
        let (from, to) = (self.data_revision, self.revision);
        let raised = if to > from {
            format!(", and raised the revision to {to}")
        } else {
            String::new()
        };
        writeln!(out, "Restored revision {from} into {dir} ({size}){raised}")?;
        self.made.write_cluster(out)?;
        self.made.write_log(out)?;
        let base = self.snapshots.first().map_or("", String::as_str);
        let deltas = plain_text::counted(self.snapshots.len() - 1, "delta snapshot");
        let reach = self
            .covered_until
            .map_or_default(|time| format!(", with the writes up to {time:.0}"));
        writeln!(out, "Source: {base} and {deltas}{reach}")?;
        for snapshot in &self.left_out {
            writeln!(out, "left out: {snapshot}")?;
        }
        if let Some(warning) = &self.warning {
            writeln!(out, "warning: {base}: {warning}")?;
        }
        for note in &self.notes {
            writeln!(out, "note: {note}")?;
        }
        if let Some(lost) = &self.lost {
            writeln!(out, "lost: {lost}")?;
        }
        let Leases {
            kept,
            created,
            unknown_count,
            ..
        } = &self.leases;
        if kept + created + unknown_count > 0 {
            writeln!(
                out,
                "Leases: {kept} from the full snapshot, {created} from the deltas, {unknown_count} with an \
                 unknown TTL"
            )?;
        }
        if self.alarms_dropped > 0 {
            writeln!(out, "Alarms cleared: {}", self.alarms_dropped)?;
        }
        Ok(())
    }
}
