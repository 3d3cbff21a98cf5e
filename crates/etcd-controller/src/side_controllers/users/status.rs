//! The status of an EtcdUser.

use api::{
    conditions::USER_READY,
    names,
    v1alpha1::{Condition, ConditionStatus, EtcdUser, EtcdUserStatus},
};
use jiff::Timestamp;
use kube::ResourceExt as _;
use operator::{Context, RequestError};
use process_basics::{HasReason, error_chain};
use reason_codes::Reason;
use serde_json::json;
use steward_client::StewardError;

use crate::model::error::{CertificateError, ChildError};

/// Why the Secret of an EtcdUser isn't known to work. Unlike the underlying error, it can be cloned for each affected
/// user.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub(super) struct Fault {
    reason: Reason,
    message: String,
    /// Whether the Etcd's spec asks for this state, so that nobody should wait for its end.
    is_intended: bool,
}

impl Fault {
    pub(super) fn new(reason: Reason, message: impl Into<String>) -> Self {
        let message = message.into();
        Self {
            reason,
            message,
            is_intended: false,
        }
    }

    pub(super) fn intended(reason: Reason, message: String) -> Self {
        Self {
            reason,
            message,
            is_intended: true,
        }
    }
}

impl HasReason for Fault {
    fn reason(&self) -> Reason {
        self.reason
    }
}

/// The errors that cause faults.
trait Cause: HasReason {}

impl Cause for CertificateError {}
impl Cause for ChildError {}
impl Cause for RequestError {}
impl Cause for StewardError {}

impl<E: Cause> From<E> for Fault {
    fn from(error: E) -> Self {
        Self::new(error.reason(), error_chain(&error))
    }
}

/// The Secret is written, and etcd has the user.
#[derive(Debug, Clone, Copy)]
pub(super) struct Access {
    /// Whether etcd's authentication is on.
    pub(super) is_enforced: bool,
    /// Whether the Etcd's spec asks for authentication.
    pub(super) is_meant_to_be_enforced: bool,
    /// Whether etcd asks for a client certificate that the Secret lacks.
    pub(super) needs_certificate: bool,
}

pub(super) async fn report(
    context: &Context,
    user: &EtcdUser,
    access: Result<Access, &Fault>,
) -> Result<(), Fault> {
    let (secret, etcd) = (names::user_secret(&user.name_any()), &user.spec.etcd_name);
    let unready = |is_intended| {
        if is_intended {
            ConditionStatus::Inactive
        } else {
            ConditionStatus::False
        }
    };
    let (is_ready, reason, message) = match access {
        Err(fault) => (unready(fault.is_intended), fault.reason, fault.message.clone()),
        Ok(access) if !access.is_enforced => (
            unready(!access.is_meant_to_be_enforced),
            Reason::AuthenticationOff,
            format!(
                "Secret {secret} is written, but its permissions aren't enforced, because authentication is off in \
                 Etcd {etcd}: set spec.etcd.authentication to true"
            ),
        ),
        Ok(access) if access.needs_certificate => (
            ConditionStatus::True,
            Reason::AccessGranted,
            format!(
                "Secret {secret} gives access to etcd, but clients also need a certificate signed by your own CA"
            ),
        ),
        Ok(_) => (
            ConditionStatus::True,
            Reason::AccessGranted,
            format!("Secret {secret} gives access to etcd"),
        ),
    };
    let previous = user.status.as_ref().map_or(&[][..], |status| &status.conditions);
    let ready = Condition::new(USER_READY, is_ready, reason, message);
    let status = EtcdUserStatus {
        conditions: vec![
            ready
                .observed(user.metadata.generation)
                .since(previous, Timestamp::now()),
        ],
        observed_generation: user.metadata.generation,
        secret_name: Some(secret),
        username: Some(user.username()),
    };
    let owned = ["conditions", "observedGeneration", "secretName", "username"];
    match context.applier.apply_status(user, &json!(status), &owned).await {
        Err(error) if !error.is_not_found() => Err(ChildError::from(error).into()),
        _ => Ok(()),
    }
}
