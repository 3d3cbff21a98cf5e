//! The stores that a Job works on.

use std::time::Duration;

use api::v1alpha1::{StoreProvider, StoreSpec, UnknownStoreProvider};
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
        let (spec, provider) = (store.spec, store.spec.provider()?);
        let container = match (provider, role) {
            (Some(StoreProvider::Local), StoreRole::Source) => Some(LOCAL_SOURCE),
            _ => spec.container(),
        };
        let prefix = role.name_prefix();
        for (name, value) in [
            ("provider", provider.map(StoreProvider::as_str)),
            ("container", container),
            ("prefix", Some(spec.portable_prefix())),
            ("endpoint", spec.endpoint_override.as_deref()),
        ] {
            self.args
                .extend(value.map(|value| format!("--{prefix}store-{name}={value}")));
        }
        let allow_http = "--allow-http".to_owned();
        if spec.is_plain_http() && !self.args.contains(&allow_http) {
            self.args.push(allow_http);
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
            format!("read Secret {name} of the store, with the right that the etcd-controller grants");
        let secret = secret.map_err(request_error(action))?;
        let path = secret.data.and_then(|mut data| data.remove("hostPath"));
        let host_path = path.and_then(|bytes| Some(saved_text::decode(&bytes.0).ok()?.trim().to_owned()));
        Ok(Self { spec, host_path })
    }
}
