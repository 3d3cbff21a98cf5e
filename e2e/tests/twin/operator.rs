//! A small operator, which no undelete pauses. Like most, it creates what it finds missing, with a new password.

use std::time::Duration;

use anyhow::Result;
use futures::{StreamExt as _, stream};
use k8s_openapi::{
    api::{apps::v1::StatefulSet, batch::v1::Job, core::v1::Secret},
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use kube::{
    Api, Client, Resource as _, ResourceExt as _,
    api::{ApiResource, DynamicObject, ListParams, PostParams},
    runtime::watcher,
};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::manifests::{databases, job, stateful_set};

const RETRY_PAUSE: Duration = Duration::from_millis(250);

pub(crate) struct Operator {
    pub(crate) client: Client,
    pub(crate) namespace: &'static str,
}

impl Operator {
    pub(crate) async fn run(self) {
        let watched = [
            databases(self.namespace),
            ApiResource::erase::<Secret>(&()),
            ApiResource::erase::<StatefulSet>(&()),
            ApiResource::erase::<Job>(&()),
        ];
        let watches =
            watched.map(|resource| watcher(self.api(&resource), watcher::Config::default()).boxed());
        let mut batches = stream::select_all(watches).ready_chunks(100);
        while let Some(events) = batches.next().await {
            // Requests fail while the CRD is gone, or the namespace is terminating.
            while self.reconcile().await.is_err() {
                sleep(RETRY_PAUSE).await;
            }
            if events.iter().any(Result::is_err) {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn reconcile(&self) -> Result<()> {
        let resource = databases(self.namespace);
        let mut databases = self.api(&resource).list(&ListParams::default()).await?.items;
        databases.retain(|database| database.metadata.deletion_timestamp.is_none());
        for database in &databases {
            let (name, owner) = (database.name_any(), database.controller_owner_ref(&resource));
            let retention =
                (database.data["spec"]["ownsClaims"] == true).then(|| json!({"whenDeleted": "Delete"}));
            let owned = [
                password(&name),
                stateful_set(self.namespace, &name, 1, retention.as_ref()),
                job(&format!("{name}-set-up"), "brief:1"),
            ];
            for object in owned {
                self.create_if_missing(object, owner.as_slice()).await?;
            }
        }
        // The operator never corrects these references, so only the undelete can give a stripped one back.
        let co_owners: Vec<_> = databases
            .iter()
            .filter_map(|database| database.owner_ref(&resource))
            .collect();
        if !co_owners.is_empty() {
            self.create_if_missing(password("shared"), &co_owners).await?;
        }
        Ok(())
    }

    async fn create_if_missing(&self, manifest: Value, owners: &[OwnerReference]) -> Result<()> {
        let mut object: DynamicObject = serde_json::from_value(manifest)?;
        object.metadata.owner_references = Some(owners.to_vec());
        let types = object.types.clone().unwrap_or_default();
        let api = self.api(&ApiResource::from_gvk(&types.try_into()?));
        if api.get_metadata_opt(&object.name_any()).await?.is_none() {
            api.create(&PostParams::default(), &object).await?;
        }
        Ok(())
    }

    fn api(&self, resource: &ApiResource) -> Api<DynamicObject> {
        Api::namespaced_with(self.client.clone(), self.namespace, resource)
    }
}

fn password(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": name},
        "stringData": {"password": rand::random::<u128>().to_string()},
    })
}
