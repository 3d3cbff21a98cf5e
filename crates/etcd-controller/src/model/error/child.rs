//! Errors in writing the children of an Etcd.

use api::conditions::shared::UNDECODABLE;
use operator::{RequestError, apply::ApplyError};
use service::{Reason, Retry};

use crate::model::ownership::{ForeignClaim, NotOwned};

/// Why applying a child of an Etcd failed.
#[derive(Debug, thiserror::Error)]
pub enum ChildError {
    #[error(transparent)]
    Apply(#[from] ApplyError),
    #[error(transparent)]
    NotOwned(#[from] NotOwned),
    #[error(transparent)]
    ForeignClaim(#[from] ForeignClaim),
    #[error(
        "ServiceAccount {0} isn't this Etcd's. Nothing of it is changed: if it was prepared for the members, annotate it \
         with druid.gardener.cloud/prepared=true. Otherwise, and for the account default, create the Etcd with another name"
    )]
    UnpreparedAccount(String),
    /// An earlier Etcd's object of the same name still has finalizers.
    #[error("the earlier {0} is still being deleted")]
    PredecessorLeft(String),
    /// The pods are those of an unknown program.
    #[error(
        "StatefulSet {0} wasn't created by Druid, and only the pods of etcd-druid can be taken over. \
         Nothing is changed: leave the cluster to the operator that created it, and bring its data over by a backup"
    )]
    TakeoverUnsupported(String),
    /// Another program has written the object, or a version of Druid with another schema.
    #[error("{child} can't be decoded: {error}. Nothing of it is changed: correct it or delete it")]
    Undecodable {
        /// Kind and name.
        child: String,
        error: String,
    },
    /// What the member has recorded can't be read.
    #[error(
        "{member} can't be decoded: {error}. Nothing is changed before it is corrected; if it is \
         deleted, it is created again, and its steward reports its status again"
    )]
    MemberUndecodable {
        /// Kind and name.
        member: String,
        error: String,
    },
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl Reason for ChildError {
    fn reason(&self) -> &'static str {
        match self {
            Self::Apply(error) if error.is_rejection() => "Rejected",
            Self::Apply(_) => "ApiServer",
            Self::NotOwned(_) | Self::ForeignClaim(_) | Self::UnpreparedAccount(_) => "NotOurs",
            Self::PredecessorLeft(_) => "PredecessorLeft",
            Self::TakeoverUnsupported(_) => "TakeoverUnsupported",
            Self::Undecodable { .. } | Self::MemberUndecodable { .. } => UNDECODABLE,
            Self::Request(error) => error.reason(),
        }
    }

    fn retry(&self) -> Retry {
        match self {
            Self::MemberUndecodable { .. } => Retry::OnChange,
            _ => Retry::Backoff,
        }
    }
}
