//! The flags of `restore`: the state to restore, the directory, and the new cluster.

use std::path::{Path, PathBuf};

use crc32c::crc32c_append;
use etcd_backup::restore::{
    Destination, OnDamage, Purpose, Rules, unique_cluster_token, unreached_raft_index,
};
use etcd_storage::{
    cluster::NewCluster, full::IntegrityOverrides, mvcc::MAX_START_REVISION, schema::MinorVersion,
};
use jiff::Timestamp;
use user_input::time_flags::{self, RestorePoint};

use super::product::Product;
use crate::{TimelineArgs, error::CliError, output::Output, store::StoreArgs};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pub(super) store: StoreArgs,
    #[command(flatten)]
    pub(crate) output: Output,
    /// Restore a full snapshot from this file instead of a store. The file may be compressed or encrypted. With
    /// --skip-hash-check, it may also be the database file of a stopped etcd.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["provider", "RestorePointArgs", "timeline", "fallback"])]
    pub(super) db: Option<PathBuf>,
    /// The data directory to create. It must be empty or missing, and may be a mount point with lost+found.
    #[arg(long, short = 'd', required_unless_present = "to_snapshot")]
    data_dir: Option<PathBuf>,
    /// The folder to create for the write-ahead log, if etcd runs with --wal-dir. It must be empty or missing. With
    /// --all-members, each member gets a subfolder. By default the log is in member/wal of the data directory.
    #[arg(long, conflicts_with = "to_snapshot")]
    pub(super) wal_dir: Option<PathBuf>,
    /// Create the data directories of all members of --initial-cluster, as subfolders of --data-dir that are named
    /// after the members.
    #[arg(long, requires = "initial_cluster", conflicts_with = "name")]
    all_members: bool,
    /// Create one snapshot file in place of a data directory, for `etcdutl snapshot restore` or k3s.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["data_dir", "all_members", "ClusterArgs"])]
    to_snapshot: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    pub(super) point: RestorePointArgs,
    #[command(flatten)]
    timeline: TimelineArgs,
    /// If snapshots are damaged or missing, restore the newest state without them. Later revisions are lost.
    #[arg(long)]
    pub(super) fallback: bool,
    /// If the newest transaction of the full snapshot is damaged, restore the state before it. Later writes
    /// are lost.
    #[arg(long)]
    pub(super) use_previous_meta: bool,
    /// Restore a full snapshot with a wrong SHA-256 or without one, such as the database of a data directory.
    /// The structure of the database is still checked, but the values can't be.
    #[arg(long)]
    pub(super) skip_hash_check: bool,
    /// Restore even if authentication was enabled after the full snapshot was taken. Authentication is then off in
    /// the restored data, so anybody can read it.
    #[arg(long)]
    pub(super) without_authentication: bool,
    /// Raise the revision by this number and mark all earlier revisions as compacted, so that watches and caches
    /// notice the restore. The revision must stay below 2^62. By default the revision is raised above any that
    /// clients can have seen. Members that are restored by separate commands need the same number: without this
    /// flag, the command prints one.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..=MAX_START_REVISION))]
    pub(super) bump_revision: Option<i64>,
    /// Restore one more member of a cluster whose other members were restored with the same flags, and already run.
    #[arg(long, requires = "bump_revision", conflicts_with = "all_members")]
    pub(super) late_member: bool,
    /// Don't raise the revision, and keep all history that the snapshots contain, even if etcd has compacted it since.
    /// Clients that resume a watch then miss changes without an error.
    #[arg(long, conflicts_with = "bump_revision")]
    pub(super) keep_revision: bool,
    /// The TTL to assume for leases whose TTL isn't recorded in any snapshot. By default 30 seconds.
    #[arg(long, value_name = "DURATION", value_parser = time_flags::seconds::<i64, 1>)]
    pub(super) unknown_lease_ttl: Option<i64>,
    /// Minor version of the etcd that will start from the data directory: 3.5, 3.6 or 3.7. By default the version of
    /// the etcd that was backed up.
    #[arg(long, value_name = "VERSION")]
    pub(super) etcd_version: Option<MinorVersion>,
}

impl Args {
    pub(super) fn product(&self) -> Product<'_> {
        let folder = self.data_dir.as_deref().unwrap_or_else(|| Path::new(""));
        match &self.to_snapshot {
            Some(file) => Product::Snapshot(file),
            None if self.all_members => Product::AllMembers(folder),
            None => Product::Member(folder),
        }
    }

    /// `source` returns a fingerprint of what is restored. If each member is restored by a command of its own, only a common
    /// token makes them one cluster.
    pub(super) fn new_cluster(
        &self,
        source: impl FnOnce() -> Result<u32, CliError>,
    ) -> Result<RestoredCluster, CliError> {
        let ClusterArgs {
            name,
            initial_cluster,
            initial_cluster_token,
            initial_advertise_peer_urls,
        } = &self.cluster;
        let members = match initial_cluster {
            None => vec![(name.clone(), initial_advertise_peer_urls.clone())],
            Some(text) => parse_members(text)?,
        };
        let is_shared = members.len() > 1 && !self.all_members;
        let (token, index) = match initial_cluster_token {
            Some(token) => (token.clone(), 0),
            None if is_shared => {
                // Members whose flags give them different revisions must not form a cluster.
                let raise = format!("{:?} {}", self.bump_revision, self.keep_revision);
                (
                    format!("restore-{:08x}", crc32c_append(source()?, raise.as_bytes())),
                    0,
                )
            }
            None => (unique_cluster_token(), unreached_raft_index()),
        };
        let mut member = name.clone();
        if self.all_members {
            if let Some((name, _)) = members
                .iter()
                .find(|(name, _)| Path::new(name).file_name() != Some(name.as_ref()))
            {
                return Err(CliError::Usage(format!(
                    "--initial-cluster: {name:?} can't be the name of a folder"
                )));
            }
            member = members.first().map_or(member, |(name, _)| name.clone());
        }
        let cluster = NewCluster::new(&token, members)
            .map_err(|error| CliError::Usage(format!("--initial-cluster: {error}")))?
            .with_log_after(index);
        if cluster.member(&member).is_none() {
            return Err(CliError::Usage(format!(
                "--initial-cluster has no member {member:?}"
            )));
        }
        Ok(RestoredCluster {
            cluster,
            token,
            member,
            is_shared,
        })
    }

    pub(super) fn rules(&self) -> Rules {
        Rules {
            point: self.point.restore_point(),
            on_damage: if self.fallback {
                OnDamage::FallBack { min_revision: 0 }
            } else {
                OnDamage::Detour
            },
            destination: Some(Destination {
                allows_auth_loss: self.without_authentication,
                ..Destination::default()
            }),
            ..self.timeline.rules(Purpose::Restore)
        }
    }

    pub(super) fn overrides(&self) -> IntegrityOverrides {
        IntegrityOverrides {
            use_previous_meta: self.use_previous_meta,
            skip_hash_check: self.skip_hash_check,
        }
    }
}

/// The new cluster, with etcd's own flags.
#[derive(Debug, clap::Args)]
struct ClusterArgs {
    /// Name of the member.
    #[arg(long, default_value = "default")]
    name: String,
    /// All members as NAME=URL,…; repeat the name of a member that has several URLs. By default only this member.
    #[arg(long, value_name = "MEMBERS")]
    initial_cluster: Option<String>,
    /// The IDs of the cluster and its members are derived from this token and the peer URLs. All members of one
    /// restore need the same token, and no other cluster may have used it: otherwise members and clients of the old
    /// cluster mistake the restored cluster for their own. By default a new token is generated. If the command
    /// restores one of several members, the default is derived from the restored snapshots, so that all members get
    /// the same token.
    #[arg(long, value_name = "TOKEN", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    initial_cluster_token: Option<String>,
    /// Peer URLs of this member.
    #[arg(long, value_name = "URL", value_delimiter = ',', default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: Vec<String>,
}

/// The state to restore, by default the newest.
#[derive(Debug, clap::Args)]
#[group(multiple = false)]
pub(super) struct RestorePointArgs {
    /// Restore the state at a revision, a time like "10m ago", or the end of a snapshot.
    #[arg(long, value_name = "POINT", value_parser = time_flags::point)]
    at: Option<RestorePoint>,
    /// Restore the state after this revision.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    revision: Option<i64>,
    /// Restore the state at this time, for example 2026-05-01T08:00:00Z.
    #[arg(long, value_parser = time_flags::time)]
    time: Option<Timestamp>,
    /// Restore the state at the end of this snapshot.
    #[arg(long, value_name = "NAME")]
    snapshot: Option<String>,
}

impl RestorePointArgs {
    pub(super) fn restore_point(&self) -> RestorePoint {
        if let Some(point) = &self.at {
            return point.clone();
        }
        match (self.revision, self.time, &self.snapshot) {
            (Some(revision), ..) => RestorePoint::Revision(revision),
            (_, Some(time), _) => RestorePoint::Time(time),
            (.., Some(name)) => RestorePoint::Snapshot(name.clone()),
            (None, None, None) => RestorePoint::Latest,
        }
    }
}

/// The cluster that a restore makes.
pub(super) struct RestoredCluster {
    pub(super) cluster: NewCluster,
    pub(super) token: String,
    /// The member whose data directory is restored from the source.
    pub(super) member: String,
    /// Whether other commands restore the other members.
    pub(super) is_shared: bool,
}

/// Parses NAME=URL,…. A member with several URLs occurs several times.
fn parse_members(text: &str) -> Result<Vec<(String, Vec<String>)>, CliError> {
    let mut members: Vec<(String, Vec<String>)> = Vec::new();
    for pair in text.split(',') {
        let (name, url) = pair.split_once('=').ok_or_else(|| {
            CliError::Usage(format!("--initial-cluster: {pair:?} must have the form NAME=URL"))
        })?;
        match members.iter_mut().find(|(member, _)| member == name) {
            Some((_, urls)) => urls.push(url.to_owned()),
            None => members.push((name.to_owned(), vec![url.to_owned()])),
        }
    }
    Ok(members)
}
