//! A client for one container. `object_store` reads objects, gets credentials and signs requests. It doesn't
//! support immutability, tags in listings or conditional commits of blocks.

use std::path::PathBuf;

use bytes::Bytes;
use object_store::{
    azure::{AzureAccessKey, AzureAuthorizer, AzureConfigKey, MicrosoftAzure, MicrosoftAzureBuilder},
    client::{HttpClient, HttpResponse},
};

use crate::{
    config::StoreConfig,
    credentials::{CredentialFields, CredentialSource, unavailable},
    environment::Environment,
    error::{Error, ErrorKind, Result},
    rate::MinimumRate,
    transport::{
        connector::{Connector, client_options, resume_config},
        request::{self, Request, credentials_failed},
    },
};

const VARIABLE: &str = "AZURE_APPLICATION_CREDENTIALS";

#[derive(Debug)]
pub(crate) struct Client {
    pub(super) store: MicrosoftAzure,
    http: HttpClient,
    account: String,
    /// Without a slash at its end.
    container_url: String,
    pub(super) rate: MinimumRate,
}

impl Client {
    pub(crate) fn credential_files(config: &StoreConfig) -> Vec<PathBuf> {
        CredentialSource::paths(config, VARIABLE)
    }

    /// Uses the account's key if there is one, else the identity in the environment: workload identity, a
    /// service principal or a managed identity.
    pub(crate) fn new(config: &StoreConfig) -> Result<Self> {
        let fields = CredentialSource::read_if_set(config, VARIABLE)?.unwrap_or_default();
        let mut builder = match fields.get("storageKey")? {
            Some(key) if AzureAccessKey::try_new(&key).is_err() => {
                return Err(fields.error("storageKey", "is not base64"));
            }
            Some(key) => MicrosoftAzureBuilder::new().with_access_key(key),
            None => ambient(&config.environment)?,
        };
        let account = fields
            .get("storageAccount")?
            .or_else(|| builder.get_config_value(&AzureConfigKey::AccountName))
            .or_else(|| account_in(config.endpoint.as_deref()?));
        let missing = "no storageAccount is given: set it in the Secret, or set the endpoint to \
             https://ACCOUNT.blob.core.windows.net";
        let account = account.ok_or_else(|| unavailable(missing))?.to_lowercase();
        let container = config.container()?;
        let endpoint = endpoint(config, &fields, &account)?;
        let connector = Connector::new(config).with_trust(fields.trusted()?, false);
        fields.warn_of_unused();
        let http = connector.client()?;
        builder = builder
            .with_account(&account)
            .with_container_name(container)
            .with_endpoint(endpoint.clone())
            .with_http_connector(connector)
            .with_retry(resume_config())
            .with_client_options(client_options());
        let store = builder.build().map_err(|e| unavailable(e.to_string()))?;
        Ok(Self {
            store,
            http,
            account,
            container_url: format!("{endpoint}/{container}"),
            rate: config.retry.rate,
        })
    }

    pub(super) async fn send(&self, request: Request<'_>, action: &str) -> Result<HttpResponse> {
        let mut request = request.build(&self.container_url, action)?;
        let credential = self.store.credentials().get_credential().await;
        let credential = credential.map_err(|e| credentials_failed(&e, action))?;
        AzureAuthorizer::new(&credential, &self.account)
            .try_authorize(&mut request)
            .map_err(|e| Error::new(ErrorKind::CredentialsUnavailable, action, e.to_string()))?;
        request::execute(&self.http, request, action).await
    }

    pub(super) async fn fetch(&self, request: Request<'_>, action: &str) -> Result<Bytes> {
        request::read(self.send(request, action).await?, action).await
    }
}

/// The identity that the variables of Azure's SDKs describe.
fn ambient(environment: &Environment) -> Result<MicrosoftAzureBuilder> {
    let mut builder = MicrosoftAzureBuilder::new();
    for (key, value) in environment.options("AZURE_")? {
        builder = match key {
            // `object_store` adds a slash of its own.
            AzureConfigKey::AuthorityHost => builder.with_config(key, value.trim_end_matches('/')),
            _ => builder.with_config(key, value),
        };
    }
    if let Some(endpoint) = environment.line("IDENTITY_ENDPOINT")? {
        builder = builder.with_msi_endpoint(endpoint);
    }
    Ok(builder)
}

/// The account that an endpoint names: in its path, as with emulators, or else as the first label of its host.
fn account_in(endpoint: &str) -> Option<String> {
    let url: reqwest::Url = endpoint.parse().ok()?;
    let in_path = url.path_segments()?.find(|segment| !segment.is_empty());
    in_path
        .or_else(|| Some(url.domain()?.split_once('.')?.0))
        .map(str::to_owned)
}

/// The configured endpoint, or the account's in Azure's public cloud or the one that `domain` names.
fn endpoint(config: &StoreConfig, fields: &CredentialFields, account: &str) -> Result<String> {
    let domain = fields.get("domain")?;
    let domain = domain.as_deref().unwrap_or("blob.core.windows.net");
    let endpoint = config
        .endpoint
        .clone()
        .unwrap_or_else(|| format!("https://{account}.{domain}"));
    config.check_scheme(&endpoint)?;
    Ok(endpoint.trim_end_matches('/').to_owned())
}
