//! The procedures that write a disk: how each is brought about, and when it is complete.

use anyhow::{Context as _, Result, ensure};
use api::labels::annotation;
use serde_json::{Value, json};
use testkit::{
    defragmentation::DEFRAGMENT,
    rig::{Rig, Setup, revisions},
    steps::{damage_log, wait_until_recorded},
    writer::Writer,
};

/// The keys below this prefix are written before the procedure, and are in the backups.
const STORED: &str = "/stored/";
/// The keys below this prefix are written after those, and are in no backup.
const UNSTORED: &str = "/unstored/";
/// The number of keys below each prefix.
const KEYS: u8 = 5;

/// Each procedure takes place on the first member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Procedure {
    /// A new Etcd forms its cluster, and writes its identity.
    FirstStart,
    /// An only member restores its backups to an empty volume.
    Restore,
    /// An only member with a damaged WAL makes a new cluster of its database, which is newer than the backups.
    Repair,
    /// A member makes a new cluster of its own data, as after the loss of a quorum.
    Recovery,
    Rewind,
    /// One of three members moves its damaged data aside, and joins again.
    Rejoin,
    Defragmentation,
    /// A full and a delta snapshot go to a Local store. Here the disk is the store's.
    Snapshots,
}

impl Procedure {
    pub(crate) fn setup(self) -> Setup {
        match self {
            Self::Rejoin => Setup::without_backups(3, "3.6"),
            Self::FirstStart | Self::Recovery | Self::Defragmentation => Setup::without_backups(1, "3.6"),
            Self::Restore | Self::Repair | Self::Rewind | Self::Snapshots => {
                let mut setup = Setup::single();
                // Only requested snapshots are taken, so that it is known which keys the backups have.
                setup.backup["deltaSnapshotPeriod"] = json!("1h");
                setup.backup["deltaSnapshotRetentionPeriod"] = json!("24h");
                setup
            }
        }
    }

    /// Writes the keys to a running cluster, and leaves it so that the procedure begins when all processes run again.
    pub(crate) async fn bring_about(self, rig: &mut Rig, writer: &Writer) -> Result<()> {
        rig.put(STORED, KEYS.into()).await?;
        if !self.setup().backup.is_null() {
            rig.take_full_snapshot().await?;
        }
        let backups_end = rig.snapshots()?.iter().map(|name| revisions(name).1).max();
        let newest = rig.put(UNSTORED, KEYS.into()).await?;
        wait_until_recorded(rig).await?;
        if matches!(self, Self::Defragmentation | Self::Snapshots) {
            return Ok(());
        }

        let cluster = rig.members[0].cluster_id().await?;
        // With its steward, the member would store a last delta snapshot.
        rig.members[0].kill_steward();
        rig.members[0].stop_launcher()?;
        if !self.keeps_unstored_keys() {
            writer.forget_after(0);
        }
        match self {
            Self::FirstStart => {
                rig.members[0].wipe_volume()?;
                rig.recreate_etcd("u-2")
            }
            Self::Restore => rig.members[0].wipe_volume(),
            Self::Repair | Self::Rejoin => {
                // After a clean exit, the steward wouldn't check the whole log.
                for record in ["exit-record.json", "exit_code"] {
                    std::fs::remove_file(rig.members[0].volume().join(record))?;
                }
                damage_log(&rig.members[0], UNSTORED)
            }
            Self::Recovery => order(
                rig,
                json!({"source": "Survivor", "sourceClusterID": format!("{cluster:x}"), "minRevision": newest}),
            ),
            Self::Rewind => {
                let revision = backups_end.context("a snapshot")?;
                order(
                    rig,
                    json!({"source": "Backup", "sourceClusterID": "", "minRevision": revision, "rewindTo": {"revision": revision}}),
                )
            }
            Self::Defragmentation | Self::Snapshots => Ok(()),
        }
    }

    /// The paths of the steward's API that have to succeed, in their order.
    pub(crate) fn requests(self) -> &'static [&'static str] {
        match self {
            Self::Defragmentation => &[DEFRAGMENT],
            Self::Snapshots => &["/snapshot/full", "/snapshot/delta"],
            _ => &[],
        }
    }

    /// Whether the member ends with other data than it had, and so with another ID.
    pub(crate) fn replaces_data(self) -> bool {
        self.requests().is_empty()
    }

    fn keeps_unstored_keys(self) -> bool {
        !matches!(self, Self::FirstStart | Self::Restore | Self::Rewind)
    }

    /// Checks that the member has exactly those of the earlier keys that the procedure promises.
    pub(crate) async fn check_keys(self, rig: &Rig) -> Result<()> {
        for (prefix, is_kept) in [
            (STORED, self != Self::FirstStart),
            (UNSTORED, self.keeps_unstored_keys()),
        ] {
            let found = rig.members[0].count_keys(prefix).await?;
            let expected = if is_kept { KEYS.into() } else { 0 };
            ensure!(
                found == expected,
                "{found} keys below {prefix} instead of {expected}"
            );
        }
        Ok(())
    }
}

/// Orders the only member to make a new cluster from `source`, as the etcd-controller does.
fn order(rig: &Rig, mut source: Value) -> Result<()> {
    let name = &rig.members[0].name;
    let common = json!({
        "task": "t", "uid": "u", "phase": "Restoring", "members": [name], "restoringMember": name,
        "highestRevision": 1_000_000,
    });
    json_patch::merge(&mut source, &common);
    rig.api
        .annotate(name, &json!({annotation::RECOVERY: source.to_string()}))
}
