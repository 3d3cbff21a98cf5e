//! Decides how the members change to another minor version of etcd. Pure.

use api::etcd_version::{EtcdVersion, MemberVersions};

use crate::model::raft_snapshots::RaftSnapshots;

/// Before an update to this minor version of etcd 3 or a later one, running members have to check or prepare their
/// data.
const NEEDS_PREPARATIONS: u32 = 6;
/// etcd 3.7 panics on WAL entries that members of 3.5 have written. See [`crate::model::raft_snapshots`].
const NEEDS_RAFT_SNAPSHOTS: u32 = 7;

/// The wanted version, and the versions that the template and the members have.
#[derive(Debug, Clone)]
pub(super) struct Situation {
    /// The version in the tag of the wanted image.
    pub(super) wanted: EtcdVersion,
    /// The version in the tag of the image that new pods get; `None` if the tag isn't a version.
    pub(super) applied: Option<EtcdVersion>,
    /// Whether the members can change to the wanted version. If not, it comes from Druid's default image: a spec that
    /// names such a version is rejected by the validation.
    pub(super) can_change: bool,
    pub(super) members: MemberVersions,
    /// How far the members are with the snapshots of their raft logs.
    pub(super) raft_snapshots: Option<RaftSnapshots>,
    /// Whether there are pods. False while the Etcd hibernates.
    pub(super) has_pods: bool,
    /// Whether `spec.replicas` is above zero.
    pub(super) wants_pods: bool,
    /// Whether the change may be made now: it is requested, or the maintenance window is open.
    pub(super) is_due: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VersionStep {
    /// New pods may get the wanted image.
    Apply,
    /// New pods still get the old image.
    Keep,
    /// A cluster that hibernated starts with the old image, so that its members can check or convert their data.
    WakeUp,
    /// Cancel etcd's downgrade, because its target version isn't wanted any more.
    CancelDowngrade,
    /// Wait until the data of all members has the format of the version that they run: the last update has just ended.
    AwaitData,
    /// Have the members store snapshots of their raft logs.
    StoreRaftSnapshots,
    /// Take a snapshot, then apply.
    Update,
    /// Take back an update that hasn't reached all members. etcd hasn't converted its data yet, so no downgrade is
    /// needed.
    TakeBack,
    /// Take a snapshot, have etcd convert its data, then apply.
    Downgrade,
}

impl Situation {
    /// The minor version of the template. If its tag isn't a version, that of the members.
    pub(super) fn applied_release(&self) -> EtcdVersion {
        self.applied.unwrap_or(self.members.lowest).release()
    }

    /// Whether this is the update from 3.6 to 3.7, before which the WAL may still have entries of 3.5.
    pub(super) fn needs_raft_snapshots(&self) -> bool {
        let wanted = self.wanted.release();
        wanted.minor == NEEDS_RAFT_SNAPSHOTS && self.members.lowest.next_release() == wanted
    }

    /// Whether the members are storing Raft snapshots. The downgrade that they report then is Druid's means to that
    /// end, and must not be cancelled yet.
    fn stores_raft_snapshots(&self) -> bool {
        self.has_pods
            && self.wants_pods
            && self.needs_raft_snapshots()
            && self.raft_snapshots == Some(RaftSnapshots::Begun)
    }
}

/// Chooses the next step towards the wanted version. Only minor versions are compared, and the order of the cases
/// matters.
pub(super) fn next_step(situation: &Situation) -> VersionStep {
    let (has_pods, wants_pods) = (situation.has_pods, situation.wants_pods);
    let members = &situation.members;
    let wanted = situation.wanted.release();
    let applied = situation.applied_release();
    let is_obsolete = |target: EtcdVersion| target.release() != wanted;
    let is_behind = |data: EtcdVersion| data.next_release() < wanted;
    if wanted > applied && members.lowest.release() >= wanted {
        // No member runs the earlier version of the template. The template must get the wanted image before a downgrade
        // is cancelled: afterwards, a pod of the earlier version couldn't read the data.
        VersionStep::Apply
    } else if wanted > applied && situation.stores_raft_snapshots() {
        VersionStep::StoreRaftSnapshots
    } else if has_pods && wants_pods && members.downgrade_target.is_some_and(is_obsolete) {
        VersionStep::CancelDowngrade
    } else if wanted == applied {
        VersionStep::Apply
    } else if !situation.can_change {
        VersionStep::Keep
    } else if wanted < applied && members.highest.release() <= wanted {
        // No member has started with the later version, so there is nothing to convert.
        VersionStep::Apply
    } else if wanted > applied && !has_pods && wanted.minor < NEEDS_PREPARATIONS {
        // The cluster hibernates, and its final snapshot serves as the snapshot before the update.
        VersionStep::Apply
    } else if !wants_pods || !situation.is_due {
        VersionStep::Keep
    } else if !has_pods {
        VersionStep::WakeUp
    } else if wanted < applied && members.lowest.release() <= wanted {
        VersionStep::TakeBack
    } else if wanted < applied {
        VersionStep::Downgrade
    } else if members.oldest_data.is_some_and(is_behind) {
        VersionStep::AwaitData
    } else if situation.needs_raft_snapshots() && situation.raft_snapshots.is_none() {
        VersionStep::StoreRaftSnapshots
    } else {
        VersionStep::Update
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(text: &str) -> EtcdVersion {
        EtcdVersion::parse(text).unwrap()
    }

    /// Members that run these versions, and serve.
    fn situation(lowest: &str, highest: &str, applied: &str, wanted: &str) -> Situation {
        Situation {
            wanted: version(wanted),
            applied: EtcdVersion::parse(applied),
            can_change: true,
            members: MemberVersions {
                lowest: version(lowest),
                lowest_member: "main-0".to_owned(),
                highest: version(highest),
                oldest_data: None,
                downgrade_target: None,
            },
            raft_snapshots: None,
            has_pods: true,
            wants_pods: true,
            is_due: true,
        }
    }

    #[test]
    fn the_next_step_of_each_change() {
        for (lowest, highest, applied, wanted, expected) in [
            ("3.5.30", "3.5.30", "3.5.30", "3.5.35", VersionStep::Apply),
            ("3.5.30", "3.5.30", "3.5.30", "3.6.16", VersionStep::Update),
            ("3.5.30", "3.5.30", "latest", "3.6.16", VersionStep::Update),
            // Some members have followed.
            ("3.5.30", "3.6.16", "3.6.16", "3.6.16", VersionStep::Apply),
            ("3.5.30", "3.6.16", "3.6.16", "3.5.30", VersionStep::TakeBack),
            // The image was wrong, and never ran.
            ("3.5.30", "3.5.30", "3.6.99", "3.5.30", VersionStep::Apply),
            ("3.6.16", "3.6.16", "3.6.16", "3.5.30", VersionStep::Downgrade),
            ("3.5.30", "3.6.16", "3.5.30", "3.5.30", VersionStep::Apply),
        ] {
            let found = next_step(&situation(lowest, highest, applied, wanted));
            assert_eq!(found, expected, "{lowest} {highest} {applied} {wanted}");
        }
    }

    #[test]
    fn changes_wait_for_their_time_and_for_pods() {
        let update = || situation("3.5.30", "3.5.30", "3.5.30", "3.6.16");
        let downgrade = || situation("3.6.16", "3.6.16", "3.6.16", "3.5.30");
        for (has_pods, wants_pods, is_due, updated, downgraded) in [
            (true, true, false, VersionStep::Keep, VersionStep::Keep),
            // It hibernates, sleeps, and wakes up.
            (true, false, true, VersionStep::Keep, VersionStep::Keep),
            (false, false, true, VersionStep::Keep, VersionStep::Keep),
            (false, true, true, VersionStep::WakeUp, VersionStep::WakeUp),
        ] {
            for (situation, expected) in [(update(), updated), (downgrade(), downgraded)] {
                let situation = Situation {
                    has_pods,
                    wants_pods,
                    is_due,
                    ..situation
                };
                assert_eq!(next_step(&situation), expected, "{situation:?}");
            }
        }
    }

    /// Not even a hibernated cluster gets a version that its members can't change to.
    #[test]
    fn members_keep_their_version_if_they_cannot_change() {
        for has_pods in [true, false] {
            let situation = Situation {
                can_change: false,
                has_pods,
                ..situation("3.5.30", "3.5.30", "3.5.30", "3.7.0")
            };
            assert_eq!(next_step(&situation), VersionStep::Keep);
        }
    }

    /// The user goes back and forth before all members have followed.
    #[test]
    fn a_downgrade_that_is_taken_back_is_cancelled() {
        for (lowest, applied, wanted, expected) in [
            ("3.6.16", "3.6.16", "3.6.16", VersionStep::CancelDowngrade),
            ("3.5.30", "3.5.30", "3.6.16", VersionStep::CancelDowngrade),
            ("3.6.16", "3.6.16", "3.7.0", VersionStep::CancelDowngrade),
            // No member has followed.
            ("3.6.16", "3.5.30", "3.6.16", VersionStep::Apply),
            ("3.6.16", "3.6.16", "3.5.30", VersionStep::Downgrade),
            ("3.5.30", "3.5.30", "3.5.30", VersionStep::Apply),
        ] {
            let mut situation = situation(lowest, "3.6.16", applied, wanted);
            situation.members.downgrade_target = Some(version("3.5.0"));
            assert_eq!(next_step(&situation), expected, "{situation:?}");
        }
    }

    /// etcd converts its data some seconds after the last member has got the new version.
    #[test]
    fn the_next_update_waits_until_the_data_is_that_of_the_last() {
        let mut situation = situation("3.6.16", "3.6.16", "3.6.16", "3.7.0");
        for (data, expected) in [
            ("3.5.0", VersionStep::AwaitData),
            ("3.6.0", VersionStep::StoreRaftSnapshots),
        ] {
            situation.members.oldest_data = Some(version(data));
            assert_eq!(next_step(&situation), expected);
        }
    }

    /// The members report the downgrade that has them store the snapshots.
    #[test]
    fn etcd_3_7_gets_no_log_of_3_5() {
        let (begun, stored) = (Some(RaftSnapshots::Begun), Some(RaftSnapshots::Stored));
        for (raft_snapshots, data, target, wanted, expected) in [
            (None, "3.6.0", None, "3.7.0", VersionStep::StoreRaftSnapshots),
            (
                begun,
                "3.5.0",
                Some("3.5.0"),
                "3.7.0",
                VersionStep::StoreRaftSnapshots,
            ),
            (
                stored,
                "3.5.0",
                Some("3.5.0"),
                "3.7.0",
                VersionStep::CancelDowngrade,
            ),
            (stored, "3.5.0", None, "3.7.0", VersionStep::AwaitData),
            (stored, "3.6.0", None, "3.7.0", VersionStep::Update),
            // The controller was started again.
            (
                None,
                "3.5.0",
                Some("3.5.0"),
                "3.7.0",
                VersionStep::CancelDowngrade,
            ),
            // The user takes the edit back.
            (
                begun,
                "3.5.0",
                Some("3.5.0"),
                "3.6.16",
                VersionStep::CancelDowngrade,
            ),
        ] {
            let mut situation = Situation {
                raft_snapshots,
                ..situation("3.6.16", "3.6.16", "3.6.16", wanted)
            };
            situation.members.oldest_data = Some(version(data));
            situation.members.downgrade_target = target.map(version);
            assert_eq!(next_step(&situation), expected, "{situation:?}");
        }
        let asleep = Situation {
            has_pods: false,
            ..situation("3.6.16", "3.6.16", "3.6.16", "3.7.0")
        };
        assert_eq!(next_step(&asleep), VersionStep::WakeUp);
    }
}
