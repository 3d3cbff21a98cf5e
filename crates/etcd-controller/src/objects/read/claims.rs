//! The PersistentVolumeClaims of an Etcd's members. They aren't cached: only the custodian watches them.

use std::collections::BTreeMap;

use api::{
    labels::{self, annotation},
    names,
    v1alpha1::Etcd,
};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::{Client, ResourceExt as _};
use operator::RequestError;
use serde::{Deserialize, Serialize};

use crate::{model::ownership::check_claim, objects::requests::list};

/// Claims by the ordinal of their member.
pub(crate) type Claims = BTreeMap<u32, PersistentVolumeClaim>;

/// The claims of all members, also of those that were scaled in.
pub(crate) async fn list_claims(client: &Client, etcd: &Etcd) -> Result<Claims, RequestError> {
    let (name, template) = (etcd.name_any(), etcd.volume_claim_template());
    let claims: Vec<PersistentVolumeClaim> = list(client, etcd, &labels::of_etcd(&name)).await?;
    let own = claims
        .into_iter()
        .filter(|claim| check_claim(claim, etcd).is_ok());
    let with_ordinal = |claim: PersistentVolumeClaim| {
        Some((names::ordinal(&name, Some(template), &claim.name_any())?, claim))
    };
    Ok(own.filter_map(with_ordinal).collect())
}

/// The spec for which a claim was last resized. It is stored in [`annotation::RESIZED_FOR`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ResizedFor {
    #[serde(rename = "etcdUID")]
    pub(crate) etcd_uid: String,
    /// In bytes.
    pub(crate) capacity: u64,
}

impl ResizedFor {
    pub(crate) fn of(claim: &PersistentVolumeClaim) -> Option<Self> {
        serde_json::from_str(claim.annotations().get(annotation::RESIZED_FOR)?).ok()
    }
}

/// The role of a claim in a replacement of volumes. It is stored in [`annotation::REPLACEMENT`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mark {
    /// An edit of the spec has asked for another volume.
    Outdated,
    /// The claim is outdated, and is the next to be replaced: its member leaves the cluster.
    Leaving,
    /// The claim of the spare member, which only runs while a single-member cluster gets its new volume.
    Spare,
}

impl Mark {
    pub(crate) fn of(claim: &PersistentVolumeClaim) -> Option<Self> {
        let text = claim.annotations().get(annotation::REPLACEMENT)?;
        [Self::Outdated, Self::Leaving, Self::Spare]
            .into_iter()
            .find(|mark| mark.as_str() == text)
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Outdated => "outdated",
            Self::Leaving => "leaving",
            Self::Spare => "spare",
        }
    }
}
