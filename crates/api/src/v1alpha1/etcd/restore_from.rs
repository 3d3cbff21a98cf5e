//! `spec.restoreFrom`: the backups that a new Etcd begins with.

use kube::{KubeSchema, core::Rule};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::{EncryptionSpec, SigningSpec};
use crate::v1alpha1::{RestorePoint, StoreSpec};

/// The backups that a new Etcd begins with.
#[skip_serializing_none]
#[derive(Clone, Debug, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[x_kube(validation = has_provider(), validation = file_has_one_state())]
pub struct RestoreFromSpec {
    /// Where the backups are. It is only read, so `spec.backup.store` must be another place, unless `file` is set.
    pub store: StoreSpec,
    /// A file of `etcdctl snapshot save` to restore in place of backups, by its path below the store's prefix. It may be
    /// compressed, if its name ends in `.gz` or `.zst`.
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = is_below_prefix())]
    pub file: Option<String>,
    /// The state to restore. Default: the newest.
    pub point: Option<RestorePoint>,
    /// The keys that these backups are signed with. Default: `spec.backup.signing`.
    pub signing: Option<SigningSpec>,
    /// The keys that decrypt these backups. Default: `spec.backup.encryption`.
    pub encryption: Option<EncryptionSpec>,
}

fn has_provider() -> Rule {
    Rule::new("has(self.store.provider) && self.store.provider != ''")
        .field_path(".store.provider")
        .message("set the provider of the store that contains the backups")
}

fn file_has_one_state() -> Rule {
    Rule::new("!has(self.file) || (!has(self.point) && !has(self.signing))")
        .field_path(".file")
        .message(
            "can't be combined with point or signing, since a snapshot file has only one state, and no signature: \
             remove point and signing",
        )
}

fn is_below_prefix() -> Rule {
    Rule::new("!self.matches('(^|/)[.]{0,2}(/|$)')")
        .message("must be the path of a file below the store's prefix, like nightly/etcd.db")
}
