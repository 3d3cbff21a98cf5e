//! Where the keys for S3 come from. Without a Secret, in the order of AWS' SDKs: variables, web identity, the container's
//! agent, instance metadata.

use http::Uri;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

use super::{partition, settings::Keys};
use crate::{
    credentials::unavailable,
    environment::Environment,
    error::{Result, invalid},
};

/// The agents of Amazon ECS and of EKS Pod Identity, which are on the node.
const AGENT_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "[fd00:ec2::23]"];

/// A builder that knows how to get the keys.
pub(super) fn builder(keys: &Keys, region: &str, environment: &Environment) -> Result<AmazonS3Builder> {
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
        Keys::Ambient => ambient(builder, environment),
    }
}

fn ambient(mut builder: AmazonS3Builder, environment: &Environment) -> Result<AmazonS3Builder> {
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
            "AWS_PROFILE and AWS_SHARED_CREDENTIALS_FILE aren't supported: export the profile's keys as \
             environment variables",
        ));
    }
    if has_agent(environment)? {
        return Ok(builder);
    }
    if environment.flag("AWS_EC2_METADATA_DISABLED")? {
        return Err(unavailable(
            "provide AWS credentials through a Secret (AWS_APPLICATION_CREDENTIALS), AWS_ACCESS_KEY_ID, a web \
             identity, or the ECS or EKS credentials agent: none of these is set up, and EC2 instance \
             credentials are off because AWS_EC2_METADATA_DISABLED is set",
        ));
    }
    Ok(match environment.line("AWS_EC2_METADATA_SERVICE_ENDPOINT")? {
        Some(endpoint) => builder.with_metadata_endpoint(endpoint.trim_end_matches('/')),
        None => builder,
    })
}

/// Whether `object_store` will ask a container's agent. Fails if the variables name an agent that it can't or mustn't ask.
fn has_agent(environment: &Environment) -> Result<bool> {
    if let Some(path) = environment.line("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")? {
        // The value is appended to the agent's address, so anything but a path would change the host.
        if !path.starts_with('/') {
            return Err(invalid(
                "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI must begin with a slash",
            ));
        }
        return Ok(true);
    }
    let Some(url) = environment.line("AWS_CONTAINER_CREDENTIALS_FULL_URI")? else {
        return Ok(false);
    };
    if !is_protected(url) {
        return Err(invalid(
            "AWS_CONTAINER_CREDENTIALS_FULL_URI must use https, a loopback address, or the address of the \
             ECS or EKS credentials agent",
        ));
    }
    // Without the file, `object_store` would skip the agent and sign in with the node's role.
    if environment
        .line("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")?
        .is_none()
    {
        return Err(unavailable(
            "AWS_CONTAINER_CREDENTIALS_FULL_URI needs AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE: set it to a file \
             that contains the agent's token, without a line break",
        ));
    }
    Ok(true)
}

/// Over plain http, the token and the keys must not leave the node.
fn is_protected(url: &str) -> bool {
    let uri = url.parse::<Uri>().unwrap_or_default();
    let host = uri.host().unwrap_or_default();
    uri.scheme_str() == Some("https") || go_net::proxy::is_loopback(host) || AGENT_HOSTS.contains(&host)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only parses the URLs.
    #[test]
    fn plain_http_to_an_agent_stays_on_the_node() {
        for (variable, url, is_allowed) in [
            ("FULL", "http://[::1]:8080/keys", true),
            ("FULL", "https://agent.test/keys", true),
            ("FULL", "http://agent.test/keys", false),
            ("FULL", "no URL", false),
            ("RELATIVE", "/keys", true),
            ("RELATIVE", ".agent.test/keys", false),
        ] {
            let environment = Environment::from_iter([
                (format!("AWS_CONTAINER_CREDENTIALS_{variable}_URI"), url),
                ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE".to_owned(), "token"),
            ]);
            assert_eq!(has_agent(&environment).is_ok(), is_allowed, "{url}");
        }
    }
}
