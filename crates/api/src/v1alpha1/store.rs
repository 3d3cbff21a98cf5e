//! Where backups are kept.

use kube::{KubeSchema, core::Rule};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
pub use user_input::store_provider::{StoreProvider, UnknownStoreProvider};

use backup_basics::tolerant::null_as_default;

use crate::{open_enum::open_enum, schema::object_name};

/// A Secret, by name.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.name) && self.name != ''").message("set the name of the Secret"))]
pub struct SecretReference {
    /// Name of the Secret.
    #[schemars(schema_with = "object_name")]
    #[serde(default)]
    pub name: Option<String>,
    /// Ignored: the Secret is looked up in the namespace of the object that refers to it.
    #[schemars(length(max = 253))]
    pub namespace: Option<String>,
}

/// An object store, and the place in it.
#[derive(Clone, Debug, Default, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.provider) || self.provider == '' || (has(self.prefix) && self.prefix != '')")
        .field_path(".prefix")
        .message("set a prefix: backups of two clusters must not share a location"),
    validation = Rule::new("!has(self.provider) || self.provider in ['', 'Local', 'local'] || has(self.container)")
        .field_path(".container")
        .message("set the name of the bucket or container"),
    validation = Rule::new("!has(self.provider) || !(self.provider in ['ECS', 'ecs', 'dell']) || has(self.secretRef)")
        .field_path(".secretRef")
        .message("provider ECS needs a Secret with endpoint, accessKeyID and secretAccessKey"),
    validation = Rule::new(
        "!has(self.immutability) || !has(self.provider) || !(self.provider in ['Local', 'local', 'Swift', 'swift', 'openstack'])"
    ).field_path(".immutability").message(
        "providers Local and Swift can't protect objects from deletion: remove immutability"
    )
)]
pub struct StoreSpec {
    /// Name of the bucket or container; for provider `Local` a directory below the host path, by default
    /// `default.bkp`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    #[x_kube(validation = Rule::new("self.matches('^[a-zA-Z0-9][-a-zA-Z0-9._]+[a-zA-Z0-9]$')").message(
        "must be 3 to 63 letters, digits, dots, dashes or underscores, and start and end with a letter or digit"
    ))]
    pub container: Option<String>,
    /// URL of the store's API in place of the provider's own, for example of an S3-compatible server. With workload
    /// identity, it also names the account in Azure, or the region of AWS: `https://s3.eu-west-1.amazonaws.com`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 2048))]
    #[x_kube(validation = Rule::new(
        "isURL(self) && url(self).getScheme() in ['http', 'https'] && url(self).getHost() != ''"
    ).message("must be a URL, like https://s3.example.org:9000"))]
    pub endpoint_override: Option<String>,
    /// Path in the container below which all snapshots are stored. Two clusters must not share it.
    /// Slashes at its start and end are ignored.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 512))]
    #[x_kube(validation = Rule::new("!self.matches('(^|/)[.][.]?(/|$)')").message(
        "must not have . or .. as a part of the path"
    ))]
    pub prefix: String,
    /// Kind of the store: `S3` (or `aws`, `stackit`), `ABS` (`azure`), `GCS` (`gcp`), `Swift` (`openstack`),
    /// `OSS` (`alicloud`), `ECS` (`dell`), `OCS` (`openshift`) or `Local`; lower case is accepted too.
    /// Backups are off while it is unset or empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = known_provider())]
    pub provider: Option<String>,
    /// Secret with the store's credentials. Without one the pod's own identity is used (workload identity);
    /// provider `ECS` needs one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_ref: Option<SecretReference>,
    /// Ignored: the steward asks the store which objects are protected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub immutability: Option<ImmutabilitySpec>,
}

/// How objects are protected from change and deletion.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ImmutabilitySpec {
    /// What the retention period applies to. Only `bucket`: the whole container, if its owner set one.
    pub retention_type: RetentionType,
}

open_enum! {
    /// What a retention period is set on.
    pub enum RetentionType {
        /// The whole bucket or container.
        Bucket = "bucket",
    }
}

fn known_provider() -> Rule {
    let spellings: Vec<_> = [""]
        .into_iter()
        .chain(StoreProvider::spellings())
        .map(|text| format!("'{text}'"))
        .collect();
    let message = format!("unknown provider: use {}", StoreProvider::choices());
    Rule::new(format!("self in [{}]", spellings.join(", "))).message(message.as_str())
}

impl StoreSpec {
    /// The provider, or `None` when backups are off.
    pub fn provider(&self) -> Result<Option<StoreProvider>, UnknownStoreProvider> {
        match self.provider.as_deref() {
            None | Some("") => Ok(None),
            Some(text) => text.parse().map(Some),
        }
    }

    /// The name of the bucket, container or directory.
    pub fn container(&self) -> Option<&str> {
        let local = || matches!(self.provider(), Ok(Some(StoreProvider::Local))).then_some("default.bkp");
        self.container
            .as_deref()
            .filter(|name| !name.is_empty())
            .or_else(local)
    }

    /// The prefix as stewards and Jobs get it. In a bucket, those of earlier releases refuse a slash at its start.
    pub fn portable_prefix(&self) -> &str {
        match self.provider() {
            Ok(Some(provider)) if provider != StoreProvider::Local => self.prefix.trim_start_matches('/'),
            _ => &self.prefix,
        }
    }

    /// Whether the connection to the store is unencrypted: an explicit `http://` in the Etcd allows that.
    pub fn is_plain_http(&self) -> bool {
        self.endpoint_override
            .as_deref()
            .is_some_and(|url| url.starts_with("http://"))
    }

    /// The name of the Secret with the credentials, if there is one.
    pub fn secret_name(&self) -> Option<&str> {
        self.secret_ref
            .as_ref()?
            .name
            .as_deref()
            .filter(|name| !name.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chart_offers_each_provider() {
        let schema = include_str!("../../../../deploy/helm/etcd-cluster/values.schema.json");
        let choices = StoreProvider::choices()
            .replace(" or ", ", ")
            .replace(", ", r#"", ""#);
        assert!(schema.contains(&format!(r#"["", "{choices}"]"#)), "{choices}");
    }

    #[test]
    fn backups_are_off_without_a_provider() {
        let with = |provider: Option<&str>| StoreSpec {
            provider: provider.map(str::to_owned),
            ..StoreSpec::default()
        };
        assert_eq!(with(None).provider(), Ok(None));
        assert_eq!(with(Some("")).provider(), Ok(None));
        assert_eq!(with(Some("gcp")).provider(), Ok(Some(StoreProvider::Gcs)));
        assert_eq!(
            with(Some("s4")).provider(),
            Err(UnknownStoreProvider("s4".to_owned()))
        );
    }

    #[test]
    fn only_local_stores_have_a_default_container() {
        let with = |provider: &str| StoreSpec {
            provider: Some(provider.to_owned()),
            ..StoreSpec::default()
        };
        assert_eq!(with("local").container(), Some("default.bkp"));
        assert_eq!(with("S3").container(), None);
    }
}
