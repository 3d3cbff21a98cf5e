//! Whether enough voters serve for a quorum.

use std::fmt;

use api::quorum::majority;

/// The number of voters of a cluster, and how many of them serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Voters {
    pub total: usize,
    /// Voters that [serve](super::view).
    pub serving: usize,
}

impl Voters {
    /// Whether the serving voters are a majority of all.
    pub fn have_quorum(self) -> bool {
        self.serving >= self.quorum()
    }

    fn quorum(self) -> usize {
        majority(self.total)
    }
}

impl fmt::Display for Voters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (total, serving, quorum) = (self.total, self.serving, self.quorum());
        write!(
            f,
            "the number of serving voters is {serving} of {total}, and a quorum needs {quorum}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_a_voter_that_is_down_keeps_the_quorum() {
        for total in 1..=9 {
            for serving in 0..total {
                let (before, after) = (
                    Voters { total, serving },
                    Voters {
                        total: total - 1,
                        serving,
                    },
                );
                assert!(!before.have_quorum() || after.have_quorum(), "{before}: {after}");
            }
        }
    }

    #[test]
    fn a_quorum_is_a_majority() {
        for (total, serving, expected) in [
            (0, 0, false),
            (1, 0, false),
            (1, 1, true),
            (2, 1, false),
            (2, 2, true),
            (3, 2, true),
            (4, 2, false),
            (4, 3, true),
            (5, 3, true),
        ] {
            assert_eq!(
                Voters { total, serving }.have_quorum(),
                expected,
                "{serving} of {total}"
            );
        }
        let text = Voters { total: 4, serving: 2 }.to_string();
        assert_eq!(
            text,
            "the number of serving voters is 2 of 4, and a quorum needs 3"
        );
    }
}
