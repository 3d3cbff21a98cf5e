//! The input of the decisions of an adoption: what was observed, and what the user has asked for. Pure.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    etcd_version::EtcdVersion,
    labels::{self, annotation::ADOPTED_BY, component},
    names,
    v1alpha1::Etcd,
};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount},
    discovery::v1::EndpointSlice,
    networking::v1::NetworkPolicy,
};
use kube::ResourceExt as _;
use serde::Serialize;
use serde_json::Value;

use super::{
    credentials::Token,
    source::{Source, host, port},
};
use crate::target;

/// The least number of new members. An old member stops before it is removed, so the others need a quorum without it.
pub(super) const MIN_REPLICAS: usize = 3;

/// What the command line asks for.
#[derive(Debug, Clone, Default)]
pub(super) struct Wishes {
    /// The part of the Etcd that the user has written.
    pub(super) etcd: Value,
    pub(super) pod_names: bool,
    pub(super) accepts_common_names: bool,
    pub(super) ignores_policies: bool,
}

/// The objects in the namespace of the StatefulSet.
#[derive(Debug, Clone, Default)]
pub(super) struct Objects {
    pub(super) pods: Vec<Pod>,
    pub(super) services: Vec<Service>,
    pub(super) claims: Vec<PersistentVolumeClaim>,
    pub(super) policies: Vec<NetworkPolicy>,
    /// The StatefulSet with the name that the Etcd's will have. Only read until the Etcd exists.
    pub(super) namesake_set: Option<StatefulSet>,
    /// The ServiceAccount with the name that the Etcd's will have. Only read until the Etcd exists.
    pub(super) namesake_account: Option<ServiceAccount>,
    /// The EndpointSlice that keeps the names of the old pods in DNS, and leads them to the Etcd.
    pub(super) slice: Option<EndpointSlice>,
    /// The copy of the old members' password and keys.
    pub(super) credentials: Option<Secret>,
    /// The certificate in the Etcd's `serverTLSSecretRef` for clients.
    pub(super) server_certificate: Option<String>,
    /// Whether the user may write EndpointSlices. Kubernetes' roles `edit` and `admin` don't allow it.
    pub(super) may_write_slices: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Facts {
    pub(super) wishes: Wishes,
    pub(super) source: Source,
    pub(super) objects: Objects,
    /// The error says why no member with a quorum has answered.
    pub(super) cluster: Result<Cluster, String>,
    /// The Etcd as it exists, or else as it would be created.
    pub(super) etcd: Etcd,
    /// Whether the Etcd exists. The Etcd of a trial doesn't count.
    pub(super) exists: bool,
    /// The Etcd as a manifest, with any fields that this druidctl doesn't know.
    pub(super) manifest: Value,
    /// The manifest that the file and the old pods give, even if the Etcd exists.
    pub(super) matching: Value,
    pub(super) settings: Vec<Setting>,
}

/// A setting of the old pods, and what becomes of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Setting {
    pub(super) name: String,
    pub(super) fate: Fate,
    /// The field of the Etcd if there is one, or else a sentence without its full stop.
    pub(super) detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) enum Fate {
    Carried,
    /// The user's file has another value for its field.
    Replaced,
    /// The setting has no meaning under Druid, or Druid does the same anyway.
    Needless,
    Dropped,
}

/// The cluster as a member with a quorum describes it.
#[derive(Debug, Clone, Default)]
pub(super) struct Cluster {
    pub(super) id: u64,
    pub(super) members: Vec<Member>,
    pub(super) leader: u64,
    /// Why a pod hasn't answered, by its name.
    pub(super) faults: BTreeMap<String, String>,
    /// The raised alarms, in etcd's words.
    pub(super) alarms: Vec<String>,
    /// What etcd gives out for a password. `None` if authentication is off, or needs no password.
    pub(super) token: Option<Token>,
    pub(super) users: Vec<String>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Member {
    pub(super) id: u64,
    /// Empty until the member has started.
    pub(super) name: String,
    pub(super) peer_urls: Vec<String>,
    pub(super) client_urls: Vec<String>,
    pub(super) is_learner: bool,
    /// Set if the member has answered a linearizable read, which only a voter with a quorum does.
    pub(super) serving: Option<Serving>,
}

#[derive(Debug, Clone)]
pub(super) struct Serving {
    pub(super) pod: String,
    pub(super) version: String,
}

/// Whether a member belongs to the old StatefulSet, to the Etcd, or to neither.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    /// A member of the StatefulSet, with the ordinal of its pod.
    Old(u32),
    New,
    Unknown,
}

impl Wishes {
    pub(super) fn has_file(&self) -> bool {
        self.etcd["spec"].is_object()
    }
}

impl Cluster {
    /// The minor versions of etcd 3 that the old members run.
    pub(super) fn minor_versions(&self, source: &Source) -> BTreeSet<u32> {
        let old = self
            .members
            .iter()
            .filter(|member| member.ordinal_in(source).is_some());
        old.filter_map(|member| EtcdVersion::parse(&member.serving.as_ref()?.version))
            .map(|version| version.minor)
            .collect()
    }
}

impl Member {
    /// What messages call the member: its name, or its peer URLs while it has none.
    pub(super) fn label(&self) -> String {
        if self.name.is_empty() {
            self.peer_urls.join(",")
        } else {
            self.name.clone()
        }
    }

    pub(super) fn ordinal_in(&self, source: &Source) -> Option<u32> {
        self.peer_urls.iter().find_map(|url| source.ordinal_at(url))
    }
}

impl Facts {
    pub(super) fn name(&self) -> String {
        self.etcd.name_any()
    }

    pub(super) fn has_begun(&self) -> bool {
        self.source.set.annotations().contains_key(ADOPTED_BY)
    }

    /// Whether etcd has authentication switched on. A token proves that. Without a password there is no token, but
    /// druidctl may have been logged in by its certificate. Authentication then counts as on if the user `root` exists,
    /// which it needs.
    pub(super) fn has_authentication(&self) -> bool {
        self.cluster.as_ref().is_ok_and(|cluster| {
            let has_password =
                self.etcd.spec.etcd.auth_secret_ref.is_some() || self.source.root_password().is_some();
            let is_by_certificate = !has_password
                && self.source.is_on("client-cert-auth")
                && cluster.users.iter().any(|user| user == "root");
            cluster.token.is_some() || is_by_certificate
        })
    }

    pub(super) fn old_peer_port(&self) -> u16 {
        let mut members = self.old_members();
        members
            .find_map(|(_, member)| port(member.peer_urls.first()?))
            .unwrap_or(2380)
    }

    /// The side that a member belongs to. URLs decide where possible, because a member has no name before it starts.
    pub(super) fn side(&self, member: &Member) -> Side {
        let is_new_host = |url: &String| {
            let own = host(url)
                .split('.')
                .next()
                .and_then(|pod| names::ordinal(&self.name(), None, pod));
            own.is_some_and(|ordinal| {
                host(url) == names::pod_host(&self.name(), &self.source.namespace, ordinal)
            })
        };
        let has_new_name = self.exists && target::Member::find(&self.etcd, &member.name).is_some();
        match member.ordinal_in(&self.source) {
            Some(ordinal) => Side::Old(ordinal),
            None if has_new_name || member.peer_urls.iter().any(is_new_host) => Side::New,
            None => Side::Unknown,
        }
    }

    /// The old members that etcd lists, with the ordinals of their pods.
    pub(super) fn old_members(&self) -> impl Iterator<Item = (u32, &Member)> {
        let members = self.cluster.iter().flat_map(|cluster| &cluster.members);
        members.filter_map(|member| Some((member.ordinal_in(&self.source)?, member)))
    }

    /// The ordinals of the old pods that the Etcd was created to join.
    pub(super) fn joined_ordinals(&self) -> impl Iterator<Item = u32> {
        let existing = self.etcd.spec.etcd.bootstrap_with_existing_cluster.iter();
        let members = existing.flat_map(|existing| &existing.members);
        members.filter_map(|member| {
            member
                .peer_urls
                .iter()
                .find_map(|url| self.source.ordinal_at(url.as_str()))
        })
    }

    /// The labels that the Etcd's members have, or will have.
    pub(super) fn new_labels(&self) -> BTreeMap<String, String> {
        let mut all = self.etcd.spec.labels.clone();
        all.extend(labels::of_component(
            &self.name(),
            component::STATEFUL_SET,
            &self.name(),
        ));
        all
    }
}
