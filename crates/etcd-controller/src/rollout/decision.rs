//! Decides which pod is replaced next. Pure.

use api::quorum::majority;

use super::member::{Health, Member};

/// The next step of a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RolloutStep<'a> {
    /// No pod has an older template.
    Done,
    /// Replace a pod that the cluster doesn't depend on.
    ReplaceBroken(&'a Member),
    /// Replace the pod of a member that serves. If it leads, another one has to lead first.
    ReplaceServing(&'a Member),
    /// This member has to serve first.
    WaitFor(&'a Member),
}

/// Broken pods come first, and at once: they may wait for exactly this template. A pod that serves is replaced
/// only while all other members serve, the leader's last.
pub(super) fn next_step(members: &[Member]) -> RolloutStep<'_> {
    let outdated = || members.iter().filter(|member| member.is_outdated);
    let with = |health| outdated().find(|member| member.health == health);
    if let Some(broken) = with(Health::NotRunning) {
        return RolloutStep::ReplaceBroken(broken);
    }
    if let Some(stuck) = with(Health::Stuck)
        && can_spare_stuck_member(members)
    {
        return RolloutStep::ReplaceBroken(stuck);
    }
    let Some(next) = outdated().min_by_key(|member| (member.is_leader(), member.ordinal)) else {
        return RolloutStep::Done;
    };
    let missing = members.iter().find(|member| member.health != Health::Serving);
    missing.map_or(RolloutStep::ReplaceServing(next), RolloutStep::WaitFor)
}

/// Whether the pod of a stuck member may be replaced. Its etcd may still vote, so the others must have a quorum
/// without it, unless no member serves or is about to.
fn can_spare_stuck_member(members: &[Member]) -> bool {
    let count = |is: fn(&Member) -> bool| members.iter().filter(|member| is(member)).count();
    let voters = count(|member| !member.is_learner());
    let serving = count(|member| member.health == Health::Serving);
    let may_serve = count(|member| matches!(member.health, Health::Serving | Health::Unsettled));
    serving >= majority(voters) || may_serve == 0
}

#[cfg(test)]
mod tests {
    use api::v1alpha1::MemberRole;

    use super::*;

    /// Members as words: the health (`gone`, `down`, `stuck`, `wait`, `ok`), then `*` for the leader, `+` for a
    /// learner, and `!` for an outdated pod.
    fn parse(text: &str) -> Vec<Member> {
        let member = |(ordinal, word): (usize, &str)| Member {
            name: format!("t1-{ordinal}"),
            ordinal: u32::try_from(ordinal).unwrap(),
            health: match word.trim_end_matches(['*', '+', '!']) {
                "gone" => Health::NoPod,
                "down" => Health::NotRunning,
                "stuck" => Health::Stuck,
                "wait" => Health::Unsettled,
                "ok" => Health::Serving,
                other => panic!("{other}"),
            },
            role: match word {
                _ if word.contains('*') => Some(MemberRole::Leader),
                _ if word.contains('+') => Some(MemberRole::Learner),
                _ => None,
            },
            is_outdated: word.contains('!'),
        };
        text.split(' ').enumerate().map(member).collect()
    }

    fn decide(text: &str) -> String {
        match next_step(&parse(text)) {
            RolloutStep::Done => "done".to_owned(),
            RolloutStep::ReplaceBroken(member) => format!("broken {}", member.ordinal),
            RolloutStep::ReplaceServing(member) => format!("serving {}", member.ordinal),
            RolloutStep::WaitFor(member) => format!("wait {}", member.ordinal),
        }
    }

    #[test]
    fn the_next_step_of_each_situation() {
        for (members, expected) in [
            // Nothing to replace, whatever the members do.
            ("ok* ok ok", "done"),
            ("gone down stuck", "done"),
            // Followers by ordinal, then the leader.
            ("ok*! ok! ok!", "serving 1"),
            ("ok*! ok ok!", "serving 2"),
            ("ok*! ok ok", "serving 0"),
            ("ok! ok! ok!", "serving 0"),
            // A replaced pod has to serve before the next one is replaced.
            ("ok*! gone ok!", "wait 1"),
            ("ok*! down ok!", "wait 1"),
            ("ok*! wait ok!", "wait 1"),
            ("ok*! stuck ok!", "wait 1"),
            ("ok*! ok wait!", "wait 2"),
            // Broken pods first, also several, and while others are missing.
            ("ok*! ok! down!", "broken 2"),
            ("ok*! down! down!", "broken 1"),
            ("ok*! gone down!", "broken 2"),
            ("gone gone down!", "broken 2"),
            // The template was changed again before the new pod could start.
            ("ok*! down! ok!", "broken 1"),
            // A stuck member may vote.
            ("ok*! ok! stuck!", "broken 2"),
            ("ok*! gone stuck!", "wait 1"),
            ("ok*! stuck! stuck!", "wait 1"),
            ("ok* ok ok stuck! down", "broken 3"),
            ("ok* ok gone stuck! down", "wait 2"),
            // Without a quorum, the new template may be what brings it back.
            ("stuck! stuck! stuck!", "broken 0"),
            ("gone stuck! stuck!", "broken 1"),
            ("wait stuck! stuck!", "wait 0"),
            // An election: all members have just stopped serving.
            ("wait! wait! wait!", "wait 0"),
            // A learner doesn't vote. The others are left alone until it does.
            ("ok*! ok! ok! wait+", "wait 3"),
            ("ok* stuck+! wait+", "broken 1"),
            ("ok*! stuck+", "wait 1"),
            // A single member, and no members: the cluster hibernates.
            ("ok*!", "serving 0"),
            ("wait!", "wait 0"),
            ("stuck!", "broken 0"),
            ("down!", "broken 0"),
        ] {
            assert_eq!(decide(members), expected, "{members}");
        }
        assert_eq!(next_step(&[]), RolloutStep::Done);
    }

    /// All situations of three members, each with and without an outdated pod.
    #[test]
    fn no_step_takes_the_quorum_from_members_that_serve() {
        const STATES: [&str; 10] = [
            "gone", "gone", "down", "down!", "stuck", "stuck!", "wait", "wait!", "ok", "ok!",
        ];
        for number in 0..1000 {
            let text = [number / 100, number / 10 % 10, number % 10].map(|state| STATES[state]);
            let members = parse(&text.join(" "));
            let others_serve = |replaced: &Member| {
                let others = members.iter().filter(|member| member.ordinal != replaced.ordinal);
                others.filter(|member| member.health == Health::Serving).count()
            };
            match next_step(&members) {
                RolloutStep::ReplaceServing(member) => {
                    assert!(member.is_outdated && others_serve(member) == 2, "{text:?}");
                }
                RolloutStep::ReplaceBroken(member) => {
                    assert!(member.is_outdated && member.health != Health::Serving, "{text:?}");
                    let may_vote = member.health == Health::Stuck;
                    assert!(!may_vote || others_serve(member) != 1, "{text:?}");
                }
                RolloutStep::WaitFor(member) => assert!(member.health != Health::Serving, "{text:?}"),
                RolloutStep::Done => assert!(!members.iter().any(|member| member.is_outdated), "{text:?}"),
            }
        }
    }
}
