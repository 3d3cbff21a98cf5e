//! `EtcdUser`: an application's access to an Etcd.

use backup_basics::tolerant::null_as_default;
use kube::{CustomResource, KubeSchema, ResourceExt as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::{Condition, condition::conditions};
use crate::open_enum::open_enum;

/// Ends the names of the users and roles of EtcdUsers. It tells them from those that Druid must not touch.
pub const USER_SUFFIX: &str = ".etcduser";

/// Who gets access to which keys.
#[derive(Clone, CustomResource, Debug, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[kube(
    group = "druid.gardener.cloud",
    version = "v1alpha1",
    kind = "EtcdUser",
    plural = "etcdusers",
    category = "druid",
    namespaced,
    status = "EtcdUserStatus",
    derive = "PartialEq",
    doc = "An application's access to an Etcd. Druid creates a user and a role in etcd, and the Secret \
         `<name>-etcd-user` with endpoints, CA and credentials. Deleting the EtcdUser ends the access, but deletes \
         no keys.",
    validation = Rule::new("self.metadata.name.matches('^[-a-z0-9]{1,46}$')").message(
        "the name must have at most 46 characters, and no dot: a certificate's common name is derived from it"
    ),
    printcolumn(name = "Etcd", type_ = "string", json_path = ".spec.etcdName"),
    printcolumn(name = "Ready", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].status"#),
    printcolumn(name = "Reason", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].reason"#),
    printcolumn(name = "Secret", type_ = "string", json_path = ".status.secretName"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(name = "User", type_ = "string", json_path = ".status.username", priority = 1)
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("(has(self.root) && self.root) != (has(self.permissions) && size(self.permissions) > 0)")
    .field_path(".permissions")
    .message("list at least one permission, or set root instead"))]
#[x_kube(validation = Rule::new("!has(self.credentials) || self.credentials != 'Authority' || (has(self.root) && self.root)")
    .field_path(".credentials")
    .message("Authority needs root to be true, since the Secret then contains the CA's private key, which lets its \
        holder act as any user"))]
pub struct EtcdUserSpec {
    /// Name of the Etcd, in the same namespace. Can't be changed.
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self == oldSelf").message("can't be changed: create another EtcdUser"))]
    pub etcd_name: String,
    /// How the application logs in. Default: `Password`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<UserCredentials>,
    /// The keys that the user may use.
    #[serde(default)]
    #[schemars(
        length(max = 32),
        extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["prefix"])
    )]
    pub permissions: Vec<PrefixPermission>,
    /// Gives the user etcd's role `root`, in place of `permissions`. It may then use all keys, compact the history, and change
    /// users and members. The restricted profile refuses this without `policy.rootUsers`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub root: Option<bool>,
}

open_enum! {
    /// How an application logs in to etcd.
    pub enum UserCredentials {
        /// With a name and a password, by gRPC or through the JSON gateway.
        Password,
        /// With a client certificate alone, as kube-apiserver does. Only by gRPC, and needs `managed` or `issuerRef` in
        /// `spec.etcd.clientUrlTls` of the Etcd.
        Certificate,
        /// Like `Certificate`, for an application that issues certificates to users of its own, as Kamaji does. The Secret
        /// also has the clients' CA in `authority.crt`, and its key in `authority.key`. Needs `root`, and `managed`.
        Authority,
    }
}

/// Access to all keys that begin with a prefix.
#[derive(Clone, Debug, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[x_kube(validation = Rule::new("self.prefix.matches('[-/:._]$') || (has(self.partial) && self.partial && self.prefix != '')")
    .field_path(".prefix")
    .message("must end with a slash or another separator (: . _ -), and needs no wildcard. For example, write /app/, \
        because /app would also cover the keys of /apple. If you want that, add partial: true"))]
pub struct PrefixPermission {
    /// The beginning of the keys, like `/app/`. It ends with one of `/:._-`, unless `partial` is set.
    #[schemars(length(max = 256))]
    pub prefix: String,
    /// Allows a prefix that ends within a name, like `/apisix`. That also covers the keys of `/apisix-staging`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partial: Option<bool>,
    /// What the user may do with them.
    pub access: KeyAccess,
}

open_enum! {
    /// What a user may do with keys.
    pub enum KeyAccess {
        /// Read and watch.
        Read,
        /// Put and delete, but not read.
        Write,
        /// Both.
        ReadWrite,
    }
}

/// Whether the Secret works.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct EtcdUserStatus {
    /// `Ready` is true while the Secret gives access to the keys in `permissions`, and to no others.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "conditions::<16>")]
    pub conditions: Vec<Condition>,
    /// The generation that was last reconciled.
    pub observed_generation: Option<i64>,
    /// Name of the Secret.
    #[schemars(length(max = 253))]
    pub secret_name: Option<String>,
    /// Name of the user and of its role in etcd.
    #[schemars(length(max = 253))]
    pub username: Option<String>,
}

impl EtcdUser {
    pub fn has_password(&self) -> bool {
        !matches!(
            self.spec.credentials,
            Some(UserCredentials::Certificate | UserCredentials::Authority)
        )
    }

    pub fn is_root(&self) -> bool {
        self.spec.root == Some(true)
    }

    /// The name in etcd. etcd can't revoke a certificate, so that name has a part of the UID: the certificate is worthless
    /// for a later EtcdUser of this name, and in other Etcds with the same issuer.
    pub fn username(&self) -> String {
        let name = self.name_any();
        if self.has_password() {
            return format!("{name}{USER_SUFFIX}");
        }
        format!("{name}.{:.8}{USER_SUFFIX}", self.uid().unwrap_or_default())
    }
}
