//! TLS clients for the certificates that plain `openssl` commands make. rustls alone refuses two kinds that Go accepts:
//! a client certificate of X.509 version 1, and a server certificate that is marked as a CA.

mod unverified;
mod verifier;

use std::{error::Error as StdError, io, iter, sync::Arc};

use rustls::{
    ClientConfig,
    client::danger::ServerCertVerifier,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::{CertifiedKey, SingleCertAndKey},
};
use x509_parser::parse_x509_certificate;

use self::{unverified::Unverified, verifier::Verifier};

/// Why certificates can't be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("expected certificates in PEM, which begin with -----BEGIN CERTIFICATE-----")]
    NoCertificate,
    #[error("expected a private key in PEM, without a passphrase")]
    NoKey,
    #[error("the private key doesn't belong to the certificate")]
    KeyMismatch,
    #[error("no CA is trusted: install the system's CA certificates, or specify a CA certificate")]
    NoRoots,
    #[error(transparent)]
    Rustls(#[from] rustls::Error),
}

/// Trusted certificates, or a certificate with its intermediate CAs.
#[derive(Debug, Clone, Default)]
pub struct Certificates(Vec<CertificateDer<'static>>);

impl Certificates {
    /// Reads at least one certificate. Lines may be indented, as they are when copied out of YAML.
    pub fn from_pem(pem: &str) -> Result<Self, Error> {
        let pem: String = pem.lines().flat_map(|line| [line.trim(), "\n"]).collect();
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        let all = all
            .ok()
            .filter(|all| all.iter().any(|der| parse_x509_certificate(der).is_ok()));
        all.map(Self).ok_or(Error::NoCertificate)
    }

    /// Adds the CAs of the system, or those that `SSL_CERT_FILE` and `SSL_CERT_DIR` name.
    pub fn and_system(mut self) -> Self {
        self.0.extend(rustls_native_certs::load_native_certs().certs);
        self
    }
}

/// A client certificate with its key.
#[derive(Debug)]
pub struct Identity(CertifiedKey);

impl Identity {
    /// Checks only that the key belongs to the certificate: the rest is for the server to judge.
    pub fn new(Certificates(chain): Certificates, key_pem: &str) -> Result<Self, Error> {
        let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).map_err(|_| Error::NoKey)?;
        let key = aws_lc_rs::sign::any_supported_type(&key)?;
        let leaf = chain.first().and_then(|der| parse_x509_certificate(der).ok());
        let (_, leaf) = leaf.ok_or(Error::NoCertificate)?;
        if key
            .public_key()
            .is_some_and(|public| *public != *leaf.public_key().raw)
        {
            return Err(Error::KeyMismatch);
        }
        Ok(Self(CertifiedKey::new(chain.clone(), key)))
    }
}

/// The configuration of a client that verifies servers against `trusted`.
pub fn client_config(trusted: Certificates, identity: Option<Identity>) -> Result<ClientConfig, Error> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = Verifier::new(trusted.0, provider).map_err(|_| Error::NoRoots)?;
    config_with(Arc::new(verifier), identity)
}

/// The configuration of a client that accepts any server, as with Go's `InsecureSkipVerify`.
pub fn unverified_client_config(identity: Option<Identity>) -> Result<ClientConfig, Error> {
    let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
    config_with(Arc::new(Unverified(algorithms)), identity)
}

fn config_with(
    verifier: Arc<dyn ServerCertVerifier>,
    identity: Option<Identity>,
) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    Ok(match identity {
        Some(Identity(key)) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
        None => builder.with_no_client_auth(),
    })
}

/// Whether a connection failed because the server's certificate wasn't accepted.
pub fn is_certificate_error(error: &(dyn StdError + 'static)) -> bool {
    matches!(cause_in(error), Some(rustls::Error::InvalidCertificate(_)))
}

/// The failure of TLS that has caused `error`, if one has.
pub fn cause_in<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a rustls::Error> {
    // The source of an `io::Error` skips the error that it wraps.
    let mut causes = iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>() {
        Some(error) => error
            .get_ref()
            .map(|wrapped| wrapped as &(dyn StdError + 'static)),
        None => error.source(),
    });
    causes.find_map(|cause| cause.downcast_ref())
}
