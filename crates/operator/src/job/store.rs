//! The stores that a Job works on.

use std::time::Duration;

use api::{
    steward::flags::prefixed_store_flags,
    v1alpha1::{StoreProvider, StoreSpec, UnknownStoreProvider},
};
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client};
use user_input::saved_text;

use super::StewardJob;
use crate::{
    request::{RequestError, request_error},
    store::{LOCAL_SOURCE, StoreMounts, StoreRole},
};

/// How long the etcd-controller gets to grant the right to read the Secret of a new task, before that is an error.
const GRANT_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub struct JobStore<'a> {
    pub spec: &'a StoreSpec,
    /// The folder on the node that the Secret of a Local store names.
    pub host_path: Option<String>,
}

impl StewardJob {
    /// Adds the flags, volumes and variables for a store.
    pub(super) fn with_store(
        mut self,
        store: &JobStore<'_>,
        role: StoreRole,
    ) -> Result<Self, UnknownStoreProvider> {
        let spec = store.spec;
        let mut as_mounted = spec.clone();
        if let (Some(StoreProvider::Local), StoreRole::Source) = (spec.provider()?, role) {
            as_mounted.container = Some(LOCAL_SOURCE.to_owned());
        }
        for flag in prefixed_store_flags(role.name_prefix(), &as_mounted) {
            // Two stores may both need `--allow-http`, and the steward refuses a repeated flag.
            if !self.args.contains(&flag) {
                self.args.push(flag);
            }
        }
        self.stores = self
            .stores
            .and(StoreMounts::of_store(spec, role, store.host_path.as_deref())?);
        Ok(self)
    }
}

impl<'a> JobStore<'a> {
    pub(super) async fn resolve(
        client: &Client,
        namespace: &str,
        spec: &'a StoreSpec,
    ) -> Result<Self, RequestError> {
        let (Ok(Some(StoreProvider::Local)), Some(name)) = (spec.provider(), spec.secret_name()) else {
            return Ok(Self {
                spec,
                host_path: None,
            });
        };
        let api = Api::<Secret>::namespaced(client.clone(), namespace);
        let mut secret = api.get(name).await;
        if matches!(&secret, Err(kube::Error::Api(status)) if status.is_forbidden()) {
            tokio::time::sleep(GRANT_DELAY).await;
            secret = api.get(name).await;
        }
        let action =
            format!("read the store's Secret {name} (the etcd-controller grants the permission to read it)");
        let secret = secret.map_err(request_error(action))?;
        let path = secret.data.and_then(|mut data| data.remove("hostPath"));
        // The default folder is no substitute for an unreadable name, because it may contain other backups.
        let host_path = path
            .map(|bytes| saved_text::decode(&bytes.0).map(|text| text.trim().to_owned()))
            .transpose()
            .map_err(|error| kube::Error::Service(error.into()))
            .map_err(request_error(format!("read key \"hostPath\" of Secret {name}")))?;
        Ok(Self { spec, host_path })
    }
}
