//! The lifecycle state of a member, and its role in the cluster.

use backup_basics::tolerant::null_as_default;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::open_enum::open_enum;

open_enum! {
    /// The role of a member in its cluster.
    pub enum MemberRole {
        /// Votes and leads.
        Leader,
        /// Votes.
        Follower,
        /// Catches up, without a vote.
        Learner,
        /// Votes and doesn't lead; older name of `Follower`, in objects written by etcd-druid.
        Member,
    }
}

open_enum! {
    /// How far a member has followed `spec.etcd.authentication`.
    pub enum MemberAuthentication {
        /// The steward has its password, so authentication may be switched on.
        Prepared,
        /// Authentication is on.
        Enabled,
    }
}

open_enum! {
    /// The lifecycle state of a member.
    pub enum MemberState {
        /// Created, not started yet.
        New,
        /// The member's data directory is checked or filled.
        Initializing,
        /// The member joins the cluster as a learner.
        Starting,
        /// The member votes.
        Started,
    }
}

open_enum! {
    /// A step within a member's state.
    pub enum MemberSubState {
        /// Initializing: quick check after a clean exit.
        DbValidationSanity = "DBValidationSanity",
        /// Initializing: complete check after an unclean exit.
        DbValidationFull = "DBValidationFull",
        /// Initializing: the data directory is filled from backups.
        Restoration,
        /// Starting: waits to be added as a learner.
        PendingLearner,
        /// Starting: catches up with the leader.
        Learner,
        /// Started: votes.
        Follower,
        /// Started: votes and leads.
        Leader,
    }
}

open_enum! {
    /// An alarm of etcd.
    pub enum Alarm {
        /// The database has reached its quota; writes are refused.
        NoSpace = "NOSPACE",
        /// The member's data differs from the other members'.
        Corrupt = "CORRUPT",
    }
}

/// A change of a member's state.
#[skip_serializing_none]
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberTransition {
    /// The new state.
    pub state: MemberState,
    /// The step within that state.
    pub sub_state: Option<MemberSubState>,
    /// The reason, as one word.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 1024))]
    pub reason: String,
    /// When the state changed.
    pub transition_time: Option<Time>,
    /// The reason in a sentence.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 4096))]
    pub message: String,
}

/// A voter of the cluster that belongs to another Etcd, or to none.
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, Ord, PartialEq, PartialOrd, Serialize)]
pub struct ForeignVoter {
    /// The member's name in etcd.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 1024))]
    pub name: String,
    /// The first client URL that it advertises.
    #[serde(rename = "clientURL", default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 1024))]
    pub client_url: String,
}

impl ForeignVoter {
    /// An EtcdMember names at most so many.
    pub const MAX_RECORDED: usize = 16;
}
