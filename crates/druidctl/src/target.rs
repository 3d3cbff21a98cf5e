//! The Etcd that a command works on, and its members.

pub(crate) use api::names::{ETCD_CONTAINER as ETCD, STEWARD_CONTAINER as STEWARD};
use api::{
    Namespaced,
    labels::{self, annotation},
    names,
    v1alpha1::{Etcd, EtcdMemberSummary, MemberRole, MemberStatus, StoreProvider, StoreSpec},
};
use k8s_openapi::api::core::v1::Pod;
use kube::{
    ResourceExt as _,
    api::{Patch, PatchParams},
};
use serde_json::Value;

use crate::{
    error::{Result, refuse, request_error},
    scope::Scope,
};

/// What kubectl accepts before the slash in `TYPE/NAME`.
pub(crate) const ETCD_TYPES: &[&str] = &["etcd", "etcds"];
pub(crate) const SET_TYPES: &[&str] = &["statefulset", "statefulsets", "sts"];
pub(crate) const MEMBER_TYPES: &[&str] = &["etcdmember", "etcdmembers", "etcdm", "pod", "pods", "po"];

/// The name in `TYPE/NAME` or `TYPE.GROUP/NAME`, if the type is one of these.
pub(crate) fn strip_type<'a>(text: &'a str, types: &[&str]) -> Option<&'a str> {
    let (prefix, name) = text.split_once('/')?;
    types
        .contains(&prefix.split('.').next()?.to_lowercase().as_str())
        .then_some(name)
}

pub(crate) struct Target {
    pub(crate) scope: Scope,
    pub(crate) name: String,
    pub(crate) etcd: Box<Etcd>,
}

impl Target {
    pub(crate) fn new(scope: &Scope, etcd: Etcd) -> Self {
        Self {
            scope: scope.in_namespace(&etcd.namespace_any()),
            name: etcd.name_any(),
            etcd: Box::new(etcd),
        }
    }

    pub(crate) async fn read(scope: Scope, name: &str) -> Result<Self> {
        let etcd = scope
            .get(name)
            .await?
            .ok_or_else(|| scope.not_found("Etcd", name))?;
        Ok(Self::new(&scope, etcd))
    }

    pub(crate) fn path(&self) -> String {
        path_of(&self.etcd)
    }

    pub(crate) fn member(&self, name: &str) -> Result<Member> {
        Member::find(&self.etcd, strip_type(name, MEMBER_TYPES).unwrap_or(name))
            .map_or_else(|| refuse(format!("Etcd {} has no member {name}", self.name)), Ok)
    }

    pub(crate) fn leader(&self) -> Option<Member> {
        let leader = voters(&self.etcd).find(|member| member.role == Some(MemberRole::Leader))?;
        Member::find(&self.etcd, &leader.name)
    }

    pub(crate) fn store(&self) -> Result<(StoreProvider, &StoreSpec)> {
        match self.etcd.spec.backup_store() {
            Ok(Some(store)) => Ok(store),
            Ok(None) => refuse(format!(
                "Etcd {} has no backups: set spec.backup.store",
                self.name
            )),
            Err(error) => refuse(error.to_string()),
        }
    }

    /// The members' pods: first those that are ready, and among them the leader's.
    pub(crate) async fn pods(&self) -> Result<Vec<Pod>> {
        let mut pods = self
            .scope
            .list(&labels::selector(&labels::of_member_pods(&self.name)))
            .await?;
        let leader = self.leader().map(|leader| leader.pod);
        pods.sort_by_key(|pod: &Pod| (!is_ready(pod), pod.metadata.name != leader));
        Ok(pods)
    }

    pub(crate) async fn patch(&self, patch: &Value) -> Result<Etcd> {
        let patched = self
            .scope
            .api()
            .patch(&self.name, &PatchParams::default(), &Patch::Merge(patch))
            .await;
        patched.map_err(request_error(format!("change Etcd {}", self.name)))
    }

    pub(crate) fn check_not_suspended(&self) -> Result<()> {
        if is_suspended(&self.etcd) {
            return refuse(format!(
                "Etcd {0} is suspended: run `druidctl resume {0}` first",
                self.path()
            ));
        }
        Ok(())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) ordinal: u32,
    pub(crate) name: String,
    pub(crate) pod: String,
    pub(crate) claim: String,
}

impl Member {
    /// By the name of the member or of its pod. Neither has to exist: volumes outlive them.
    pub(crate) fn find(etcd: &Etcd, name: &str) -> Option<Self> {
        let (own, prefix) = (etcd.name_any(), etcd.spec.member_name_prefix.as_deref());
        let ordinal = names::ordinal(&own, None, name).or_else(|| names::ordinal(&own, prefix, name))?;
        Some(Self {
            ordinal,
            name: names::member(&own, prefix, ordinal),
            pod: names::pod(&own, ordinal),
            claim: names::volume_claim(etcd.volume_claim_template(), &own, ordinal),
        })
    }

    pub(crate) fn rescue_pod(&self) -> String {
        format!("{}-rescue", self.pod)
    }
}

/// `NAMESPACE/NAME`, which all commands accept.
pub(crate) fn path_of(etcd: &Etcd) -> String {
    format!("{}/{}", etcd.namespace_any(), etcd.name_any())
}

pub(crate) fn is_suspended(etcd: &Etcd) -> bool {
    etcd.annotations()
        .contains_key(annotation::SUSPEND_SPEC_RECONCILE)
}

pub(crate) fn summaries(etcd: &Etcd) -> impl Iterator<Item = &EtcdMemberSummary> {
    etcd.status.iter().flat_map(|status| &status.members)
}

/// The members that vote and serve.
pub(crate) fn voters(etcd: &Etcd) -> impl Iterator<Item = &EtcdMemberSummary> {
    summaries(etcd)
        .filter(|member| member.status == MemberStatus::Ready && member.role != Some(MemberRole::Learner))
}

pub(crate) fn is_ready(pod: &Pod) -> bool {
    let mut conditions = pod
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    pod.metadata.deletion_timestamp.is_none()
        && conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}
