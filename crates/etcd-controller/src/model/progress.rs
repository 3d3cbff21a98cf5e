//! How far an Etcd is from its spec, for changes that take several steps.

use std::time::Duration;

use service::{Reason, error_chain};
use steward_client::StewardError;

/// How often a step under way is checked: no watch reports changes within etcd.
const CONTINUE_AFTER: Duration = Duration::from_secs(2);
/// How often a waiting change is checked, in case a member's report was missed or a Secret was corrected.
const RECHECK_AFTER: Duration = Duration::from_mins(1);
pub(crate) const RETRY_AFTER: Duration = Duration::from_secs(10);
/// How long a step may fail before that is reported: longer than the 30 seconds for which DNS caches keep the old address of a
/// replaced pod.
pub(crate) const FAULT_PATIENCE: Duration = Duration::from_secs(45);
/// How long a pod may take to terminate or to start while nothing is known to be wrong with it.
pub(crate) const START_PATIENCE: Duration = Duration::from_mins(5);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Progress {
    Done,
    /// The next step follows. The text says what is under way.
    UnderWay(String),
    /// A step is under way, and no serving pod is replaced meanwhile: the template is about to change again.
    Preparing(String),
    /// The next step follows when the members have followed this one, which their EtcdMembers show.
    WaitingForMembers(String),
    /// cert-manager issues no new certificates, and the existing ones stay in use.
    NotRenewed {
        /// The reason of the error.
        code: &'static str,
        description: String,
    },
    /// A step has failed, and is repeated.
    Blocked {
        /// The reason of the error.
        code: &'static str,
        description: String,
    },
}

impl Progress {
    /// The progress of two changes: the one that needs more attention.
    pub(crate) fn and(self, other: Self) -> Self {
        let urgency = |progress: &Self| match progress {
            Self::Done => 0,
            Self::NotRenewed { .. } => 1,
            Self::WaitingForMembers(_) => 2,
            Self::UnderWay(_) => 3,
            Self::Preparing(_) => 4,
            Self::Blocked { .. } => 5,
        };
        if urgency(&other) > urgency(&self) {
            other
        } else {
            self
        }
    }

    /// A step waits until the user has corrected this.
    pub(crate) fn blocked(error: &impl Reason) -> Self {
        Self::Blocked {
            code: error.reason(),
            description: error.to_string(),
        }
    }

    /// A request to a steward has failed. `consequence` says what isn't done because of that.
    pub(crate) fn blocked_by(consequence: &str, error: &StewardError) -> Self {
        Self::Blocked {
            code: error.reason(),
            description: format!("{consequence}: {}", error_chain(error)),
        }
    }

    /// cert-manager can't be asked for certificates, or hasn't issued them.
    pub(crate) fn not_renewed(error: &impl Reason) -> Self {
        Self::NotRenewed {
            code: error.reason(),
            description: format!("the existing certificates stay in use: {}", error_chain(error)),
        }
    }

    /// When to reconcile again if no watch reports a change.
    pub(crate) fn continue_after(&self) -> Option<Duration> {
        match self {
            Self::Done => None,
            Self::WaitingForMembers(_) | Self::NotRenewed { .. } => Some(RECHECK_AFTER),
            Self::UnderWay(_) | Self::Preparing(_) => Some(CONTINUE_AFTER),
            Self::Blocked { .. } => Some(RETRY_AFTER),
        }
    }
}

/// Every Etcd is reconciled this often, because no watch reports changes of Secrets.
pub(crate) const RESYNC_INTERVAL: Duration = Duration::from_mins(30);

/// Why pods or volumes aren't replaced, or a member doesn't serve, as the status shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Blockage {
    /// The reason of the error.
    pub(crate) code: &'static str,
    pub(crate) description: String,
}
