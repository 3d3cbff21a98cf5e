//! Decides whether a promotion is complete, from what each member reports about the promoted one.

use std::fmt;

use api::quorum::majority;

/// The role of the promoted member, as one member reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReportedRole {
    Voter,
    Learner,
    NotListed,
    NoAnswer,
}

/// Why a promotion isn't confirmed yet.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Unconfirmed<'a> {
    /// The named member reports another role.
    Contradicted(&'a str, ReportedRole),
    /// Only a minority has answered.
    TooFew { confirmed: usize, members: usize },
}

impl fmt::Display for Unconfirmed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Contradicted(member, role) => write!(f, "member {member} reports {role:?}"),
            Self::TooFew { confirmed, members } => {
                write!(f, "only {confirmed} of {members} members confirm it")
            }
        }
    }
}

/// Requires that a majority reports a voter and that nobody contradicts. Members that don't answer don't
/// block it.
pub(super) fn confirm_voter(reports: &[(String, ReportedRole)]) -> Result<(), Unconfirmed<'_>> {
    let mut confirmed = 0;
    for (member, role) in reports {
        match role {
            ReportedRole::Voter => confirmed += 1,
            ReportedRole::Learner | ReportedRole::NotListed => {
                return Err(Unconfirmed::Contradicted(member, *role));
            }
            ReportedRole::NoAnswer => {}
        }
    }
    let members = reports.len();
    if confirmed >= majority(members) {
        Ok(())
    } else {
        Err(Unconfirmed::TooFew { confirmed, members })
    }
}

#[cfg(test)]
mod tests {
    use super::{ReportedRole::*, Unconfirmed::*, *};

    #[test]
    fn needs_a_majority_and_no_contradiction() {
        let too_few = |confirmed, members| Err(TooFew { confirmed, members });
        for (roles, expected) in [
            ([Voter, Voter, Voter], Ok(())),
            ([Voter, NoAnswer, Voter], Ok(())),
            ([Voter, NoAnswer, NoAnswer], too_few(1, 3)),
            ([Learner, Voter, Voter], Err(Contradicted("a", Learner))),
            ([Voter, Voter, Learner], Err(Contradicted("c", Learner))),
            ([Voter, NotListed, Voter], Err(Contradicted("b", NotListed))),
            ([NoAnswer, NoAnswer, NoAnswer], too_few(0, 3)),
        ] {
            let reports: Vec<_> = ["a", "b", "c"]
                .map(str::to_owned)
                .into_iter()
                .zip(roles)
                .collect();
            assert_eq!(confirm_voter(&reports), expected, "{reports:?}");
        }
        assert_eq!(confirm_voter(&[]), too_few(0, 0));
    }
}
