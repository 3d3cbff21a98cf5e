//! Plans new volumes for the members, after an edit of the storage class or to a lower size. See
//! docs/design/0028-lost-volumes.md.
//!
//! The rollout chooses the next member, and marks its claim. That member leaves the cluster, loses its claim, and
//! rejoins with an empty volume. All state is in the [marks](Mark), so a replacement continues after a crash or a
//! hibernation, and can be taken back at any time.
//!
//! # Invariants
//!
//! - A claim is deleted only after its member was ordered to leave. Otherwise the member could rejoin, and vote with a
//!   volume that is about to be deleted.
//! - A single member first gets a spare member, which stays until the first one serves again. Otherwise the only copy
//!   of the data would be deleted.
//! - No replacement begins unless the member could rejoin: the database fits the new volume, the StatefulSet creates
//!   that volume, and no downgrade of etcd is unfinished.
//!
//! # Example
//!
//! An Etcd with one member changes its class from `slow` to `fast`. The claim of `main-0` is marked as outdated, and
//! the StatefulSet gets the new class. `main-1` joins as the spare member, on a `fast` volume. Then the rollout marks
//! the claim of `main-0` as leaving. `main-0` is removed, loses its claim, and rejoins from `main-1`. When its pod has
//! been ready for some seconds, `main-1` is scaled in, and its claim is deleted.

use api::{quantity, v1alpha1::EtcdSpec};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;

use super::{Action, version, volumes::ComparedClaim};
use crate::{
    model::{
        cluster::{Layout, ValidatedCluster},
        error::ValidateError,
        progress::Progress,
    },
    objects::read::{
        claims::Mark,
        pods::{is_ready, is_settled, pod_of},
        stateful_set::{replicas, storage},
    },
    observe::Observed,
};

/// The ordinal of the spare member, which keeps the data while the member of a single-member cluster gets its new
/// volume.
const SPARE: u32 = 1;

/// The state of a replacement of volumes, as the claims and their marks show it.
pub(super) struct Replacement<'a> {
    seen: &'a Observed<'a>,
    cluster: &'a ValidatedCluster,
    /// The replicas of the StatefulSet.
    running: u32,
    /// Whether the data fits the new volumes: `Done` if it does or no volume shrinks, `Blocked` if it doesn't, and
    /// `WaitingForMembers` while a size is unknown.
    fit: Progress,
    /// Whether some members have yet to go back to an earlier version of etcd. If the last member with the earlier
    /// version left, etcd would convert its data for the later one, and that member couldn't rejoin.
    awaits_downgrade: bool,
    /// Why no further member may give up its volume now; `Done` if one may.
    obstacle: Progress,
}

impl<'a> Replacement<'a> {
    pub(super) fn new(seen: &'a Observed<'a>, cluster: &'a ValidatedCluster, etcd_image: &str) -> Self {
        let mut this = Self {
            seen,
            cluster,
            running: cluster.applied.as_ref().map_or(0, replicas),
            fit: Progress::Done,
            awaits_downgrade: version::is_any_ahead_of(seen, etcd_image),
            obstacle: Progress::Done,
        };
        let in_use = cluster.wanted_replicas.max(this.running);
        let template = cluster.applied.as_ref().and_then(storage);
        let is_lowered = template.is_some_and(|template| template.capacity > cluster.volume.storage.capacity);
        let shrinks = |found: ComparedClaim<'_>| found.is_too_large() && (is_lowered || found.is_outdated());
        if this
            .claims()
            .any(|(ordinal, found)| ordinal < in_use && shrinks(found))
        {
            this.fit = check_fit(seen, cluster);
        }
        this.obstacle = this.fit.clone();
        if this.awaits_downgrade {
            let text = "volumes will be replaced when all members have been downgraded to the earlier version of etcd";
            this.obstacle = this.obstacle.and(Progress::WaitingForMembers(text.to_owned()));
        }
        this
    }

    fn claims(&self) -> impl Iterator<Item = (u32, ComparedClaim<'a>)> + use<'a> {
        let volume = &self.cluster.volume;
        let claims = self.seen.claims.iter().flatten();
        claims.map(move |(ordinal, claim)| (*ordinal, ComparedClaim { claim, volume }))
    }

    /// The outdated claims with an ordinal below `members`.
    fn outdated(&self, members: u32) -> impl Iterator<Item = (u32, ComparedClaim<'a>)> + use<'a> {
        self.claims()
            .filter(move |(ordinal, found)| *ordinal < members && found.is_outdated())
    }

    /// Whether the new size is too small for the database. The StatefulSet must not get that size, because a member
    /// that loses its volume couldn't rejoin.
    pub(super) fn is_too_small(&self) -> bool {
        matches!(self.fit, Progress::Blocked { .. })
    }

    /// Whether a member that leaves now could rejoin, and would get the volume that the spec wants.
    fn may_begin(&self) -> bool {
        let applied = self.cluster.applied.as_ref().and_then(storage);
        self.cluster.has_formed
            && self.obstacle == Progress::Done
            && applied.is_none_or(|applied| applied == self.cluster.volume.storage)
    }

    /// The number of members to run: those of the spec, and the spare member if one is needed.
    pub(super) fn members(&self) -> u32 {
        self.cluster.wanted_replicas + u32::from(self.has_spare())
    }

    pub(super) fn spare(&self) -> Option<u32> {
        self.has_spare().then_some(SPARE)
    }

    /// Whether a spare member is to run: while the only member's volume is outdated, and until that member is back.
    fn has_spare(&self) -> bool {
        let keeps_running = self.running > SPARE && !matches!(self.obstacle, Progress::Blocked { .. });
        let is_due = self.outdated(SPARE).next().is_some() && (keeps_running || self.may_begin());
        self.cluster.wanted_replicas == 1 && (is_due || self.spare_stands_in())
    }

    /// Whether the spare member may have the only copy of the data. This is read from the mark on its claim, so it also
    /// works for an Etcd that was deleted and created again halfway.
    fn spare_stands_in(&self) -> bool {
        let seen = self.seen;
        let claim = |ordinal| {
            seen.claim(ordinal)
                .filter(|claim| claim.metadata.deletion_timestamp.is_none())
        };
        let is_back = self.cluster.has_formed
            && claim(0).is_some()
            && self
                .ready_first_pod()
                .is_some_and(|pod| is_settled(pod, seen.now));
        // When the spare member leaves, the steward of the first member restarts, and its pod is unready for a moment.
        // The order to leave keeps that from bringing the spare member back.
        let is_relieved = is_back || seen.is_ordered_to_leave(&self.cluster.member_name(SPARE));
        claim(SPARE).and_then(Mark::of) == Some(Mark::Spare) && !is_relieved
    }

    /// The first member's pod, if it is ready.
    fn ready_first_pod(&self) -> Option<&Pod> {
        pod_of(self.seen.etcd, self.seen.pods.as_deref()?, 0).filter(|pod| is_ready(pod))
    }

    /// The mark that a claim is to have. A member that couldn't rejoin loses its turn, unless its claim is being
    /// deleted already.
    fn mark(&self, found: ComparedClaim<'_>) -> Option<Mark> {
        let loses_turn = (self.is_too_small() || self.awaits_downgrade)
            && found.claim.metadata.deletion_timestamp.is_none();
        match found.mark() {
            Some(Mark::Leaving) if loses_turn => Some(Mark::Outdated),
            mark => mark,
        }
    }

    /// Whether a claim stays marked although the edit may have been taken back.
    ///
    /// Until the claim template matches the spec again, a repetition of the edit wouldn't differ from the template.
    /// Only the mark would then show that the claim is outdated.
    fn keeps_mark(&self, found: ComparedClaim<'_>) -> bool {
        let template = self.cluster.applied.as_ref().and_then(storage);
        template.is_some_and(|template| template != self.cluster.volume.storage)
            && matches!(Mark::of(found.claim), Some(Mark::Outdated | Mark::Leaving))
    }

    /// The ordinal of the member whose turn it is to give up its volume. A member that is about to be scaled in isn't
    /// chosen, and neither is one that runs alone.
    pub(super) fn leaving(&self) -> Option<u32> {
        let mut outdated = self.outdated(self.cluster.wanted_replicas.min(self.running));
        let (ordinal, _) = outdated.find(|(_, found)| self.mark(*found) == Some(Mark::Leaving))?;
        (self.cluster.has_formed && self.running > 1).then_some(ordinal)
    }

    /// The actions that update the marks. They must come before the StatefulSet is applied, because an edit can only be
    /// detected until then.
    pub(super) fn marks(&self) -> impl Iterator<Item = Action> {
        let (has_spare, wanted) = (self.has_spare(), self.cluster.wanted_replicas);
        self.claims().filter_map(move |(ordinal, found)| {
            let before = Mark::of(found.claim);
            let kept = self.keeps_mark(found).then_some(Mark::Outdated);
            // The spare member's claim keeps its mark while that member is scaled in, so that the claim is deleted too.
            let is_spare =
                ordinal == SPARE && (has_spare || (before == Some(Mark::Spare) && wanted <= SPARE));
            let mark = if is_spare {
                Some(Mark::Spare)
            } else {
                self.mark(found).or(kept)
            };
            (mark != before).then_some(Action::MarkClaim(ordinal, mark))
        })
    }

    /// The actions that remove [obsolete](ComparedClaim::has_obsolete_resize) records of resizes.
    pub(super) fn obsolete_resizes(&self) -> impl Iterator<Item = Action> {
        self.claims()
            .filter(|(_, found)| found.has_obsolete_resize())
            .map(|(ordinal, _)| Action::ForgetResize(ordinal))
    }

    /// Plans the next step, and offers the outdated claims to the rollout in `layout`. It offers none while another
    /// change `is_under_way`.
    pub(super) fn next_step(&self, layout: &mut Layout, is_under_way: bool) -> Option<Action> {
        if let Some(ordinal) = self.leaving().filter(|ordinal| layout.leaving == Some(*ordinal)) {
            let name = self.cluster.member_name(ordinal);
            // Without the order to leave, the member would rejoin with the volume that is about to be deleted.
            return Some(if self.seen.is_ordered_to_leave(&name) {
                Action::ReplaceVolume(ordinal)
            } else {
                Action::Wait(Progress::Preparing(format!(
                    "member {name} is about to get a new volume"
                )))
            });
        }
        let outdated: Vec<_> = self.outdated(self.cluster.wanted_replicas).collect();
        let names: Vec<_> = outdated.iter().map(|(_, found)| found.claim.name_any()).collect();
        if self.may_begin() && !is_under_way && self.running == self.members() {
            let claims = outdated
                .iter()
                .map(|(ordinal, found)| (*ordinal, found.claim.clone()));
            layout.outdated_claims = claims.collect();
        }
        let text = if !names.is_empty() {
            format!(
                "the members are getting new volumes, one at a time. Remaining: {}",
                names.join(", ")
            )
        } else if self.has_spare() && self.ready_first_pod().is_some() {
            let text =
                "the temporary spare member, which kept the cluster serving while a volume was replaced, is about to \
                 leave".to_owned();
            return Some(Action::Wait(Progress::UnderWay(text)));
        } else if self.has_spare() {
            format!(
                "a temporary spare member stays in the cluster until member {} is serving",
                self.cluster.member_name(0)
            )
        } else if self.cluster.wanted_replicas > 0
            && !self.is_too_small()
            && self.claims().any(|(_, found)| self.keeps_mark(found))
        {
            // The marks are removed in the next reconcile, which only lists the claims while the edit is unfinished.
            let text = "the StatefulSet is being recreated to match the members' current volumes".to_owned();
            return Some(Action::Wait(Progress::UnderWay(text)));
        } else {
            let is_reported = self.is_too_small() && self.cluster.wanted_replicas > 0;
            return is_reported.then(|| Action::Wait(self.fit.clone()));
        };
        Some(Action::Wait(
            self.obstacle.clone().and(Progress::WaitingForMembers(text)),
        ))
    }
}

/// Checks that the largest database fits the new volumes. A member that joins gets the leader's whole database, and any
/// member may be the leader, so every member has to have reported its size.
fn check_fit(seen: &Observed<'_>, cluster: &ValidatedCluster) -> Progress {
    let sizes = seen.formed_members.iter().map(|member| {
        let size = member.status.as_ref().and_then(|status| status.db_size.as_ref());
        (
            size.and_then(|size| quantity::bytes(size).ok()),
            member.name_any(),
        )
    });
    let room = seen.etcd.spec.room_for_database().unwrap_or(0);
    match (sizes.clone().max(), sizes.min()) {
        (Some((Some(size), member)), _) if size > room => Progress::blocked(&ValidateError::VolumeTooSmall {
            member,
            size: quantity::from_bytes(size).0,
            needed: quantity::from_bytes(size.saturating_add(EtcdSpec::LOG_SIZE)).0,
        }),
        (_, Some((Some(_), _))) => Progress::Done,
        (_, unknown) => Progress::WaitingForMembers(format!(
            "the volumes will shrink when member {} has reported the size of its database",
            unknown.map_or_else(|| cluster.member_name(0), |(_, member)| member)
        )),
    }
}
