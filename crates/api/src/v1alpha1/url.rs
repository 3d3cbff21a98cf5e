//! URLs of etcd members.

use std::{borrow::Cow, fmt};

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

/// An `http` or `https` URL, as the user wrote it.
#[derive(Clone, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(transparent)]
pub struct HttpUrl(String);

impl HttpUrl {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// All that follows the scheme.
    pub fn address(&self) -> &str {
        self.0.split_once("://").map_or(&self.0, |(_, address)| address)
    }

    /// Whether only a host and a port follow the scheme. URLs also allow `,` and `=`, which are syntax in etcd's lists,
    /// and `*`, which is a wildcard in a certificate.
    pub fn is_plain_address(&self) -> bool {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._:[]%".contains(c);
        self.0
            .split_once("://")
            .is_some_and(|(_, address)| address.chars().all(is_plain))
    }
}

impl fmt::Display for HttpUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl JsonSchema for HttpUrl {
    fn schema_name() -> Cow<'static, str> {
        "HttpUrl".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "maxLength": 2048,
            "x-kubernetes-validations": [{
                "rule": "isURL(self) && url(self).getScheme() in ['http', 'https']",
                "message": "must be a URL that starts with http:// or https://",
            }],
        })
    }
}
