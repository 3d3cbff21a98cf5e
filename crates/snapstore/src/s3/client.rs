//! A client for one bucket. `object_store` reads objects, gets credentials and signs requests. It doesn't
//! support versions, object lock, tags, conditional completion of multipart uploads or listing unfinished
//! ones.

use std::{
    net::IpAddr,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use etcd_storage::checksum::Sha256Sum;
use http::{HeaderMap, HeaderName, HeaderValue};
use md5::{Digest as _, Md5};
use object_store::{
    aws::{AmazonS3, AmazonS3ConfigKey, AwsAuthorizer},
    client::{HttpClient, HttpResponse},
};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::{
    features::Features,
    identity, partition,
    settings::{Encryption, Settings},
};
use crate::{
    config::{Provider, StoreConfig},
    error::{Error, ErrorKind, Result, invalid},
    rate::MinimumRate,
    store::Immutability,
    transport::{
        connector::{Connector, client_options, resume_config},
        request::{self, Request, credentials_failed},
    },
};

const CHECKSUM: HeaderName = HeaderName::from_static("x-amz-checksum-sha256");
const CONTENT_MD5: HeaderName = HeaderName::from_static("content-md5");

#[derive(Debug)]
pub(crate) struct Client {
    pub(super) store: AmazonS3,
    /// A client without the customer's key, if there is one: for objects that were stored before the key was used.
    pub(super) without_key: Option<AmazonS3>,
    http: HttpClient,
    region: String,
    /// Without a slash at its end.
    bucket_url: String,
    /// Headers with the customer's encryption key, for all requests about content.
    pub(super) customer_key: HeaderMap,
    /// Headers for requests that create an object: the same, or the ID of a managed key.
    pub(super) encryption: HeaderMap,
    /// Why objects can't be encrypted as the Secret asks.
    pub(super) encryption_fault: Option<&'static str>,
    features: Mutex<Features>,
    /// The bucket's settings, and when they were read.
    pub(super) immutability: Mutex<Option<(Immutability, Instant)>>,
    /// Whether the server can begin a listing after any name. Unset until a probe has shown it.
    pub(super) can_skip: OnceLock<bool>,
    /// Whether the provider isn't known to enforce `If-None-Match` when it accepts it.
    pub(super) may_ignore_conditions: bool,
    pub(super) rate: MinimumRate,
}

impl Client {
    pub(crate) fn credential_files(config: &StoreConfig) -> Vec<PathBuf> {
        Settings::files(config)
    }

    pub(crate) fn new(config: &StoreConfig) -> Result<Self> {
        let settings = Settings::read(config)?;
        let bucket = config.container()?;
        let mut region = settings.region.unwrap_or_else(|| "us-east-1".to_owned());
        if settings.endpoint.is_none() {
            // Only other servers than AWS have regions with capitals.
            region.make_ascii_lowercase();
        }
        let address = Address::new(settings.endpoint.as_deref(), &region, bucket, settings.path_style)?;
        let connector = Connector::new(config)
            .with_region(&region)
            .with_allow_http(settings.allow_http)
            .with_trust(settings.ca, settings.skip_verify);
        let builder = identity::builder(&settings.keys, &region, &config.environment)?
            .with_bucket_name(bucket)
            .with_region(&region)
            .with_config(AmazonS3ConfigKey::S3Endpoint, &address.endpoint)
            .with_virtual_hosted_style_request(address.virtual_hosted)
            .with_http_connector(connector.clone())
            .with_retry(resume_config())
            .with_client_options(client_options());
        let plain = builder.clone().build().map_err(|e| invalid(e.to_string()))?;
        let (store, without_key) = if let Encryption::CustomerKey(key) = &settings.encryption {
            let builder = builder
                .with_credentials(Arc::clone(plain.credentials()))
                .with_ssec_encryption(key);
            (builder.build().map_err(|e| invalid(e.to_string()))?, Some(plain))
        } else {
            (plain, None)
        };
        let http = connector.client()?;
        let (customer_key, encryption) = encryption_headers(&settings.encryption)?;
        Ok(Self {
            store,
            without_key,
            http,
            region,
            bucket_url: address.bucket_url,
            customer_key,
            encryption,
            encryption_fault: match settings.encryption {
                Encryption::Impossible(fault) => Some(fault),
                _ => None,
            },
            features: Mutex::new(Features {
                sha256: settings.checksums,
                conditional: true,
            }),
            immutability: Mutex::default(),
            can_skip: OnceLock::new(),
            may_ignore_conditions: config.provider != Provider::S3,
            rate: config.retry.rate,
        })
    }

    /// The features that the store hasn't refused so far.
    pub(super) fn features(&self) -> MutexGuard<'_, Features> {
        self.features.lock()
    }

    /// Sends a signed request about the bucket (`path` empty) or an object.
    pub(super) async fn send(&self, request: Request<'_>, action: &str) -> Result<HttpResponse> {
        self.send_signed(request, None, action).await
    }

    /// Sends content of an object. `digest`: that of the body.
    pub(super) async fn send_content(
        &self,
        mut request: Request<'_>,
        digest: Digest,
        features: Features,
        action: &str,
    ) -> Result<HttpResponse> {
        let (name, value) = if features.sha256 {
            (CHECKSUM, digest.base64())
        } else {
            // All servers support it, and buckets with a default retention require one of the two.
            (CONTENT_MD5, BASE64_STANDARD.encode(Md5::digest(&request.body)))
        };
        let value = HeaderValue::try_from(value);
        request.headers.extend(value.ok().map(|value| (name, value)));
        self.send_signed(request, Some(digest), action).await
    }

    async fn send_signed(
        &self,
        request: Request<'_>,
        digest: Option<Digest>,
        action: &str,
    ) -> Result<HttpResponse> {
        let mut request = request.build(&self.bucket_url, action)?;
        let credential = self.store.credentials().get_credential().await;
        let credential = credential.map_err(|e| credentials_failed(&e, action))?;
        // The signer panics on values that no header can hold.
        if credential
            .token
            .iter()
            .chain([&credential.key_id])
            .any(|value| value.contains(char::is_control))
        {
            let detail = "the identity service gave a key or token with a control character in it";
            return Err(Error::new(ErrorKind::CredentialsUnavailable, action, detail));
        }
        AwsAuthorizer::new(&credential, "s3", &self.region)
            .try_authorize(&mut request, digest.as_ref().map(|digest| &digest.0[..]))
            .map_err(|e| Error::new(ErrorKind::CredentialsUnavailable, action, e.to_string()))?;
        request::execute(&self.http, request, action).await
    }

    /// Sends a request, and reads the body of the response.
    pub(super) async fn fetch(&self, request: Request<'_>, action: &str) -> Result<Bytes> {
        request::read(self.send(request, action).await?, action).await
    }
}

/// A SHA-256 digest.
#[derive(Debug, Clone, Copy)]
pub(super) struct Digest([u8; 32]);

impl Digest {
    pub(super) fn of(content: &[u8]) -> Self {
        Self(Sha256Sum::of(content).0)
    }

    pub(super) fn base64(self) -> String {
        BASE64_STANDARD.encode(self.0)
    }
}

struct Address {
    /// For `object_store`: includes the bucket if it is part of the host name.
    endpoint: String,
    virtual_hosted: bool,
    bucket_url: String,
}

impl Address {
    fn new(endpoint: Option<&str>, region: &str, bucket: &str, path_style: bool) -> Result<Self> {
        let endpoint =
            endpoint.map_or_else(|| partition::endpoint(region), |endpoint| Ok(endpoint.to_owned()))?;
        let endpoint = endpoint.as_str();
        let (scheme, host) = endpoint
            .split_once("://")
            .ok_or_else(|| invalid("the endpoint isn't an http or https URL"))?;
        let name = host.split('/').next().unwrap_or_default();
        let name = name.rsplit_once(':').map_or(name, |(name, _)| name);
        // The wildcard in the server's certificate doesn't match a bucket with a dot, and an IP address has
        // no subdomains.
        let no_subdomain = bucket.contains('.') || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        let virtual_hosted = !path_style && !no_subdomain && name != "localhost";
        let bucket_url = if virtual_hosted {
            format!("{scheme}://{bucket}.{host}")
        } else {
            format!("{endpoint}/{bucket}")
        };
        let endpoint = if virtual_hosted {
            bucket_url.clone()
        } else {
            endpoint.to_owned()
        };
        Ok(Self {
            endpoint,
            virtual_hosted,
            bucket_url,
        })
    }
}

/// The headers for all requests about content, and those for requests that create an object.
fn encryption_headers(encryption: &Encryption) -> Result<(HeaderMap, HeaderMap)> {
    let headers = |fields: &[(&'static str, &str)]| {
        let mut headers = HeaderMap::new();
        for (name, value) in fields {
            let mut value = HeaderValue::try_from(*value)
                .map_err(|_| invalid("the encryption key's ID has invalid characters"))?;
            value.set_sensitive(true);
            headers.insert(*name, value);
        }
        Ok(headers)
    };
    match encryption {
        Encryption::None | Encryption::Impossible(_) => Ok((HeaderMap::new(), HeaderMap::new())),
        Encryption::Kms(id) => {
            let fields = [
                ("x-amz-server-side-encryption", "aws:kms"),
                ("x-amz-server-side-encryption-aws-kms-key-id", id),
            ];
            Ok((HeaderMap::new(), headers(&fields)?))
        }
        Encryption::CustomerKey(key) => {
            let raw = BASE64_STANDARD
                .decode(key)
                .map_err(|_| invalid("sseCustomerKey is not base64"))?;
            let md5 = BASE64_STANDARD.encode(Md5::digest(raw));
            let fields = [
                ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
                ("x-amz-server-side-encryption-customer-key", key),
                ("x-amz-server-side-encryption-customer-key-md5", &md5),
            ];
            Ok((headers(&fields)?, headers(&fields)?))
        }
    }
}
