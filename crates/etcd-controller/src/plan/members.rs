//! Computes `status.intendedMembers`: which members are meant to run, and in which role. Tasks and druidctl read it.
//! Pure.

use api::{
    names,
    v1alpha1::{Etcd, IntendedMember, IntendedRole, MemberStatus},
};
use kube::ResourceExt as _;

use crate::{model::cluster::Layout, objects::read::stateful_set::replicas, observe::Observed};

/// The intended members after `layout` was applied.
pub(crate) fn of_layout(etcd: &Etcd, layout: &Layout) -> Vec<IntendedMember> {
    let wanted = etcd.spec.replicas.unsigned_abs();
    let before = etcd.intended_members();
    let had = |ordinal: u32, role| before.get(ordinal as usize).filter(|member| member.role == role);
    let is_down = |member: &IntendedMember| {
        let mut summaries = etcd.status.iter().flat_map(|status| &status.members);
        summaries.any(|summary| summary.name == member.name && summary.status != MemberStatus::Ready)
    };
    with_roles(etcd, layout.replicas, |ordinal| match ordinal {
        // Members keep their roles until a replacement of volumes has ended. Its last steps would otherwise look like
        // scaling.
        _ if ordinal >= wanted && had(ordinal, IntendedRole::Spare).is_some() => IntendedRole::Spare,
        _ if ordinal < wanted && had(ordinal, IntendedRole::Leaving).is_some_and(is_down) => {
            IntendedRole::Leaving
        }
        _ if layout.leaving == Some(ordinal) => IntendedRole::Leaving,
        _ if layout.spare == Some(ordinal) => IntendedRole::Spare,
        // A hibernation removes no member from the cluster.
        _ if wanted > 0 && ordinal >= wanted => IntendedRole::Leaving,
        _ => IntendedRole::Regular,
    })
}

/// The intended members while the spec isn't applied. No member leaves then, unless it has the order already.
pub(crate) fn of_existing(seen: &Observed<'_>) -> Vec<IntendedMember> {
    let before = seen.etcd.intended_members();
    let running = seen.set.as_ref().map_or(0, replicas);
    with_roles(seen.etcd, running, |ordinal| match before.get(ordinal as usize) {
        Some(member) if seen.is_ordered_to_leave(&member.name) => IntendedRole::Leaving,
        Some(member) if member.role == IntendedRole::Spare => IntendedRole::Spare,
        _ => IntendedRole::Regular,
    })
}

fn with_roles(etcd: &Etcd, count: u32, role: impl Fn(u32) -> IntendedRole) -> Vec<IntendedMember> {
    let member = |ordinal| IntendedMember {
        name: names::member(&etcd.name_any(), etcd.spec.member_name_prefix.as_deref(), ordinal),
        role: role(ordinal),
    };
    (0..count).map(member).collect()
}
