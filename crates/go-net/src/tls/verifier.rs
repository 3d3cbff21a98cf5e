//! Verifies server certificates: by webpki, and here those that webpki refuses only for their place in a chain.

use std::sync::Arc;

use rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        VerifierBuilderError, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use x509_parser::{certificate::X509Certificate, parse_x509_certificate};

/// Accepts what webpki accepts, a certificate that is itself trusted, and one with `CA:TRUE` that a trusted CA has signed
/// directly. Name, validity, usage and the possession of the key are checked for all of them.
#[derive(Debug)]
pub(super) struct Verifier {
    webpki: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(super) fn new(
        trusted: Vec<CertificateDer<'static>>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, VerifierBuilderError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        Ok(Self {
            algorithms: provider.signature_verification_algorithms,
            webpki: WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build()?,
            trusted,
        })
    }

    /// CAs with name constraints don't count, since only webpki enforces those.
    fn has_trusted_issuer(&self, leaf: &X509Certificate<'_>, now: UnixTime) -> bool {
        let (message, signature) = (leaf.tbs_certificate.as_ref(), &leaf.signature_value.data);
        let mut cas = self
            .trusted
            .iter()
            .filter_map(|der| parse_x509_certificate(der).ok());
        cas.any(|(_, ca)| {
            let key = &ca.public_key().subject_public_key.data;
            let mut algorithms = self.algorithms.all.iter();
            ca.subject() == leaf.issuer()
                && ca.is_ca()
                && check_validity_and_usage(&ca, now).is_ok()
                && ca
                    .key_usage()
                    .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
                && matches!(ca.name_constraints(), Ok(None))
                && algorithms.any(|algorithm| algorithm.verify_signature(key, message, signature).is_ok())
        })
    }
}

fn check_validity_and_usage(leaf: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let usage = leaf
        .extended_key_usage()
        .map_err(|_| CertificateError::BadEncoding)?;
    if now < leaf.validity().not_before.timestamp() {
        Err(CertificateError::NotValidYet)
    } else if now > leaf.validity().not_after.timestamp() {
        Err(CertificateError::Expired)
    } else if usage.is_some_and(|usage| !usage.value.any && !usage.value.server_auth) {
        Err(CertificateError::InvalidPurpose)
    } else {
        Ok(())
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self
            .webpki
            .verify_server_cert(end_entity, intermediates, name, ocsp, now);
        if verified.is_err()
            && let Ok((_, leaf)) = parse_x509_certificate(end_entity)
            && (self.trusted.contains(end_entity) || leaf.is_ca() && self.has_trusted_issuer(&leaf, now))
        {
            check_validity_and_usage(&leaf, now)?;
            verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)?;
            return Ok(ServerCertVerified::assertion());
        }
        verified
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyPair,
        NameConstraints, date_time_ymd,
    };

    use super::*;

    type Change = fn(&mut CertificateParams);

    /// As `openssl req -x509` makes it.
    fn marked_as_ca(change: Change) -> (CertificateParams, KeyPair) {
        let mut params = CertificateParams::new(["store.test".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        (params, KeyPair::generate().unwrap())
    }

    fn self_signed(change: Change) -> (rcgen::Certificate, Issuer<'static, KeyPair>) {
        let (params, key) = marked_as_ca(change);
        (params.self_signed(&key).unwrap(), Issuer::new(params, key))
    }

    fn accepts(trusted: &rcgen::Certificate, served: &rcgen::Certificate) -> bool {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = Verifier::new(vec![trusted.der().clone()], provider).unwrap();
        let name = "store.test".try_into().unwrap();
        verifier
            .verify_server_cert(served.der(), &[], &name, &[], UnixTime::now())
            .is_ok()
    }

    #[test]
    fn certificates_that_are_marked_as_cas_are_verified_like_others() {
        let table: [(Change, bool); 5] = [
            (|_| {}, true),
            (|params| params.subject_alt_names.clear(), false),
            (|params| params.not_after = date_time_ymd(2000, 1, 1), false),
            (|params| params.not_before = date_time_ymd(3000, 1, 1), false),
            (
                |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth],
                false,
            ),
        ];
        let (ca, issuer) = self_signed(|_| {});
        for (row, (change, expected)) in table.into_iter().enumerate() {
            let (own, _) = self_signed(change);
            assert_eq!(accepts(&own, &own), expected, "{row}");
            assert!(!accepts(&ca, &own), "{row}: the same subject with another key");
            let (params, key) = marked_as_ca(change);
            assert_eq!(
                accepts(&ca, &params.signed_by(&key, &issuer).unwrap()),
                expected,
                "{row}"
            );
        }
    }

    #[test]
    fn the_issuer_must_be_allowed_to_sign() {
        let changes: [Change; 4] = [
            |params| params.not_after = date_time_ymd(2000, 1, 1),
            |params| params.key_usages = vec![rcgen::KeyUsagePurpose::DigitalSignature],
            |params| params.is_ca = IsCa::ExplicitNoCa,
            |params| {
                params.name_constraints = Some(NameConstraints {
                    permitted_subtrees: vec![GeneralSubtree::DnsName("other.test".to_owned())],
                    excluded_subtrees: Vec::new(),
                });
            },
        ];
        for change in changes {
            let ((ca, issuer), (params, key)) = (self_signed(change), marked_as_ca(|_| {}));
            assert!(!accepts(&ca, &params.signed_by(&key, &issuer).unwrap()));
        }
    }
}
