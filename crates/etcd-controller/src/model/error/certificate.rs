//! Errors in issuing and storing certificates.

use operator::{RequestError, apply::ApplyError};
use service::Reason;

use crate::{model::ownership::NotOwned, pki::PkiError};

/// Why a certificate couldn't be applied.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error("{action} Secret {name}: {source}")]
    Secret {
        /// The verb for the message, such as "read".
        action: &'static str,
        name: String,
        #[source]
        source: Box<kube::Error>,
    },
    #[error(transparent)]
    Apply(#[from] ApplyError),
    #[error(transparent)]
    NotOwned(#[from] NotOwned),
    #[error("the spec names an issuer of cert-manager, which isn't installed")]
    NoCertManager,
    /// cert-manager hasn't issued the Certificate of this name yet.
    #[error("cert-manager hasn't issued {0} yet. If this takes long, check the Certificate of that name")]
    Pending(String),
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl Reason for CertificateError {
    fn reason(&self) -> &'static str {
        match self {
            Self::Pki(_) => "CertificateNotMade",
            Self::Secret { .. } | Self::Apply(_) => "CertificateSecret",
            Self::NotOwned(_) => "NotOurs",
            Self::NoCertManager => "CertManagerMissing",
            Self::Pending(_) => "CertificatePending",
            Self::Request(error) => error.reason(),
        }
    }
}
