//! Deletes PersistentVolumeClaims, and with them the data, where the Etcd allows it. The StatefulSet could do that too, but
//! it is scaled to 0 when an Etcd hibernates, and deleted when volumes are enlarged.

use api::{labels, names, v1alpha1::Etcd};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::{Client, ResourceExt as _};
use operator::{Context, RequestError, children::delete};
use service::Reason as _;

use crate::{
    error::ChildError,
    observe::dereference::is_recorded,
    ownership::check_claim,
    requests::{get, list},
};

/// Reads the claim of a member in order to change or delete it. Fails if the claim isn't the Etcd's.
pub(crate) async fn own_claim(
    client: &Client,
    etcd: &Etcd,
    name: &str,
) -> Result<Option<PersistentVolumeClaim>, ChildError> {
    let claim = get::<PersistentVolumeClaim>(client, etcd, name).await?;
    if let Some(claim) = &claim {
        check_claim(claim, etcd)?;
    }
    Ok(claim)
}

/// Deletes a claim if it exists. Kubernetes keeps it as long as a pod uses it. A foreign claim stays, with an Event.
pub(crate) async fn delete_claim(context: &Context, etcd: &Etcd, name: &str) -> Result<(), ChildError> {
    match own_claim(&context.client, etcd, name).await {
        Ok(Some(claim)) => {
            delete(&context.client, &claim).await?;
        }
        Ok(None) => {}
        Err(error @ ChildError::ForeignClaim(_)) => {
            let events = &context.events;
            events
                .warning(etcd, "Reconcile", error.reason(), error.to_string())
                .await;
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Deletes the claims of all members, also of those that were scaled in before. An Etcd that has never run leaves the
/// claims of an earlier one of this name alone.
pub(crate) async fn delete_all_claims(client: &Client, etcd: &Etcd) -> Result<(), RequestError> {
    let claims: Vec<PersistentVolumeClaim> = list(client, etcd, &labels::of_etcd(&etcd.name_any())).await?;
    let template = etcd.volume_claim_template();
    let has_run = is_recorded(etcd);
    let is_of_member = |claim: &&PersistentVolumeClaim| {
        let ordinal = names::ordinal(&etcd.name_any(), Some(template), &claim.name_any());
        ordinal.is_some() && (has_run || claim.creation_timestamp() >= etcd.creation_timestamp())
    };
    for claim in claims.iter().filter(is_of_member) {
        delete(client, claim).await?;
    }
    Ok(())
}
