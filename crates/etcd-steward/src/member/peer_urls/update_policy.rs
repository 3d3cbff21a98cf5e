//! Decides whether this member's peer URLs may be updated in the cluster. Up to etcd 3.5.30 and 3.6.11,
//! `MemberUpdate` makes the cluster forget that a member is a learner (etcd-io/etcd#21694): it can't be
//! promoted any more, and a second learner is let in.

use std::{collections::BTreeSet, fmt};

use semver::Version;

/// The first version of each minor release with the fix.
const FIXED: [Version; 3] = [
    Version::new(3, 5, 31),
    Version::new(3, 6, 12),
    Version::new(3, 7, 0),
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PeerUrlUpdate {
    NotNeeded,
    Needed,
    Refused(Refusal),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The member is a learner, and a member runs this version, which has the bug. Empty if that member
    /// doesn't answer.
    ForgetsLearner(String),
    /// The scheme differs. An update alone would cut off peers without certificates, so a switch of peer TLS is left to
    /// `rollout`.
    SchemeChange,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ForgetsLearner(version) if version.is_empty() => f.write_str(
                "a member doesn't answer, and its etcd may mistake a learner for a voter after an update of \
                 the learner's peer URLs. The update waits until that member answers, or this member is a \
                 voter",
            ),
            Self::ForgetsLearner(version) => write!(
                f,
                "etcd {version:?} mistakes a learner for a voter after an update of the learner's peer URLs \
                 (fixed in 3.5.31 and 3.6.12). The update waits until this member is a voter; or remove the \
                 member, so that it rejoins with the new URLs"
            ),
            Self::SchemeChange => f.write_str(
                "the cluster has recorded this member's peer URLs with another scheme (http or https): TLS \
                 between the peers of a running cluster can't be switched by updating the URLs",
            ),
        }
    }
}

/// Compares the URLs that the cluster has recorded with the wanted ones.
pub(super) fn compare_peer_urls(recorded: &[String], wanted: &[String]) -> PeerUrlUpdate {
    let sorted = |urls: &[String]| {
        let mut urls = urls.to_vec();
        urls.sort();
        urls
    };
    let schemes = |urls: &[String]| {
        let scheme = |url: &String| url.split("://").next().unwrap_or_default().to_owned();
        urls.iter().map(scheme).collect::<BTreeSet<_>>()
    };
    if sorted(recorded) == sorted(wanted) {
        PeerUrlUpdate::NotNeeded
    } else if schemes(recorded) == schemes(wanted) {
        PeerUrlUpdate::Needed
    } else {
        PeerUrlUpdate::Refused(Refusal::SchemeChange)
    }
}

/// Decides on an update that a learner needs, by the etcd versions of all members: one with the bug is enough
/// to refuse it.
pub(super) fn check_learner_update(versions: &[String]) -> PeerUrlUpdate {
    match versions.iter().find(|version| forgets_learners(version)) {
        Some(version) => PeerUrlUpdate::Refused(Refusal::ForgetsLearner(version.clone())),
        None => PeerUrlUpdate::Needed,
    }
}

/// Whether this version writes an updated member to its database. A version that can't be parsed is assumed to.
pub(super) fn stores_updates(version: &str) -> bool {
    !Version::parse(version).is_ok_and(|version| version < Version::new(3, 5, 20))
}

/// Whether this version has the bug that turns an updated learner into a voter. A version that can't be parsed counts
/// as having it.
fn forgets_learners(version: &str) -> bool {
    let Ok(version) = Version::parse(version) else {
        return true;
    };
    let minor = (version.major, version.minor);
    match FIXED.iter().find(|fixed| (fixed.major, fixed.minor) == minor) {
        Some(fixed) => version < *fixed,
        None => FIXED.iter().all(|fixed| version < *fixed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_to_update_a_learner_on_versions_with_the_bug() {
        for (version, forgets) in [
            ("3.4.23", true),
            ("3.5.0", true),
            ("3.5.16", true),
            ("3.5.30", true),
            ("3.5.31", false),
            ("3.5.35", false),
            ("3.6.0", true),
            ("3.6.11", true),
            ("3.6.12", false),
            ("3.6.16", false),
            ("3.7.0", false),
            ("3.7.3", false),
            ("4.0.0", false),
            ("3.6.0-rc.1", true),
            ("3.7.0-beta.0", true),
            ("", true),
            ("3.6", true),
            ("main", true),
        ] {
            let expected = if forgets {
                PeerUrlUpdate::Refused(Refusal::ForgetsLearner(version.to_owned()))
            } else {
                PeerUrlUpdate::Needed
            };
            let versions = ["3.6.16".to_owned(), version.to_owned()];
            assert_eq!(check_learner_update(&versions), expected, "{version:?}");
        }
    }

    #[test]
    fn updates_urls_that_differ_but_not_their_scheme() {
        let urls = |urls: &[&str]| urls.iter().map(|url| (*url).to_owned()).collect::<Vec<_>>();
        for (recorded, wanted, expected) in [
            (
                urls(&["http://a:1"]),
                urls(&["http://a:1"]),
                PeerUrlUpdate::NotNeeded,
            ),
            (
                urls(&["http://a:1", "http://b:1"]),
                urls(&["http://b:1", "http://a:1"]),
                PeerUrlUpdate::NotNeeded,
            ),
            (
                urls(&["http://a:1"]),
                urls(&["http://a:1", "http://b:1"]),
                PeerUrlUpdate::Needed,
            ),
            (
                urls(&["http://a:1"]),
                urls(&["https://a:1"]),
                PeerUrlUpdate::Refused(Refusal::SchemeChange),
            ),
        ] {
            assert_eq!(
                compare_peer_urls(&recorded, &wanted),
                expected,
                "{recorded:?} {wanted:?}"
            );
        }
    }
}
