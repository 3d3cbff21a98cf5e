//! How to connect to a bucket: reads the credential files and environment variables of S3, OSS, ECS and OCS.

use std::{fmt, path::PathBuf};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use go_net::tls::Certificates;
use tracing::warn;
use user_input::saved_text;

use super::partition;
use crate::{
    config::{Provider, StoreConfig, check_scheme},
    credentials::{CredentialFields, CredentialSource, unavailable},
    environment::Environment,
    error::{Result, invalid},
};

/// The identity for signing requests.
pub(super) enum Keys {
    Static {
        id: String,
        secret: String,
        /// Only temporary keys have one.
        session_token: Option<String>,
    },
    /// Workload identity: a role that is assumed with a token from a file.
    Role { arn: String, token_file: PathBuf },
    /// The identity in the environment: variables, web identity, container or instance metadata.
    Ambient,
}

impl Keys {
    /// `secret`: the provider's name for the field with the secret key.
    fn read(fields: &CredentialFields, secret: &str) -> Result<Self> {
        Ok(Self::Static {
            id: fields.require("accessKeyID")?,
            secret: fields.require(secret)?,
            session_token: fields.get("sessionToken")?,
        })
    }
}

/// Encryption of objects by the server.
pub(super) enum Encryption {
    None,
    /// With a key that each request has, base64.
    CustomerKey(String),
    /// With a key of the key management service, given by its ID.
    Kms(String),
    /// Asked for, but impossible for this reason. Uploads fail, and existing backups can be read.
    Impossible(&'static str),
}

pub(super) struct Settings {
    pub keys: Keys,
    pub region: Option<String>,
    /// Without the bucket. `None`: AWS.
    pub endpoint: Option<String>,
    pub path_style: bool,
    pub allow_http: bool,
    pub skip_verify: bool,
    pub ca: Certificates,
    pub encryption: Encryption,
    /// Whether uploads have a SHA-256 checksum besides their signature.
    pub checksums: bool,
}

/// Leaves out secrets.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings")
            .field("region", &self.region)
            .field("endpoint", &self.endpoint)
            .field("path_style", &self.path_style)
            .finish_non_exhaustive()
    }
}

impl Settings {
    pub(super) fn files(config: &StoreConfig) -> Vec<PathBuf> {
        variable(config.provider).map_or_else(Vec::new, |variable| CredentialSource::paths(config, variable))
    }

    pub(super) fn read(config: &StoreConfig) -> Result<Self> {
        let fields = match variable(config.provider) {
            Some(variable) => CredentialSource::read_if_set(config, variable)?,
            None => None,
        };
        let mut settings = match (config.provider, &fields) {
            (Provider::Ecs, _) => Self::ecs(config)?,
            (Provider::Oss, Some(fields)) => Self::oss(fields)?,
            (Provider::Ocs, Some(fields)) => Self::ocs(fields)?,
            (Provider::Oss | Provider::Ocs, None) => {
                let variable = variable(config.provider).unwrap_or_default();
                let prefix = config.role.env_prefix();
                return Err(unavailable(format!("variable {prefix}{variable} is not set")));
            }
            (_, Some(fields)) => Self::aws(fields)?,
            (_, None) => Self::ambient(&config.environment)?,
        };
        fields.unwrap_or_default().warn_of_unused();
        if let Some(endpoint) = &config.endpoint {
            settings.endpoint = Some(endpoint.clone());
        }
        settings.endpoint = settings.endpoint.map(|e| e.trim_end_matches('/').to_owned());
        // All stores of a pod share its variables, so without a Secret only the endpoint can name another region.
        if let (Keys::Ambient, Some(region)) = (
            &settings.keys,
            settings.endpoint.as_deref().and_then(partition::region_of),
        ) {
            settings.region = Some(region.to_owned());
        }
        settings.allow_http |= config.allow_http;
        if let Some(endpoint) = &settings.endpoint {
            check_scheme(endpoint, settings.allow_http)?;
        }
        Ok(settings)
    }

    fn with_defaults(keys: Keys) -> Self {
        Self {
            keys,
            region: None,
            endpoint: None,
            path_style: false,
            allow_http: false,
            skip_verify: false,
            ca: Certificates::default(),
            encryption: Encryption::None,
            checksums: true,
        }
    }

    /// The variables of AWS' SDKs.
    fn ambient(environment: &Environment) -> Result<Self> {
        let first = |names: &[&str]| {
            let value = names.iter().find_map(|name| environment.line(name).transpose());
            value.transpose().map(|value| value.map(str::to_owned))
        };
        let read_ca = |path: &str| {
            let failed = |error: String| invalid(format!("AWS_CA_BUNDLE names {path}: {error}"));
            let pem = saved_text::read(path).map_err(|e| failed(e.to_string()))?;
            Certificates::from_pem(&pem).map_err(|e| failed(e.to_string()))
        };
        let checksums = environment.line("AWS_REQUEST_CHECKSUM_CALCULATION")?;
        Ok(Self {
            region: first(&["AWS_REGION", "AWS_DEFAULT_REGION"])?,
            endpoint: first(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"])?,
            ca: environment
                .get("AWS_CA_BUNDLE")
                .map(read_ca)
                .transpose()?
                .unwrap_or_default(),
            checksums: checksums.and_then(wants_checksums).unwrap_or(true),
            ..Self::with_defaults(Keys::Ambient)
        })
    }

    /// The optional fields of all providers. `checksums`: the provider's default.
    fn with_options(keys: Keys, fields: &CredentialFields, checksums: bool) -> Result<Self> {
        let name = "requestChecksumCalculation";
        let checksums = fields
            .get(name)?
            .as_deref()
            .map_or(Some(checksums), wants_checksums);
        Ok(Self {
            skip_verify: fields.flag("insecureSkipVerify")?,
            ca: fields.trusted()?,
            checksums: checksums
                .ok_or_else(|| fields.error(name, "is neither when_supported nor when_required"))?,
            ..Self::with_defaults(keys)
        })
    }

    fn aws(fields: &CredentialFields) -> Result<Self> {
        let keys = if let Some(arn) = fields.get("roleARN")? {
            let token_file = fields
                .get("tokenPath")?
                .map(PathBuf::from)
                .or_else(|| fields.file("token"));
            let token_file = token_file.map_or_else(|| fields.require("token").map(PathBuf::from), Ok)?;
            Keys::Role { arn, token_file }
        } else {
            Keys::read(fields, "secretAccessKey")?
        };
        Ok(Self {
            region: Some(fields.require("region")?),
            endpoint: fields.get("endpoint")?.map(|endpoint| scheme(&endpoint, false)),
            path_style: fields.flag("s3ForcePathStyle")?,
            encryption: encryption(fields)?,
            ..Self::with_options(keys, fields, true)?
        })
    }

    fn oss(fields: &CredentialFields) -> Result<Self> {
        let endpoint = scheme(&fields.require("storageEndpoint")?, false);
        Ok(Self {
            encryption: match encryption(fields) {
                Ok(Encryption::None) => Encryption::None,
                _ => Encryption::Impossible(
                    "provider OSS doesn't support sseCustomerKey or sseKmsKeyID: use the bucket's own \
                     encryption instead",
                ),
            },
            region: oss_region(&endpoint),
            endpoint: Some(endpoint),
            ..Self::with_options(Keys::read(fields, "accessKeySecret")?, fields, false)?
        })
    }

    fn ocs(fields: &CredentialFields) -> Result<Self> {
        let plain = fields.flag("disableSSL")?;
        Ok(Self {
            region: Some(fields.require("region")?),
            endpoint: Some(scheme(&fields.require("endpoint")?, plain)),
            path_style: true,
            allow_http: plain,
            encryption: encryption(fields)?,
            ..Self::with_options(Keys::read(fields, "secretAccessKey")?, fields, false)?
        })
    }

    /// ECS has only environment variables. Those with the role's prefix take precedence over those without,
    /// which etcd-backup-restore uses for all roles.
    fn ecs(config: &StoreConfig) -> Result<Self> {
        let of_role = |name: &str| {
            format!(
                "{}{name}",
                config.env(name).map_or("", |_| config.role.env_prefix())
            )
        };
        let flag = |name: &str| config.environment.flag(&of_role(name));
        let require = |name: &str| {
            let missing = || unavailable(format!("variable {name} is not set"));
            config
                .environment
                .line(&of_role(name))?
                .map(str::to_owned)
                .ok_or_else(missing)
        };
        let plain = flag("ECS_DISABLE_SSL")?;
        Ok(Self {
            region: Some("US-Standard".to_owned()),
            endpoint: Some(scheme(&require("ECS_ENDPOINT")?, plain)),
            path_style: true,
            allow_http: plain,
            skip_verify: flag("ECS_INSECURE_SKIP_VERIFY")?,
            checksums: false,
            ..Self::with_defaults(Keys::Static {
                id: require("ECS_ACCESS_KEY_ID")?,
                secret: require("ECS_SECRET_ACCESS_KEY")?,
                session_token: None,
            })
        })
    }
}

/// The environment variable that names the credential files.
fn variable(provider: Provider) -> Option<&'static str> {
    match provider {
        Provider::Oss => Some("ALICLOUD_APPLICATION_CREDENTIALS"),
        Provider::Ocs => Some("OPENSHIFT_APPLICATION_CREDENTIALS"),
        Provider::Ecs => None,
        _ => Some("AWS_APPLICATION_CREDENTIALS"),
    }
}

fn wants_checksums(calculation: &str) -> Option<bool> {
    match calculation.to_lowercase().as_str() {
        "when_supported" => Some(true),
        "when_required" => Some(false),
        _ => None,
    }
}

fn scheme(endpoint: &str, plain: bool) -> String {
    match (endpoint.contains("://"), plain) {
        (true, _) => endpoint.to_owned(),
        (false, true) => format!("http://{endpoint}"),
        (false, false) => format!("https://{endpoint}"),
    }
}

/// The region of `https://oss-eu-central-1.aliyuncs.com` and of its internal counterpart is
/// `oss-eu-central-1`.
fn oss_region(endpoint: &str) -> Option<String> {
    let host = endpoint.split("://").nth(1)?.split(['.', ':', '/']).next()?;
    host.starts_with("oss-")
        .then(|| host.trim_end_matches("-internal").to_owned())
}

/// A word like `null` in place of a key is an error: a template that lacks a value must not switch encryption off.
fn encryption(fields: &CredentialFields) -> Result<Encryption> {
    let (algorithm, kms_key) = (fields.get("sseCustomerAlgorithm")?, fields.get("sseKmsKeyID")?);
    let Some(key) = customer_key(fields)? else {
        if algorithm.is_some() && kms_key.is_none() {
            return Ok(Encryption::Impossible(
                "sseCustomerAlgorithm is set without sseCustomerKey: add the key, or remove the algorithm",
            ));
        }
        if kms_key != fields.line("sseKmsKeyID")? {
            return Err(fields.invalid(
                "sseKmsKeyID",
                "is a placeholder: set the ID of a key, or leave it empty",
            ));
        }
        return Ok(kms_key.map_or(Encryption::None, Encryption::Kms));
    };
    if algorithm.is_some_and(|algorithm| !algorithm.eq_ignore_ascii_case("AES256")) {
        warn!("sseCustomerAlgorithm has no effect: S3 supports only AES256");
    }
    if kms_key.is_some() {
        warn!("sseKmsKeyID has no effect, because sseCustomerKey is set");
    }
    Ok(Encryption::CustomerKey(BASE64_STANDARD.encode(key)))
}

/// The 32 bytes of the key, which are given as they are or in base64.
fn customer_key(fields: &CredentialFields) -> Result<Option<[u8; 32]>> {
    let name = "sseCustomerKey";
    // Before any trimming: each of the bytes may happen to be a space.
    if let Some((key, rest)) = fields.bytes(name).split_first_chunk::<32>()
        && str::from_utf8(rest).is_ok_and(|rest| rest.trim().is_empty())
    {
        return Ok(Some(*key));
    }
    let invalid = || fields.invalid(name, "is not 32 bytes, neither raw nor in base64");
    let Some(text) = fields.line(name).map_err(|_| invalid())? else {
        return Ok(None);
    };
    let forms = [
        BASE64_STANDARD.decode(&text).unwrap_or_default(),
        text.into_bytes(),
    ];
    let key = forms
        .into_iter()
        .find_map(|bytes| <[u8; 32]>::try_from(bytes).ok());
    key.map(Some).ok_or_else(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_of_the_pod_has_the_region_of_its_endpoint_or_its_variables() {
        for (endpoint, expected) in [
            (None, "eu-west-1"),
            (Some("https://s3.us-west-2.amazonaws.com"), "us-west-2"),
        ] {
            let config = StoreConfig {
                endpoint: endpoint.map(str::to_owned),
                environment: Environment::from_iter([("AWS_REGION", "eu-west-1")]),
                ..StoreConfig::new(Provider::S3, "b", "p")
            };
            assert_eq!(Settings::read(&config).unwrap().region.as_deref(), Some(expected));
        }
    }
}
