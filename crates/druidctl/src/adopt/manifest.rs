//! The Etcd that matches the old members. Pure.

use api::v1alpha1::Etcd;
use kube::Resource as _;
use serde_json::{Value, json};

use super::{
    clients, credentials,
    facts::{Cluster, Member, Setting},
    settings::{Account, Old},
    source::Source,
};

pub(super) fn default_name(source: &Source) -> String {
    format!("{}-main", source.name)
}

/// The Etcd to create: what the user has `written`, and for the rest what the old members have. Also returns what has become
/// of each of their settings.
pub(super) fn matching(old: Old<'_>, name: &str, written: &Value) -> (Value, Vec<Setting>) {
    let source = old.source;
    let account = Account::of(old, name, &written["spec"]);
    let mut etcd = json!({"spec": account.spec});
    if written.pointer("/spec/etcd/clientUrlTls/issuerRef").is_some() {
        let hosts = clients::certified_hosts(source, old.services);
        etcd["spec"]["etcd"]["clientUrlTls"] = json!({"additionalNames": hosts});
    }
    // The members may have changed since a manifest was printed.
    let members = old.cluster.map(|cluster| existing_cluster(source, cluster));
    let own = json!({
        "apiVersion": Etcd::api_version(&()), "kind": Etcd::kind(&()),
        "metadata": {"name": name, "namespace": source.namespace},
        "spec": {"etcd": {"bootstrapWithExistingCluster": members}},
    });
    // A merge also drops the fields that are null.
    let mut merged = json!({});
    for part in [&etcd, written, &own] {
        json_patch::merge(&mut merged, part);
    }
    credentials::mount_keys(source, &mut merged["spec"]);
    let settings = account.settle(&merged["spec"]);
    (merged, settings)
}

/// An Etcd that exists, as it would be kept in Git.
pub(super) fn of_existing(etcd: &Etcd) -> Value {
    let mut metadata = json!({"name": etcd.metadata.name, "namespace": etcd.metadata.namespace});
    json_patch::merge(&mut metadata, &json!({"labels": etcd.metadata.labels}));
    json!({"apiVersion": Etcd::api_version(&()), "kind": Etcd::kind(&()), "metadata": metadata, "spec": etcd.spec})
}

fn existing_cluster(source: &Source, cluster: &Cluster) -> Value {
    let mut old: Vec<_> = cluster
        .members
        .iter()
        .filter(|member| member.ordinal_in(source).is_some())
        .collect();
    old.sort_by_key(|member| member.ordinal_in(source));
    let members: Vec<_> = old
        .iter()
        .map(|member| json!({"name": member.name, "peerUrls": member.peer_urls}))
        .collect();
    let endpoints: Vec<_> = old
        .iter()
        .filter_map(|member| own_client_url(source, member))
        .collect();
    json!({"members": members, "clientEndpoints": endpoints})
}

/// The client URL that has the name of the member's own pod. Members may also advertise a Service, which the adoption
/// will redirect.
pub(super) fn own_client_url<'a>(source: &Source, member: &'a Member) -> Option<&'a String> {
    member
        .client_urls
        .iter()
        .find(|url| source.ordinal_at(url).is_some())
}
