//! `druidctl copy`: the backups of an Etcd to another place.

use api::v1alpha1::{SecretReference, StoreProvider, StoreSpec};
use serde_json::json;

use super::TaskArgs;
use crate::{
    cluster::Connection,
    error::{Outcome, Result},
};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    to: Destination,
    /// Copy only the newest N full snapshots, with their delta snapshots.
    #[arg(long, value_name = "N")]
    max_backups: Option<u32>,
    /// Before copying, wait for a final snapshot, such as the one that a hibernation stores.
    #[arg(long)]
    wait_for_final: bool,
    /// ServiceAccount of the Job, for workload identity.
    #[arg(long, value_name = "ACCOUNT")]
    service_account: Option<String>,
    #[command(flatten)]
    task: TaskArgs,
}

#[derive(Debug, Default, clap::Args)]
#[group(required = true, multiple = true)]
struct Destination {
    #[arg(
        long = "to-provider",
        help = format!("Target provider: {}. Default: the Etcd's", StoreProvider::choices())
    )]
    provider: Option<StoreProvider>,
    /// Target bucket or container. Default: the Etcd's.
    #[arg(long = "to-container")]
    container: Option<String>,
    /// Target path in the bucket or container. Default: the Etcd's.
    #[arg(long = "to-prefix")]
    prefix: Option<String>,
    /// URL of the target store. Default: the Etcd's, if the provider is the same.
    #[arg(long = "to-endpoint", value_name = "URL")]
    endpoint: Option<String>,
    /// Secret with the credentials for the target store. Default: the Etcd's, if provider and URL are the same.
    #[arg(long = "to-secret")]
    secret: Option<String>,
}

impl Destination {
    fn store(&self, provider: StoreProvider, source: &StoreSpec) -> StoreSpec {
        let mut store = StoreSpec {
            immutability: None,
            ..source.clone()
        };
        if let Some(other) = self.provider.filter(|other| *other != provider) {
            (store.provider, store.endpoint_override, store.secret_ref) =
                (Some(other.to_string()), None, None);
        }
        if self.endpoint.is_some() && self.endpoint != store.endpoint_override {
            (store.endpoint_override, store.secret_ref) = (self.endpoint.clone(), None);
        }
        if self.secret.is_some() {
            store.secret_ref = Some(SecretReference {
                name: self.secret.clone(),
                namespace: None,
            });
        }
        store.container = self.container.clone().or(store.container);
        store.prefix = self.prefix.clone().unwrap_or(store.prefix);
        store
    }
}

pub(crate) async fn run(connection: &Connection, args: &Args) -> Result<Outcome> {
    let target = connection.etcd(&args.task.name).await?;
    let (provider, source) = target.store()?;
    let config = json!({"etcdCopyBackups": {
        "sourceStore": source,
        "targetStore": args.to.store(provider, source),
        "maxBackups": args.max_backups,
        "waitForFinalSnapshot": args.wait_for_final.then(|| json!({"enabled": true})),
        "serviceAccountName": args.service_account,
    }});
    args.task.run(&target, "copy", &config).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_dont_follow_to_another_server() {
        let source =
            json!({"provider": "aws", "container": "old", "prefix": "main", "secretRef": {"name": "keys"}});
        let source = serde_json::from_value(source).unwrap();
        for (provider, endpoint, secret) in [
            (None, None, Some("keys")),
            (Some(StoreProvider::S3), None, Some("keys")),
            (Some(StoreProvider::Gcs), None, None),
            (None, Some("https://other.test".to_owned()), None),
        ] {
            let to = Destination {
                provider,
                endpoint,
                container: Some("new".to_owned()),
                ..Destination::default()
            };
            let store = to.store(StoreProvider::S3, &source);
            assert_eq!(
                (store.container(), store.prefix.as_str(), store.secret_name()),
                (Some("new"), "main", secret)
            );
        }
    }
}
