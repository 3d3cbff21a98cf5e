//! TLS for the API, and the authentication of callers by their certificates. Files that change are read again at the
//! next connection.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use api::{
    steward::{certificates_hash, custom_tls},
    v1alpha1::USER_SUFFIX,
};
use parking_lot::Mutex;
use rustls::{
    RootCertStore, ServerConfig,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::CertifiedKey,
};
use tracing::{info, warn};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

/// Files of the certificate that the etcd-controller has issued, and of the one in `spec.backup.tls`.
const MANAGED: [&str; 3] = ["ca.crt", "tls.crt", "tls.key"];
const CUSTOM: [&str; 3] = [custom_tls::CA, custom_tls::CERT, custom_tls::KEY];

/// Why the certificates can't be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("failed to read {path}: {source}")]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{path}: {message}")]
    Invalid { path: PathBuf, message: String },
}

/// Who makes a request, according to its client certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// The caller has no certificate that this steward accepts.
    Anonymous,
    /// The caller has a client certificate for this Etcd, or an allowed one of the user's own CA. The text is its URI
    /// or subject.
    Client(String),
    /// The caller's certificate is of the user's CA, but has none of the allowed names. The text is its subject.
    Unlisted(String),
    /// The caller has the certificate that Druid has issued for the stewards of this Etcd.
    Member,
    /// The caller is the controller of Druid with this name.
    Controller(String),
    /// The API is served without TLS, on a loopback address.
    Loopback,
}

/// The certificates in a folder.
#[derive(Debug)]
pub struct Certificates {
    folder: PathBuf,
    /// The URI in client certificates for this Etcd.
    etcd_uri: String,
    current: Mutex<Option<(Fingerprint, Arc<LoadedCertificates>)>>,
}

/// Time of change and size of each file.
type Fingerprint = BTreeMap<&'static str, (Option<SystemTime>, u64)>;

#[derive(Debug)]
pub struct LoadedCertificates {
    pub server: Arc<ServerConfig>,
    /// The hash of the CAs that the etcd-controller has issued.
    pub ca_hash: String,
    /// Accepts only certificates of the etcd-controller's CAs.
    managed_verifier: Arc<dyn ClientCertVerifier>,
    custom: Option<CustomCertificates>,
    /// `spec.backup.tls.allowedClientNames`.
    allowed_names: Vec<String>,
}

/// The certificates in `spec.backup.tls`.
#[derive(Debug, Clone)]
struct CustomCertificates {
    server: Arc<CertifiedKey>,
    /// CAs of the clients.
    trusted_cas: RootCertStore,
    verifier: Arc<dyn ClientCertVerifier>,
}

/// Prefix of the URI in a controller's client certificate. The controller's name follows.
const CONTROLLER_URI_PREFIX: &str = "druid://controller/";

impl Certificates {
    /// For the stewards of the Etcd `etcd`.
    pub fn new(folder: PathBuf, namespace: &str, etcd: &str) -> Self {
        Self {
            folder,
            etcd_uri: format!("druid://etcd/{namespace}/{etcd}"),
            current: Mutex::default(),
        }
    }

    /// Returns the current certificates, or the previous ones if the current ones are invalid.
    pub fn load(&self) -> Result<Arc<LoadedCertificates>, TlsError> {
        let fingerprint = self.fingerprint();
        let mut current = self.current.lock();
        if let Some((previous, loaded)) = &*current
            && *previous == fingerprint
        {
            return Ok(Arc::clone(loaded));
        }
        let previous_custom = current.as_ref().and_then(|(_, loaded)| loaded.custom.as_ref());
        match (read(&self.folder, previous_custom), &*current) {
            (Ok(loaded), previous) => {
                info!(folder = %self.folder.display(), renewed = previous.is_some(), "using the certificates");
                let loaded = Arc::new(loaded);
                *current = Some((fingerprint, Arc::clone(&loaded)));
                Ok(loaded)
            }
            (Err(error), Some((_, loaded))) => {
                warn!(%error, "the new certificates can't be used, staying with the old ones");
                Ok(Arc::clone(loaded))
            }
            (Err(error), None) => Err(error),
        }
    }

    /// A hash of all files of the Secret, for the member's status. `None` unless the private key is among them, which
    /// acts as a salt: without it, readers of the status could guess passwords by the hash.
    pub fn secret_hash(&self) -> Option<String> {
        let [_, _, key] = MANAGED;
        let entries = std::fs::read_dir(&self.folder).ok()?.flatten();
        let read = |entry: std::fs::DirEntry| Some((entry.file_name(), std::fs::read(entry.path()).ok()?));
        let files: std::collections::BTreeMap<_, _> = entries.filter_map(read).collect();
        let has_key = files
            .iter()
            .any(|(name, content)| name == key && !content.is_empty());
        has_key.then(|| certificates_hash(files.into_values()))
    }

    fn fingerprint(&self) -> Fingerprint {
        let of = |file: &'static str| {
            let meta = std::fs::metadata(self.folder.join(file)).ok();
            (
                file,
                (
                    meta.as_ref().and_then(|m| m.modified().ok()),
                    meta.map_or(0, |m| m.len()),
                ),
            )
        };
        MANAGED
            .into_iter()
            .chain(CUSTOM)
            .chain([custom_tls::CLIENT_NAMES])
            .map(of)
            .collect()
    }

    /// The caller that has presented these certificates in the handshake.
    pub fn caller(&self, loaded: &LoadedCertificates, chain: Option<&[CertificateDer<'_>]>) -> Caller {
        let Some((leaf, intermediates)) = chain.and_then(|chain| chain.split_first()) else {
            return Caller::Anonymous;
        };
        let Ok((_, parsed)) = X509Certificate::from_der(leaf) else {
            return Caller::Anonymous;
        };
        let now = rustls::pki_types::UnixTime::now();
        let accepts =
            |verifier: &dyn ClientCertVerifier| verifier.verify_client_cert(leaf, intermediates, now).is_ok();
        // The user's CA can sign any URI, so Druid's URIs count only in a certificate of Druid's own CA.
        if accepts(&*loaded.managed_verifier) {
            return self.managed_caller(&parsed);
        }
        if !loaded
            .custom
            .as_ref()
            .is_some_and(|custom| accepts(&*custom.verifier))
        {
            return Caller::Anonymous;
        }
        let (subject, allowed) = (parsed.subject().to_string(), &loaded.allowed_names);
        // The same issuer may sign the certificates of EtcdUsers, which are only meant for some keys.
        let is_application = alternative_names(&parsed)
            .iter()
            .any(|name| matches!(name, GeneralName::DNSName(name) if name.ends_with(USER_SUFFIX)));
        if (allowed.is_empty() && !is_application) || allowed.iter().any(|name| has_name(&parsed, name)) {
            Caller::Client(subject)
        } else {
            Caller::Unlisted(subject)
        }
    }

    /// Identifies the caller by a certificate of Druid's own CA. Members and clients have the same URI, and only
    /// the certificates of members have DNS names.
    fn managed_caller(&self, certificate: &X509Certificate<'_>) -> Caller {
        let names = alternative_names(certificate);
        let has_hosts = names.iter().any(|name| matches!(name, GeneralName::DNSName(_)));
        let caller = names.iter().find_map(|name| match *name {
            GeneralName::URI(uri) if uri == self.etcd_uri && has_hosts => Some(Caller::Member),
            GeneralName::URI(uri) if uri == self.etcd_uri => Some(Caller::Client(uri.to_owned())),
            GeneralName::URI(uri) => Some(Caller::Controller(
                uri.strip_prefix(CONTROLLER_URI_PREFIX)?.to_owned(),
            )),
            _ => None,
        });
        caller.unwrap_or(Caller::Anonymous)
    }
}

/// Loads all certificates. An error in those of `spec.backup.tls` is only logged: users can put anything into these
/// Secrets, and Druid must not lose its own access to the steward by that.
fn read(folder: &Path, previous_custom: Option<&CustomCertificates>) -> Result<LoadedCertificates, TlsError> {
    let [ca, cert, key] = MANAGED.map(|file| folder.join(file));
    let managed = Arc::new(certified(&cert, &key)?);
    let ca_hash = certificates_hash([content(&ca)?]);
    let mut roots = RootCertStore::empty();
    add_roots(&mut roots, &ca)?;
    let managed_verifier = verifier(roots.clone(), &ca)?;
    let custom = read_custom(folder).unwrap_or_else(|error| {
        warn!(
            %error,
            keeps_previous = previous_custom.is_some(),
            "the certificates of spec.backup.tls can't be used: correct them in their Secrets. Until then \
             the API is served with the previous certificates or, if there are none, only with the \
             certificate that Druid manages"
        );
        previous_custom.cloned()
    });
    if let Some(custom) = &custom {
        roots.roots.extend_from_slice(&custom.trusted_cas.roots);
    }
    // A caller without a certificate is refused by the API, with a reason, and not by the handshake.
    let mut server = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| invalid(&ca, &error))?
        .with_client_cert_verifier(verifier(roots, &ca)?)
        .with_cert_resolver(Arc::new(Resolver {
            managed,
            custom: custom.as_ref().map(|custom| Arc::clone(&custom.server)),
        }));
    server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(LoadedCertificates {
        server: Arc::new(server),
        ca_hash,
        managed_verifier,
        custom,
        allowed_names: read_allowed_names(folder)?,
    })
}

fn read_allowed_names(folder: &Path) -> Result<Vec<String>, TlsError> {
    let path = folder.join(custom_tls::CLIENT_NAMES);
    match std::fs::read_to_string(&path) {
        Ok(text) => Ok(text.lines().map(str::to_owned).collect()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(source) => Err(TlsError::Read { path, source }),
    }
}

/// Loads the certificates of `spec.backup.tls`. `None` if the Etcd has none.
fn read_custom(folder: &Path) -> Result<Option<CustomCertificates>, TlsError> {
    let [ca, cert, key] = CUSTOM.map(|file| folder.join(file));
    if !cert.exists() {
        return Ok(None);
    }
    let mut trusted_cas = RootCertStore::empty();
    add_roots(&mut trusted_cas, &ca)?;
    Ok(Some(CustomCertificates {
        server: Arc::new(certified(&cert, &key)?),
        verifier: verifier(trusted_cas.clone(), &ca)?,
        trusted_cas,
    }))
}

fn verifier(roots: RootCertStore, ca: &Path) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
        .allow_unauthenticated()
        .build()
        .map_err(|error| invalid(ca, &error))
}

fn certified(cert: &Path, key: &Path) -> Result<CertifiedKey, TlsError> {
    let chain = pem_certificates(cert)?;
    let private = PrivateKeyDer::from_pem_slice(&content(key)?).map_err(|error| invalid(key, &error))?;
    let signing = aws_lc_rs::sign::any_supported_type(&private).map_err(|error| invalid(key, &error))?;
    let certified = CertifiedKey::new(chain, signing);
    certified.keys_match().map_err(|error| invalid(cert, &error))?;
    Ok(certified)
}

fn add_roots(roots: &mut RootCertStore, ca: &Path) -> Result<(), TlsError> {
    for certificate in pem_certificates(ca)? {
        roots.add(certificate).map_err(|error| invalid(ca, &error))?;
    }
    Ok(())
}

fn pem_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&content(path)?).collect();
    match certificates {
        Ok(certificates) if certificates.is_empty() => {
            Err(invalid(path, &"the file contains no certificate"))
        }
        Ok(certificates) => Ok(certificates),
        Err(error) => Err(invalid(path, &error)),
    }
}

fn content(path: &Path) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path).map_err(|source| TlsError::Read {
        path: path.to_owned(),
        source,
    })
}

fn invalid(path: &Path, message: &impl ToString) -> TlsError {
    TlsError::Invalid {
        path: path.to_owned(),
        message: message.to_string(),
    }
}

/// Chooses the certificate by the server name: clients inside Druid use one that only the managed certificate
/// has.
#[derive(Debug)]
struct Resolver {
    managed: Arc<CertifiedKey>,
    custom: Option<Arc<CertifiedKey>>,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let druid = hello
            .server_name()
            .is_some_and(|name| name.ends_with(".steward.druid.gardener.cloud"));
        match &self.custom {
            Some(custom) if !druid => Some(Arc::clone(custom)),
            _ => Some(Arc::clone(&self.managed)),
        }
    }
}

fn alternative_names<'a>(certificate: &'a X509Certificate<'_>) -> &'a [GeneralName<'a>] {
    match certificate.subject_alternative_name() {
        Ok(Some(names)) => &names.value.general_names,
        _ => &[],
    }
}

/// Whether `wanted` is the common name, a DNS name or a URI of the certificate.
fn has_name(certificate: &X509Certificate<'_>, wanted: &str) -> bool {
    let mut common_names = certificate.subject().iter_common_name();
    common_names.any(|name| name.as_str().is_ok_and(|name| name == wanted))
        || alternative_names(certificate).iter().any(
            |name| matches!(*name, GeneralName::DNSName(name) | GeneralName::URI(name) if name == wanted),
        )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    /// Writes a new certificate that is its own CA, and its key.
    fn write_certificate(folder: &Path, [ca, cert, key]: [&str; 3]) {
        let pair = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        let certificate = params.self_signed(&pair).unwrap().pem();
        fs::write(folder.join(ca), &certificate).unwrap();
        fs::write(folder.join(cert), &certificate).unwrap();
        fs::write(folder.join(key), pair.serialize_pem()).unwrap();
    }

    #[test]
    fn a_mistake_in_the_custom_certificates_leaves_druid_its_access() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        let start = || Certificates::new(path.to_owned(), "lab", "t1");
        write_certificate(path, MANAGED);
        assert!(start().load().unwrap().custom.is_none());
        let other_key = fs::read_to_string(path.join(MANAGED[2])).unwrap();
        for (file, content) in [
            (custom_tls::CA, ""),
            (custom_tls::CERT, "no certificate"),
            (custom_tls::KEY, ""),
            (custom_tls::KEY, other_key.as_str()),
        ] {
            write_certificate(path, CUSTOM);
            let running = start();
            assert!(running.load().unwrap().custom.is_some());
            fs::write(path.join(file), content).unwrap();
            assert!(start().load().unwrap().custom.is_none(), "{file}: {content}");
            // A steward that has read better ones before keeps them.
            assert!(running.load().unwrap().custom.is_some(), "{file}: {content}");
        }
        // Without its own certificate, Druid has no access that could be kept.
        fs::write(path.join(MANAGED[2]), "").unwrap();
        let error = start().load().unwrap_err().to_string();
        assert!(error.contains("tls.key"), "{error}");
    }
}
