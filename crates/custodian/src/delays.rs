//! Decides the condition `MembersResponsive`, from the delays that the stewards have found in etcd's metrics. Pure.
//!
//! # Example
//!
//! `main-0` loses packets. Its steward reports slow round trips to both peers, and the peers' stewards report slow
//! round trips to `main-0`. `main-0` is at one end of every slow link, so the condition names only `main-0`.

use std::collections::BTreeSet;

use api::{
    conditions::MEMBERS_RESPONSIVE,
    v1alpha1::{Cause, Condition, ConditionStatus},
};
use reason_codes::Reason;

use crate::member::AssessedMember;

/// `None` unless a member reports a delay. Members that don't serve are ignored: other conditions report them, and
/// round trips to them say nothing about the network.
pub(crate) fn members_responsive(members: &[AssessedMember<'_>]) -> Option<Condition> {
    let serving = || members.iter().filter(|member| member.is_ready());
    let reports = || serving().filter_map(|member| Some((member.name(), member.reported?.delays.as_ref()?)));
    let slow_disks: Vec<_> = reports()
        .filter(|(_, delays)| delays.slow_disk)
        .map(|(name, _)| name)
        .collect();
    let mut links = BTreeSet::new();
    for (name, delays) in reports() {
        let is_slow =
            |peer: &&AssessedMember<'_>| peer.id.as_ref().is_some_and(|id| delays.slow_peers.contains(id));
        links.extend(
            serving()
                .filter(is_slow)
                .map(|peer| [name.min(peer.name()), name.max(peer.name())]),
        );
    }
    let (reason, names, message) = if slow_disks.is_empty() {
        let (names, place) = locate(&links)?;
        let message = format!(
            "the network {place} is slow or loses packets, or etcd is short of CPU time on these members: round \
             trips take longer than etcd's heartbeat interval"
        );
        (Reason::SlowNetwork, names, message)
    } else {
        let message = format!(
            "the disk of {} is slow: syncing etcd's write-ahead log takes longer than the heartbeat interval",
            slow_disks.join(", ")
        );
        (Reason::SlowDisk, slow_disks, message)
    };
    let condition = Condition::new(MEMBERS_RESPONSIVE, ConditionStatus::False, reason, message);
    Some(condition.because(Cause::of_members(names)))
}

/// The suspect members, and a phrase for the message that says where the network is slow.
fn locate<'a>(links: &BTreeSet<[&'a str; 2]>) -> Option<(Vec<&'a str>, String)> {
    let is_in_all = |name: &&str| links.len() > 1 && links.iter().all(|link| link.contains(name));
    if let Some(common) = links.first()?.iter().copied().find(is_in_all) {
        return Some((vec![common], format!("of {common}")));
    }
    let ends: BTreeSet<_> = links.iter().flatten().copied().collect();
    let pairs: Vec<_> = links
        .iter()
        .map(|[one, other]| format!("between {one} and {other}"))
        .collect();
    Some((ends.into_iter().collect(), pairs.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_member_at_one_end_of_all_slow_links_is_named() {
        let place =
            |links: &[[&'static str; 2]]| locate(&links.iter().copied().collect()).map(|(_, place)| place);
        assert_eq!(place(&[]), None);
        assert_eq!(place(&[["a", "b"]]).unwrap(), "between a and b");
        assert_eq!(place(&[["a", "b"], ["b", "c"]]).unwrap(), "of b");
        assert!(
            place(&[["a", "b"], ["a", "c"], ["b", "c"]])
                .unwrap()
                .starts_with("between")
        );
    }
}
