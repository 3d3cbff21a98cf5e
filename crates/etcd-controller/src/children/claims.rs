//! Deletes PersistentVolumeClaims, and with them the data, where the Etcd allows it. The StatefulSet could do that too, but
//! it is scaled to 0 when an Etcd hibernates, and deleted when volumes are enlarged.

use api::{labels, names, v1alpha1::Etcd};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::{Api, ResourceExt as _, api::ListParams};
use operator::{RequestError, children::delete, request_error};

use crate::controller::EtcdController;

impl EtcdController {
    /// Deletes a claim if it exists. Kubernetes keeps it as long as a pod uses it.
    pub(crate) async fn delete_claim(&self, etcd: &Etcd, name: &str) -> Result<(), RequestError> {
        let claim = self.claims(etcd).get_opt(name).await;
        let claim = claim.map_err(request_error(format!("read PersistentVolumeClaim {name}")))?;
        if let Some(claim) = claim {
            delete(&self.context.client, &claim).await?;
        }
        Ok(())
    }

    /// Deletes the claims of all members, also of those that were scaled in before. An Etcd that has never run leaves the
    /// claims of an earlier one of this name alone.
    pub(crate) async fn delete_all_claims(&self, etcd: &Etcd) -> Result<(), RequestError> {
        let of_etcd = labels::selector(&labels::of_etcd(&etcd.name_any()));
        let claims = self
            .claims(etcd)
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
            delete(&self.context.client, claim).await?;
        }
        Ok(())
    }

    fn claims(&self, etcd: &Etcd) -> Api<PersistentVolumeClaim> {
        let namespace = etcd.namespace().unwrap_or_default();
        Api::namespaced(self.context.client.clone(), &namespace)
    }
}
