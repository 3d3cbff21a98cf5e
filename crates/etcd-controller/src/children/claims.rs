//! Deletes PersistentVolumeClaims, and with them the data, where the Etcd allows it. The StatefulSet could do that too, but
//! it is scaled to 0 when an Etcd hibernates, and deleted when volumes are enlarged.

use api::{Namespaced, labels, names, v1alpha1::Etcd};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::{Api, Client, ResourceExt as _, api::ListParams};
use operator::{Context, RequestError, children::delete, request_error};
use service::Reason as _;

use crate::{error::ChildError, ownership::check_claim};

/// Reads the claim of a member in order to change or delete it. Fails if the claim isn't the Etcd's.
pub(crate) async fn own_claim(
    client: &Client,
    etcd: &Etcd,
    name: &str,
) -> Result<Option<PersistentVolumeClaim>, ChildError> {
    let claim = claims_api(client, etcd).get_opt(name).await;
    let claim = claim.map_err(request_error(format!("read PersistentVolumeClaim {name}")))?;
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
            context
                .events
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
    let of_etcd = labels::selector(&labels::of_etcd(&etcd.name_any()));
    let claims = claims_api(client, etcd)
        .list(&ListParams::default().labels(&of_etcd))
        .await;
    let claims = claims.map_err(request_error("list the members' PersistentVolumeClaims"))?;
    let template = etcd.volume_claim_template();
    let has_run = etcd
        .status
        .as_ref()
        .is_some_and(|status| status.cluster_id.is_some());
    let is_of_member = |claim: &&PersistentVolumeClaim| {
        let ordinal = names::ordinal(&etcd.name_any(), Some(template), &claim.name_any());
        ordinal.is_some() && (has_run || claim.creation_timestamp() >= etcd.creation_timestamp())
    };
    for claim in claims.items.iter().filter(is_of_member) {
        delete(client, claim).await?;
    }
    Ok(())
}

fn claims_api(client: &Client, etcd: &Etcd) -> Api<PersistentVolumeClaim> {
    let namespace = etcd.namespace_any();
    Api::namespaced(client.clone(), &namespace)
}
