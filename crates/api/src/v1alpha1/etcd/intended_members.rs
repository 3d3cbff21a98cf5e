//! Decides which members an Etcd is meant to have at this moment, and why members are joining or leaving.
//!
//! # Invariants
//!
//! - The list that the etcd-controller has written to the status wins over `spec.replicas`. The spec is only the goal:
//!   members join and leave in steps, and a spec may be deferred or refused.
//!
//! # Example
//!
//! `main` has `replicas: 3`, and `main-1` is `Leaving`. A scale-in wouldn't remove that ordinal, so the member leaves
//! to get a new volume: [`MembershipChange::Volumes`]. With `replicas: 1` and `main-2` leaving, the change is
//! [`MembershipChange::Scaling`].

use kube::ResourceExt as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Etcd;
use crate::{names, open_enum::open_enum, v1alpha1::LastOperationState};

/// A member that the etcd-controller runs now.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
pub struct IntendedMember {
    /// Name of the member.
    #[schemars(length(max = 253))]
    pub name: String,
    /// `Regular`, `Spare` or `Leaving`.
    pub role: IntendedRole,
}

open_enum! {
    /// What a member runs for.
    pub enum IntendedRole {
        /// One of `spec.replicas`.
        Regular,
        /// Keeps the data while an only member gets a new volume, and is removed afterwards.
        Spare,
        /// Is being removed from the cluster: it is scaled in, or joins again with a new volume.
        Leaving,
    }
}

/// Why members join or leave.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MembershipChange {
    /// The members get volumes of another class or size.
    Volumes,
    Scaling,
}

impl Etcd {
    /// Why members are joining or leaving, or `None` if none are. A spec that is deferred or refused changes no
    /// members, even if it has other `replicas`.
    pub fn membership_change(&self) -> Option<MembershipChange> {
        let (members, wanted) = (
            self.intended_members(),
            self.spec.replicas.unsigned_abs() as usize,
        );
        let is_leaving = |member: &IntendedMember| member.role == IntendedRole::Leaving;
        let last = self.status.as_ref()?.last_operation.as_ref();
        let is_processing = last.is_some_and(|last| last.state == LastOperationState::Processing);
        // A scale-in only removes the ordinals beyond `replicas`. Any other member leaves to get a new volume.
        if members.iter().any(|member| member.role == IntendedRole::Spare)
            || members.iter().take(wanted).any(is_leaving)
        {
            Some(MembershipChange::Volumes)
        } else if members.iter().any(is_leaving) || (is_processing && members.len() < wanted) {
            Some(MembershipChange::Scaling)
        } else {
            None
        }
    }

    /// The members that are meant to run, by ordinal. If the status names none, as under etcd-druid or an earlier
    /// release, they are derived from `spec.replicas`.
    pub fn intended_members(&self) -> Vec<IntendedMember> {
        let reported = self.status.as_ref().map(|status| &status.intended_members);
        if let Some(reported) = reported.filter(|members| !members.is_empty()) {
            return reported.clone();
        }
        let regular = |ordinal| IntendedMember {
            name: names::member(&self.name_any(), self.spec.member_name_prefix.as_deref(), ordinal),
            role: IntendedRole::Regular,
        };
        (0..u32::try_from(self.spec.replicas).unwrap_or(0))
            .map(regular)
            .collect()
    }
}
