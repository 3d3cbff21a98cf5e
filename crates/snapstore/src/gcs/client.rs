//! A client for one bucket. `object_store` reads objects and gets credentials. It doesn't support metadata,
//! retention or conditional completion of large uploads, for which the JSON API is used.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use http::{Method, header};
use object_store::{
    client::{HttpClient, HttpRequest, HttpResponse},
    gcp::{GoogleCloudStorage, GoogleCloudStorageBuilder},
};
use serde::Deserialize;
use user_input::saved_text;

use super::identity::{ExternalAccount, bearer};
use crate::{
    config::StoreConfig,
    credentials::{CredentialFields, unavailable},
    error::{Error, ErrorKind, Result},
    rate::MinimumRate,
    transport::{
        connector::{Connector, client_options, resume_config},
        request::{self, Request, credentials_failed},
    },
};

const ENDPOINT: &str = "https://storage.googleapis.com";

const VARIABLE: &str = "GOOGLE_APPLICATION_CREDENTIALS";

#[derive(Debug)]
pub(crate) struct Client {
    pub(super) store: GoogleCloudStorage,
    http: HttpClient,
    endpoint: String,
    /// Set with plain http, for servers on test machines: no token is sent.
    is_anonymous: bool,
    /// Paths of the bucket and of its objects below the endpoint.
    pub(super) bucket: String,
    pub(super) objects: String,
    pub(super) uploads: String,
    pub(super) rate: MinimumRate,
}

impl Client {
    pub(crate) fn credential_files(config: &StoreConfig) -> Vec<PathBuf> {
        config.env(VARIABLE).map(PathBuf::from).into_iter().collect()
    }

    pub(crate) fn new(config: &StoreConfig) -> Result<Self> {
        let bucket = config.container()?;
        let file = config.env(VARIABLE).map(PathBuf::from);
        let beside = file
            .as_deref()
            .map(settings_beside)
            .transpose()?
            .unwrap_or_default();
        let endpoint = endpoint(config, &beside)?;
        let is_anonymous = endpoint.starts_with("http://");
        let connector = Connector::new(config)
            .with_allow_http(is_anonymous)
            .with_trust(beside.trusted()?, false);
        let http = connector.client()?;
        let mut builder = GoogleCloudStorageBuilder::new()
            .with_bucket_name(bucket)
            .with_base_url(&endpoint)
            .with_http_connector(connector)
            .with_retry(resume_config())
            .with_client_options(client_options());
        builder = match file {
            _ if is_anonymous => builder.with_bearer_token("").with_skip_signature(true),
            Some(file) => with_file(builder, &file, http.clone())?,
            None => builder,
        };
        Ok(Self {
            store: builder.build().map_err(|e| unavailable(e.to_string()))?,
            http,
            endpoint,
            is_anonymous,
            bucket: format!("storage/v1/b/{bucket}"),
            objects: format!("storage/v1/b/{bucket}/o"),
            uploads: format!("upload/storage/v1/b/{bucket}/o"),
            rate: config.retry.rate,
        })
    }

    /// A request about one object.
    pub(super) fn object_request<'a>(&'a self, method: Method, key: &'a str) -> Request<'a> {
        Request {
            segment: key,
            ..Request::new(method, &self.objects)
        }
    }

    pub(super) async fn send(&self, request: Request<'_>, action: &str) -> Result<HttpResponse> {
        self.execute(request.build(&self.endpoint, action)?, action).await
    }

    /// Whether the token may be sent to a URL in a response: it must have the endpoint's host, or both must
    /// be Google's.
    pub(super) fn is_trusted(&self, url: &str) -> bool {
        let parse = |url: &str| url.parse::<http::Uri>().ok();
        let (Some(own), Some(other)) = (parse(&self.endpoint), parse(url)) else {
            return false;
        };
        let is_google = |uri: &http::Uri| {
            let host = uri.host().unwrap_or_default();
            uri.scheme_str() == Some("https") && host.ends_with(".googleapis.com")
        };
        let is_same = own.scheme() == other.scheme() && own.authority() == other.authority();
        is_same || (is_google(&own) && is_google(&other))
    }

    pub(super) async fn execute(&self, mut request: HttpRequest, action: &str) -> Result<HttpResponse> {
        if !self.is_anonymous {
            let credential = self.store.credentials().get_credential().await;
            let credential = credential.map_err(|e| credentials_failed(&e, action))?;
            request
                .headers_mut()
                .extend(bearer(&credential.bearer).map(|value| (header::AUTHORIZATION, value)));
        }
        request::execute(&self.http, request, action).await
    }

    pub(super) async fn fetch<T: for<'de> Deserialize<'de>>(
        &self,
        request: Request<'_>,
        action: &str,
    ) -> Result<T> {
        let response = self.send(request, action).await?;
        parse(&request::read(response, action).await?, action)
    }
}

pub(super) fn parse<T: for<'de> Deserialize<'de>>(body: &Bytes, action: &str) -> Result<T> {
    let parsed = serde_json::from_slice(body);
    parsed.map_err(|e| Error::new(ErrorKind::BadResponse, action, format!("invalid response: {e}")))
}

/// The configured endpoint, the one in a file beside the credentials (deprecated), or Google's. May have the
/// path of the API, which Go's client needs.
fn endpoint(config: &StoreConfig, beside: &CredentialFields) -> Result<String> {
    let endpoint = match &config.endpoint {
        Some(endpoint) => endpoint.clone(),
        None => beside
            .get("storageAPIEndpoint")?
            .unwrap_or_else(|| ENDPOINT.to_owned()),
    };
    let endpoint = endpoint.trim().trim_end_matches('/');
    let endpoint = endpoint
        .trim_end_matches("/storage/v1/b")
        .trim_end_matches("/storage/v1");
    config.check_scheme(endpoint)?;
    Ok(endpoint.to_owned())
}

/// The optional keys of the Secret. Other files aren't read: outside a pod the folder may hold anything.
fn settings_beside(file: &Path) -> Result<CredentialFields> {
    let mut values = Vec::new();
    for name in ["storageAPIEndpoint", "trustedCaCert"] {
        match std::fs::read(file.with_file_name(name)) {
            Ok(value) => values.push((name.to_owned(), value)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(unavailable(format!("{name}: {error}"))),
        }
    }
    Ok(CredentialFields::new(file.parent().unwrap_or(file), values))
}

fn with_file(
    builder: GoogleCloudStorageBuilder,
    file: &Path,
    http: HttpClient,
) -> Result<GoogleCloudStorageBuilder> {
    #[derive(Deserialize)]
    struct Credentials {
        r#type: String,
    }
    let failed = |detail: String| {
        let action = format!("read store credentials at {}", file.display());
        Error::new(ErrorKind::CredentialsUnavailable, action, detail)
    };
    let json = saved_text::read(file).map_err(|e| failed(e.to_string()))?;
    let credentials: Credentials = serde_json::from_str(&json)
        .map_err(|_| failed("not a JSON object with the field `type`".to_owned()))?;
    match credentials.r#type.as_str() {
        "external_account" => {
            let account = ExternalAccount::read(json.as_bytes(), file, http)?;
            Ok(builder.with_credentials(Arc::new(account)))
        }
        "service_account" => Ok(builder.with_service_account_key(json)),
        "authorized_user" => Ok(builder.with_application_credentials(file.to_string_lossy())),
        other => Err(failed(format!("credentials of type {other:?} are not supported"))),
    }
}
