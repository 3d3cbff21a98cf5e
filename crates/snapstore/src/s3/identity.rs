//! Where the keys for S3 come from. Without a Secret, in the order of AWS' SDKs: variables, web identity, the container's
//! agent, instance metadata.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use http::{HeaderValue, Uri, header};
use jiff::{SignedDuration, Timestamp};
use object_store::{
    CredentialProvider,
    aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential},
    client::HttpClient,
};
use serde::Deserialize;
use tokio::sync::Mutex;
use user_input::saved_text;

use super::{partition, settings::Keys};
use crate::{
    credentials::unavailable,
    environment::Environment,
    error::{Error, ErrorKind, Result, invalid},
    transport::{
        connector::Connector,
        request::{self, Request},
    },
};

/// The agents of Amazon ECS and of EKS Pod Identity, which are on the node.
const AGENT_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "[fd00:ec2::23]"];

/// Keys are replaced so long before they expire.
const EXPIRY_MARGIN: SignedDuration = SignedDuration::from_mins(5);

/// A builder that knows how to get the keys.
pub(super) fn builder(
    keys: &Keys,
    region: &str,
    environment: &Environment,
    connector: &Connector,
) -> Result<AmazonS3Builder> {
    let mut builder = AmazonS3Builder::new();
    let regional = || partition::domain(region).map(|domain| format!("https://sts.{region}.{domain}"));
    if let Some(sts) = environment
        .line("AWS_ENDPOINT_URL_STS")?
        .map(str::to_owned)
        .or_else(regional)
    {
        builder = builder.with_config(Key::StsEndpoint, sts);
    }
    match keys {
        Keys::Static {
            id,
            secret,
            session_token,
        } => {
            if let Some(token) = session_token {
                builder = builder.with_token(token);
            }
            Ok(builder.with_access_key_id(id).with_secret_access_key(secret))
        }
        Keys::Role { arn, token_file } => Ok(builder
            .with_config(Key::RoleArn, arn)
            .with_config(Key::WebIdentityTokenFile, token_file.to_string_lossy())),
        Keys::Ambient => ambient(builder, environment, connector),
    }
}

fn ambient(
    mut builder: AmazonS3Builder,
    environment: &Environment,
    connector: &Connector,
) -> Result<AmazonS3Builder> {
    for (key, value) in environment.options("AWS_")? {
        builder = builder.with_config(key, value);
    }
    let has = |key| builder.get_config_value(&key).is_some();
    if has(Key::AccessKeyId)
        || has(Key::SecretAccessKey)
        || has(Key::RoleArn) && has(Key::WebIdentityTokenFile)
    {
        return Ok(builder);
    }
    if ["AWS_PROFILE", "AWS_SHARED_CREDENTIALS_FILE"]
        .iter()
        .any(|name| environment.get(name).is_some())
    {
        return Err(unavailable(
            "AWS_PROFILE and AWS_SHARED_CREDENTIALS_FILE aren't supported: export the profile's keys as variables",
        ));
    }
    if let Some(url) = agent_url(environment)? {
        return Ok(builder.with_credentials(Arc::new(Agent {
            url,
            environment: environment.clone(),
            http: connector.metadata_client()?,
            current: Mutex::default(),
        })));
    }
    if environment.flag("AWS_EC2_METADATA_DISABLED")? {
        return Err(unavailable(
            "there is no Secret (AWS_APPLICATION_CREDENTIALS), AWS_ACCESS_KEY_ID, web identity or container agent, and \
             AWS_EC2_METADATA_DISABLED is set",
        ));
    }
    Ok(match environment.line("AWS_EC2_METADATA_SERVICE_ENDPOINT")? {
        Some(endpoint) => builder.with_metadata_endpoint(endpoint.trim_end_matches('/')),
        None => builder,
    })
}

/// The URL of the container's agent. Over plain http, the token and the keys must not leave the node.
fn agent_url(environment: &Environment) -> Result<Option<String>> {
    let relative = environment.line("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")?;
    let url = match (relative, environment.line("AWS_CONTAINER_CREDENTIALS_FULL_URI")?) {
        (Some(path), _) => format!("http://{}{path}", AGENT_HOSTS[0]),
        (None, Some(url)) => url.to_owned(),
        (None, None) => return Ok(None),
    };
    let uri = url.parse::<Uri>().unwrap_or_default();
    let host = uri.host().unwrap_or_default();
    if uri.scheme_str() == Some("https") || go_net::proxy::is_loopback(host) || AGENT_HOSTS.contains(&host) {
        return Ok(Some(url));
    }
    Err(invalid(
        "AWS_CONTAINER_CREDENTIALS_FULL_URI must be https, loopback, or the agent of ECS or EKS",
    ))
}

/// Gets keys from the container's agent. `object_store` asks one only if its token is in a file.
struct Agent {
    url: String,
    environment: Environment,
    http: HttpClient,
    current: Mutex<Option<AgentKeys>>,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AgentKeys {
    access_key_id: String,
    secret_access_key: String,
    token: Option<String>,
    expiration: Option<Timestamp>,
}

impl Agent {
    async fn keys(&self) -> Result<AgentKeys> {
        let is_ahead = |end: Timestamp| end.duration_since(Timestamp::now()) > EXPIRY_MARGIN;
        let mut current = self.current.lock().await;
        if let Some(keys) = current
            .as_ref()
            .filter(|keys| keys.expiration.is_none_or(is_ahead))
        {
            return Ok(keys.clone());
        }
        let keys = self.fetch().await?;
        Ok(current.insert(keys).clone())
    }

    async fn fetch(&self) -> Result<AgentKeys> {
        let action = "get keys from the container's agent";
        let failed = |detail: &str| Error::new(ErrorKind::CredentialsUnavailable, action, detail);
        // The kubelet rotates the file.
        let token = match self.environment.get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
            Some(file) => Some(saved_text::read(file).map_err(|e| failed(&format!("{file}: {e}")))?),
            None => self
                .environment
                .get("AWS_CONTAINER_AUTHORIZATION_TOKEN")
                .map(str::to_owned),
        };
        let mut request = Request::default();
        if let Some(token) = token {
            let mut token = HeaderValue::from_str(token.trim())
                .map_err(|_| failed("the token has a line break in it"))?;
            token.set_sensitive(true);
            request.headers.insert(header::AUTHORIZATION, token);
        }
        let response = request::execute(&self.http, request.build_for(&self.url, action)?, action).await?;
        serde_json::from_slice(&request::read(response, action).await?)
            .map_err(|_| failed("the response has no keys"))
    }
}

#[async_trait]
impl CredentialProvider for Agent {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let keys = self.keys().await.map_err(|error| object_store::Error::Generic {
            store: "S3",
            source: Box::new(error),
        })?;
        Ok(Arc::new(AwsCredential {
            key_id: keys.access_key_id,
            secret_key: keys.secret_access_key,
            token: keys.token,
        }))
    }
}

/// The keys are secret.
impl fmt::Debug for Agent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Agent").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only parses the URLs.
    #[test]
    fn plain_http_to_an_agent_stays_on_the_node() {
        for (url, is_allowed) in [
            ("http://[::1]:8080/keys", true),
            ("https://agent.test/keys", true),
            ("http://agent.test/keys", false),
            ("no URL", false),
        ] {
            let environment = Environment::from_iter([("AWS_CONTAINER_CREDENTIALS_FULL_URI", url)]);
            assert_eq!(agent_url(&environment).is_ok(), is_allowed, "{url}");
        }
    }
}
