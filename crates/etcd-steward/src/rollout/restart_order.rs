//! The order of restarts, as pure functions of the members' state. The parent module has the invariants.

use api::quorum::majority;

use crate::member::drain::MIN_VOTERS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct OwnMember {
    pub(super) ordinal: usize,
    pub(super) is_leader: bool,
}

/// Another member in this steward's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Peer {
    pub(super) ordinal: usize,
    pub(super) name: String,
    /// The member ID, or 0 if the cluster doesn't list the member as a voter.
    pub(super) id: u64,
    /// Whether it votes and completes a linearizable read. See [`crate::member::view`].
    pub(super) serves: bool,
    pub(super) is_leader: bool,
    /// Whether it needs no restart for the same cause, such as its configuration; `None` if that isn't known.
    pub(super) is_updated: Option<bool>,
    /// Whether it has announced a restart, or its pod is being replaced.
    pub(super) is_restarting: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RestartDecision {
    Restart,
    /// Transfer the leadership to one of the peers first.
    TransferLeadership,
    /// Check again later. The text says why.
    Wait(String),
}

/// Decides about a restart for a new configuration. All other members have to serve, and none may be
/// restarting. Those that come earlier in the order have to be done.
pub(super) fn decide_restart(own: OwnMember, peers: &[Peer]) -> RestartDecision {
    let wait = |peer: &Peer, why: &str| RestartDecision::Wait(format!("member {} {why}", peer.name));
    if let Some(down) = peers.iter().find(|peer| !peer.serves) {
        return wait(
            down,
            "doesn't serve requests, and only one member may be unavailable at a time",
        );
    }
    if let Some(other) = peers.iter().find(|peer| peer.is_restarting) {
        return wait(other, "is restarting");
    }
    // The leader waits for all others, and a follower for the followers with lower ordinals.
    let restarts_before = |peer: &&Peer| own.is_leader || (!peer.is_leader && peer.ordinal < own.ordinal);
    for peer in peers.iter().filter(restarts_before) {
        match peer.is_updated {
            Some(true) => {}
            Some(false) => return wait(peer, "restarts first"),
            None => return wait(peer, "doesn't report whether it runs with its new configuration"),
        }
    }
    if own.is_leader && !peers.is_empty() {
        RestartDecision::TransferLeadership
    } else {
        RestartDecision::Restart
    }
}

/// Decides about a restart for a revocation, which can't wait for a member that is down for long. Such a member is passed
/// over if the others that serve are a quorum of the `listed` ones.
pub(super) fn decide_revocation(own: OwnMember, mut peers: Vec<Peer>, listed: usize) -> RestartDecision {
    if peers.iter().filter(|peer| peer.serves).count() >= majority(listed.max(peers.len() + 1)) {
        peers.retain(|peer| peer.serves || peer.is_restarting);
    }
    decide_restart(own, &peers)
}

/// Decides about a restart for a drain. Drains have no order, but they are optional, and so must never cost the quorum.
/// `listed` is the number of members that etcd lists. There have to be at least [`MIN_VOTERS`], and each has to be a
/// voter of this Etcd that serves.
pub(super) fn decide_drain(own: OwnMember, mut peers: Vec<Peer>, listed: usize) -> RestartDecision {
    // The mounted configuration may still have a member that was removed.
    peers.retain(|peer| peer.id != 0);
    if listed < MIN_VOTERS || listed != peers.len() + 1 {
        return RestartDecision::Wait("the cluster might lose its quorum without this member".to_owned());
    }
    // Treating all peers as updated switches the order off, and keeps the other checks.
    for peer in &mut peers {
        peer.is_updated = Some(true);
    }
    decide_restart(own, &peers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(ordinal: usize) -> Peer {
        Peer {
            ordinal,
            name: format!("t1-{ordinal}"),
            id: 1,
            serves: true,
            is_leader: false,
            is_updated: Some(false),
            is_restarting: false,
        }
    }

    fn updated(ordinal: usize) -> Peer {
        Peer {
            is_updated: Some(true),
            ..peer(ordinal)
        }
    }

    fn leader(peer: Peer) -> Peer {
        Peer {
            is_leader: true,
            ..peer
        }
    }

    #[test]
    fn a_revocation_passes_over_a_member_that_the_quorum_can_spare() {
        let own = OwnMember {
            ordinal: 1,
            is_leader: false,
        };
        for (members, is_restarting, may_restart) in [(3, false, false), (5, false, true), (5, true, false)] {
            let down = Peer {
                serves: false,
                is_restarting,
                ..peer(0)
            };
            let peers = [down].into_iter().chain((2..members).map(peer)).collect();
            let decision = decide_revocation(own, peers, members);
            assert_eq!(decision == RestartDecision::Restart, may_restart, "{members}");
        }
    }

    fn decide(ordinal: usize, is_leader: bool, peers: &[Peer]) -> String {
        match decide_restart(OwnMember { ordinal, is_leader }, peers) {
            RestartDecision::Restart => "restart".to_owned(),
            RestartDecision::TransferLeadership => "hand over".to_owned(),
            RestartDecision::Wait(why) => why,
        }
    }

    #[test]
    fn followers_restart_by_ordinal_and_the_leader_last() {
        // t1-0 leads, so t1-1 restarts first.
        assert_eq!(decide(1, false, &[leader(peer(0)), peer(2)]), "restart");
        assert_eq!(
            decide(2, false, &[leader(peer(0)), peer(1)]),
            "member t1-1 restarts first"
        );
        assert_eq!(decide(0, true, &[peer(1), peer(2)]), "member t1-1 restarts first");
        assert_eq!(
            decide(0, true, &[updated(1), peer(2)]),
            "member t1-2 restarts first"
        );
        assert_eq!(decide(0, true, &[updated(1), updated(2)]), "hand over");
        assert_eq!(decide(0, false, &[leader(updated(1)), updated(2)]), "restart");
    }

    #[test]
    fn no_member_restarts_while_another_is_missing() {
        for bits in 0..16_u32 {
            let mut missing = updated(1);
            (missing.serves, missing.is_restarting) =
                [(false, false), (false, true), (true, true)][bits as usize % 3];
            let mut other = updated(2);
            other.is_leader = bits & 1 != 0;
            other.is_updated = [None, Some(false), Some(true), Some(true)][(bits >> 1) as usize & 3];
            for (ordinal, is_leader) in [(0, false), (0, true), (3, false)] {
                let text = decide(ordinal, is_leader, &[missing.clone(), other.clone()]);
                assert!(text.starts_with("member "), "{missing:?} {other:?}: {text}");
            }
        }
    }

    #[test]
    fn a_drain_needs_a_voter_to_spare() {
        let own = OwnMember {
            ordinal: 2,
            is_leader: false,
        };
        let removed = Peer {
            id: 0,
            serves: false,
            ..peer(3)
        };
        let down = Peer {
            serves: false,
            ..peer(1)
        };
        for (peers, listed, expected) in [
            (vec![peer(0), peer(1)], 3, true),
            (vec![peer(0), peer(1), removed.clone()], 3, true),
            (vec![peer(0), removed], 2, false),
            (vec![peer(0), down], 3, false),
            (vec![peer(0), peer(1)], 4, false), // a foreign voter or a learner
        ] {
            let decision = decide_drain(own, peers.clone(), listed);
            assert_eq!(
                decision == RestartDecision::Restart,
                expected,
                "{listed} {peers:?}"
            );
        }
    }

    /// A member's record may be missing, or have no status yet.
    #[test]
    fn waits_for_a_member_whose_configuration_is_unknown() {
        let unknown = Peer {
            is_updated: None,
            ..peer(0)
        };
        assert!(decide(1, false, std::slice::from_ref(&unknown)).contains("doesn't report"));
        assert_eq!(
            decide(
                0,
                false,
                &[Peer {
                    ordinal: 1,
                    ..unknown
                }]
            ),
            "restart"
        );
    }

    #[test]
    fn with_the_same_view_only_one_member_restarts() {
        for leader in [None, Some(0), Some(1), Some(2)] {
            for done in 0..8_u32 {
                let all: Vec<Peer> = (0..3)
                    .map(|ordinal| Peer {
                        is_leader: leader == Some(ordinal),
                        is_updated: Some(done & (1 << ordinal) != 0),
                        ..peer(ordinal)
                    })
                    .collect();
                let restarts = |own: &&Peer| {
                    let others: Vec<_> = all
                        .iter()
                        .filter(|other| other.ordinal != own.ordinal)
                        .cloned()
                        .collect();
                    let member = OwnMember {
                        ordinal: own.ordinal,
                        is_leader: own.is_leader,
                    };
                    own.is_updated == Some(false)
                        && !matches!(decide_restart(member, &others), RestartDecision::Wait(_))
                };
                assert!(all.iter().filter(restarts).count() <= 1, "{all:?}");
            }
        }
    }
}
