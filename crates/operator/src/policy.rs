//! What tenants may ask for. Druid makes pods and certificates with its own rights, so the platform has to say which wishes
//! of an Etcd or a task it passes on. The profile `restricted` refuses all others, and `warn` reports them. Pure.

mod additions;
mod patterns;
mod review;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::{patterns::Patterns, review::Review};

/// How far an installation trusts those who create Etcds and tasks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Profile {
    /// The policy has no effect.
    #[default]
    Default,
    /// Violations of the policy are reported.
    Warn,
    /// Violations of the policy are refused.
    Restricted,
}

/// The section `policy` of the configuration, the same for all controllers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Policy {
    /// `restricted` refuses what this section doesn't allow, `warn` reports it, and `default` ignores this section.
    pub profile: Profile,
    /// Folders of the nodes for provider Local. The `hostPath` of a store must be `<root>/<namespace>`.
    pub local_roots: Vec<String>,
    /// Allows `spec.runAsRoot`.
    pub run_as_root: bool,
    /// Prefixes of images, besides the default image of the steward and the repository of etcd's. With `platform.imageRegistry`, a
    /// prefix that is only a host allows all images of that mirror.
    pub images: Vec<String>,
    /// Priority classes of members.
    pub priority_classes: Patterns,
    /// Storage classes of data and scratch volumes, with `-` for none.
    pub storage_classes: Patterns,
    /// Keys of the taints that pods may tolerate.
    pub tolerations: Patterns,
    /// Labels as `key` or `key=value`, besides those without a prefix and those of `app.kubernetes.io`.
    pub labels: Patterns,
    /// Annotations, in the same way as labels.
    pub annotations: Patterns,
    /// Kinds of `spec.volumes`, like `configMap`, besides `emptyDir` and `secret`. `hostPath` is never allowed.
    pub volumes: Patterns,
    /// Names in `spec.etcd.env` and `spec.backup.env`, besides those that only tune a program.
    pub env: Patterns,
    /// Hosts of peers and of collectors of traces, besides the Services of the Etcd's namespace.
    pub hosts: Patterns,
    /// Issuers of cert-manager as `Kind/name`, external ones as `Kind.group/name`.
    pub issuers: Patterns,
    /// Names and addresses in certificates, besides the Etcd's own.
    pub certificate_names: Patterns,
    /// Types of the client Service, besides `ClusterIP`.
    pub service_types: Patterns,
    /// ServiceAccounts that a copy of backups may name.
    pub service_accounts: Patterns,
    /// Allows moves from and to etcd-druid, which apply a pod template that is recorded in the Etcd's namespace.
    pub takeovers: bool,
    /// Allows EtcdUsers with `root`.
    pub root_users: bool,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            profile: Profile::default(),
            local_roots: Vec::new(),
            run_as_root: false,
            images: Vec::new(),
            priority_classes: Patterns::default(),
            storage_classes: Patterns::of("*"),
            tolerations: Patterns::default(),
            labels: Patterns::default(),
            annotations: Patterns::default(),
            volumes: Patterns::default(),
            env: Patterns::default(),
            hosts: Patterns::default(),
            issuers: Patterns::of("Issuer/*"),
            certificate_names: Patterns::default(),
            service_types: Patterns::default(),
            service_accounts: Patterns::default(),
            takeovers: false,
            root_users: false,
        }
    }
}

impl Policy {
    pub fn is_restricted(&self) -> bool {
        self.profile == Profile::Restricted
    }
}

/// What the policy doesn't allow of one object. Each entry has the form `field: cause`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violations(Vec<String>);

impl fmt::Display for Violations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A status has limited room.
        const SHOWN: usize = 8;
        let (shown, rest) = self.0.split_at(self.0.len().min(SHOWN));
        f.write_str(&shown.join("; "))?;
        if !rest.is_empty() {
            write!(f, "; and {} more", rest.len())?;
        }
        Ok(())
    }
}

impl Violations {
    /// The message for a profile that lets the violations pass.
    pub fn warning(&self) -> String {
        format!("accepted, but Druid's restricted policy profile would refuse these settings: {self}")
    }
}

/// The profile `restricted` refuses an object.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "Druid's restricted policy profile refuses these settings: {0}. Change them, or ask the administrator of \
    Druid to allow them"
)]
pub struct Refusal(pub Violations);
