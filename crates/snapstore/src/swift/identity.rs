//! Authentication with Keystone (Identity API v3, <https://docs.openstack.org/api-ref/identity/v3/>): a
//! token, and the URL of the object store from its catalog.

use std::fmt;

use http::{HeaderMap, HeaderValue, Method, header};
use jiff::{SignedDuration, Timestamp};
use object_store::client::HttpClient;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    config::StoreConfig,
    credentials::CredentialFields,
    error::{Error, ErrorKind, Result},
    transport::{
        headers::text,
        request::{self, Request},
    },
};

pub(super) const VARIABLE: &str = "OPENSTACK_APPLICATION_CREDENTIALS";

const ACTION: &str = "get a token from Keystone";

/// A token is replaced so long before it expires.
const EXPIRY_MARGIN: SignedDuration = SignedDuration::from_mins(5);

/// How to log in to Keystone.
pub(super) struct Identity {
    auth_url: String,
    region: Option<String>,
    login: Login,
}

enum Login {
    Password {
        user: String,
        password: String,
        domain: String,
        project: String,
    },
    ApplicationCredential(Value),
}

/// A token, and where to use it.
#[derive(Debug, Clone)]
pub(super) struct Session {
    pub token: HeaderValue,
    /// Without a slash at its end.
    pub storage_url: String,
    fresh_until: Timestamp,
}

impl Session {
    pub(super) fn is_fresh(&self) -> bool {
        Timestamp::now() < self.fresh_until
    }
}

impl Identity {
    /// Reads the credential files, or the environment variables of OpenStack's own tools if there are none.
    pub(super) fn read(config: &StoreConfig, fields: Option<&CredentialFields>) -> Result<Self> {
        let source = Source { config, fields };
        let region = source.get("region", &["OS_REGION_NAME"])?;
        let login = match source.application_credential()? {
            Some(credential) => Login::ApplicationCredential(credential),
            None => Login::Password {
                user: source.require("username", &["OS_USERNAME"])?,
                password: fields.map_or_else(
                    || source.require("password", &["OS_PASSWORD"]),
                    |fields| fields.password("password"),
                )?,
                domain: source.domain()?,
                project: source.require("tenantName", &["OS_TENANT_NAME", "OS_PROJECT_NAME"])?,
            },
        };
        let auth_url = source.require("authURL", &["OS_AUTH_URL"])?;
        config.check_scheme(&auth_url)?;
        let auth_url = auth_url.trim_end_matches('/');
        let auth_url = auth_url.strip_suffix("/v3").unwrap_or(auth_url);
        Ok(Self {
            auth_url: format!("{auth_url}/v3/auth/tokens"),
            region,
            login,
        })
    }

    fn request(&self) -> Value {
        match &self.login {
            Login::ApplicationCredential(credential) => json!({ "auth": { "identity": {
                "methods": ["application_credential"],
                "application_credential": credential,
            } } }),
            Login::Password {
                user,
                password,
                domain,
                project,
            } => json!({ "auth": {
                "identity": {
                    "methods": ["password"],
                    "password": {
                        "user": { "name": user, "password": password, "domain": { "name": domain } },
                    },
                },
                "scope": { "project": { "name": project, "domain": { "name": domain } } },
            } }),
        }
    }

    pub(super) async fn log_in(&self, http: &HttpClient) -> Result<Session> {
        let json = HeaderValue::from_static("application/json");
        let request = Request {
            method: Method::POST,
            headers: HeaderMap::from_iter([(header::CONTENT_TYPE, json)]),
            body: self.request().to_string().into(),
            ..Request::default()
        };
        let request = request.build_for(&self.auth_url, ACTION)?;
        let response = request::execute(http, request, ACTION).await?;
        let token = text(response.headers(), "x-subject-token").map(HeaderValue::from_str);
        let Some(Ok(mut token)) = token else {
            return Err(failed("the response has no token"));
        };
        token.set_sensitive(true);
        let body = request::read(response, ACTION).await?;
        let LoginResponse {
            token: Token { expires_at, catalog },
        } = serde_json::from_slice(&body).map_err(|e| failed(format!("invalid response: {e}")))?;
        let storage_url = self.find(&catalog)?.trim_end_matches('/').to_owned();
        let fresh_until = expires_at.saturating_sub(EXPIRY_MARGIN).unwrap_or(expires_at);
        Ok(Session {
            token,
            storage_url,
            fresh_until,
        })
    }

    /// The public address of the object store in the region.
    fn find<'a>(&self, catalog: &'a [Service]) -> Result<&'a str> {
        let services = catalog.iter().filter(|service| service.r#type == "object-store");
        let is_here = |endpoint: &&Endpoint| {
            let region = endpoint.region.as_ref().or(endpoint.region_id.as_ref());
            endpoint.interface == "public" && (self.region.is_none() || region == self.region.as_ref())
        };
        let endpoint = services.flat_map(|service| &service.endpoints).find(is_here);
        endpoint.map(|endpoint| endpoint.url.as_str()).ok_or_else(|| {
            let region = self.region.as_deref().unwrap_or("any");
            Error::new(
                ErrorKind::InvalidConfig,
                ACTION,
                format!("Keystone's service catalog has no object store in region {region}"),
            )
        })
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { auth_url, region, .. } = self;
        f.debug_struct("Identity")
            .field("auth_url", auth_url)
            .field("region", region)
            .finish_non_exhaustive()
    }
}

#[derive(Deserialize)]
struct LoginResponse {
    token: Token,
}

#[derive(Deserialize)]
struct Token {
    expires_at: Timestamp,
    #[serde(default)]
    catalog: Vec<Service>,
}

#[derive(Deserialize)]
struct Service {
    r#type: String,
    endpoints: Vec<Endpoint>,
}

#[derive(Deserialize)]
struct Endpoint {
    interface: String,
    region: Option<String>,
    region_id: Option<String>,
    url: String,
}

/// Credential files, or environment variables if there are none.
struct Source<'a> {
    config: &'a StoreConfig,
    fields: Option<&'a CredentialFields>,
}

impl Source<'_> {
    fn get(&self, field: &str, variables: &[&str]) -> Result<Option<String>> {
        let in_file = self.fields.map_or(Ok(None), |fields| fields.get(field))?;
        let is_region = field == "region";
        let in_variable = || variables.iter().find_map(|variable| self.config.env(variable));
        // The region isn't secret: a variable may set it besides the files.
        let value = in_file.or_else(|| {
            if self.fields.is_none() || is_region {
                in_variable().map(str::to_owned)
            } else {
                None
            }
        });
        Ok(value)
    }

    fn require(&self, field: &str, variables: &[&str]) -> Result<String> {
        if let Some(fields) = self.fields {
            return fields.require(field);
        }
        let missing = || {
            failed(format!(
                "neither {VARIABLE} nor {} is set",
                variables.join(" or ")
            ))
        };
        self.get(field, variables)?.ok_or_else(missing)
    }

    fn domain(&self) -> Result<String> {
        self.require(
            "domainName",
            &["OS_DOMAIN_NAME", "OS_USER_DOMAIN_NAME", "OS_PROJECT_DOMAIN_NAME"],
        )
    }

    /// An application credential is identified by its ID, or by its name and user.
    fn application_credential(&self) -> Result<Option<Value>> {
        let get = |field, variable| self.get(field, &[variable]);
        let Some(secret) = get("applicationCredentialSecret", "OS_APPLICATION_CREDENTIAL_SECRET")? else {
            return Ok(None);
        };
        if let Some(id) = get("applicationCredentialID", "OS_APPLICATION_CREDENTIAL_ID")? {
            return Ok(Some(json!({ "id": id, "secret": secret })));
        }
        let name = self.require("applicationCredentialName", &["OS_APPLICATION_CREDENTIAL_NAME"])?;
        let user = self.require("username", &["OS_USERNAME"])?;
        let user = json!({ "name": user, "domain": { "name": self.domain()? } });
        Ok(Some(json!({ "name": name, "secret": secret, "user": user })))
    }
}

fn failed(detail: impl Into<String>) -> Error {
    Error::new(ErrorKind::CredentialsUnavailable, ACTION, detail)
}
