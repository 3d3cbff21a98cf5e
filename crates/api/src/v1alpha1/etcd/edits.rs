//! CEL rules by which the API server rejects edits of an existing Etcd. `docs/usage/clusters.md` lists these edits.
//!
//! # Invariants
//!
//! - Each message says what to do instead.
//! - Writing out the default of a port is no change, and neither is leaving it out. Otherwise a manifest that means the
//!   same as before would be rejected.
//!
//! # Example
//!
//! `main` has three members, and an edit sets `etcd.clientPort` to 2400. It is rejected, even if it also sets
//! `replicas` to 0, because the rule looks at the Etcd before the edit. It is accepted once `main` has hibernated and
//! `status.replicas` is 0. Setting the port to its default, 2379, is accepted at any time.

use kube::core::{Message, Rule};
use reason_codes::Reason;

use crate::conditions::BOOTSTRAPPED_WITH_EXISTING_CLUSTER;

/// Rejects any change of an optional string. Empty and unset count as the same.
pub(super) fn immutable(field: &str, why: &str) -> Rule {
    Rule::new(format!(
        "(has(self.{field}) ? self.{field} : '') == (has(oldSelf.{field}) ? oldSelf.{field} : '')"
    ))
    .field_path(format!(".{field}"))
    .message(Message::Message(format!(
        "can't be set, changed or removed later, since {why}: create a new Etcd instead"
    )))
}

/// Rejects a change of the peer port. It is part of the peer URLs that each member has stored in its data directory.
pub(super) fn peer_port_is_fixed() -> Rule {
    Rule::new(same_port("etcd.serverPort", 2380))
        .field_path(".etcd.serverPort")
        .message(
            "can't be changed, since the data of each member contains the addresses of the others: create a new \
             Etcd with this port, and restore a backup there",
        )
}

/// Rejects a change of a port unless the Etcd hibernates and its pods are gone. The clients of that port would lose the
/// members while it changes.
pub(super) fn port_changes_in_hibernation(field: &str, default: u16) -> Rule {
    Rule::new(format!(
        "(oldSelf.spec.replicas == 0 && (!has(oldSelf.status) || !has(oldSelf.status.replicas) \
         || oldSelf.status.replicas == 0)) || {}",
        same_port(&format!("spec.{field}"), default)
    ))
    .field_path(format!(".spec.{field}"))
    .message(
        "can't be changed while members run: set replicas to 0, change the port when all pods are gone, and then \
         scale up again",
    )
}

/// A CEL expression for whether a port is unchanged. Unset and the default count as the same.
fn same_port(field: &str, default: u16) -> String {
    let port = |object: &str| format!("(has({object}.{field}) ? {object}.{field} : {default})");
    format!("{} == {}", port("self"), port("oldSelf"))
}

/// Rejects removing `authentication: true`. The intent would be unclear: the user may expect authentication to stay on
/// or to go off, or may not know that the field was set.
pub(super) fn authentication_ends_explicitly() -> Rule {
    Rule::new(
        "has(self.etcd.authentication) || !has(oldSelf.etcd.authentication) || !oldSelf.etcd.authentication",
    )
    .field_path(".etcd.authentication")
    .message("can't be removed while it is true: set it to false to switch authentication off")
}

pub(super) fn bootstrap_only_at_creation() -> Rule {
    Rule::new(
        "!has(self.etcd.bootstrapWithExistingCluster) || has(oldSelf.etcd.bootstrapWithExistingCluster)",
    )
    .field_path(".etcd.bootstrapWithExistingCluster")
    .message("can't be added to an Etcd that exists: create a new Etcd that joins the existing cluster")
}

/// Rejects a change of the cluster to join while members are joining it. A mistake can still be corrected as long as no
/// member has found that cluster, and the field can always be removed.
pub(super) fn bootstrap_fixed_while_joining() -> Rule {
    let pending = Reason::BootstrapPending;
    Rule::new(format!(
        "!has(self.status) || !has(self.status.conditions) \
         || !self.status.conditions.exists(c, c.type == '{BOOTSTRAPPED_WITH_EXISTING_CLUSTER}' && c.status == 'False' && c.reason != '{pending}') \
         || !has(self.spec.etcd.bootstrapWithExistingCluster) \
         || !has(oldSelf.spec.etcd.bootstrapWithExistingCluster) \
         || self.spec.etcd.bootstrapWithExistingCluster == oldSelf.spec.etcd.bootstrapWithExistingCluster"
    ))
    .field_path(".spec.etcd.bootstrapWithExistingCluster")
    .message(
        "can't be changed while members join the existing cluster: wait for condition BootstrappedWithExistingCluster \
         to be True, or remove the field",
    )
}

/// Rejects adding `restoreFrom`, and changing it once the cluster has formed. The user would expect a restore, but the
/// field only applies to a new cluster.
pub(super) fn restore_source_only_for_new_clusters() -> Rule {
    Rule::new(
        "!has(self.spec.restoreFrom) || (has(oldSelf.spec.restoreFrom) && (!has(oldSelf.status) \
         || !has(oldSelf.status.clusterID) || self.spec.restoreFrom == oldSelf.spec.restoreFrom))",
    )
    .field_path(".spec.restoreFrom")
    .message(
        "can't be added to an existing Etcd, or changed once the cluster has formed: create a new Etcd from these \
         backups, or remove the field",
    )
}
