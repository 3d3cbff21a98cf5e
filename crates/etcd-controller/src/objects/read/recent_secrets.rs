//! Caches the Secrets that an Etcd refers to for a few seconds. That saves requests in a burst of reconciles, as when
//! its members start.

use std::{collections::HashMap, time::Duration};

use api::{names, v1alpha1::Etcd};
use k8s_openapi::api::core::v1::Secret;
use kube::{Resource, ResourceExt as _};

use crate::model::per_etcd::PerEtcd;

/// How long a Secret stays in memory: briefly, because it contains keys and passwords.
const REMEMBERED_FOR: Duration = Duration::from_secs(10);

/// The Secrets that were read a moment ago, by the UID of the Etcd that refers to them.
#[derive(Clone, Default)]
pub(crate) struct RecentSecrets(PerEtcd<HashMap<Key, Secret>>);

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Key {
    /// A new spec may refer to a Secret that was changed together with it.
    generation: Option<i64>,
    secret: String,
}

impl RecentSecrets {
    pub(crate) fn get(&self, etcd: &Etcd, name: &str) -> Option<Secret> {
        let uid = etcd.uid().unwrap_or_default();
        self.0.lock().get(&uid)?.get(&key(etcd, name)).cloned()
    }

    /// Remembers a Secret for [`REMEMBERED_FOR`], unless this controller writes it.
    pub(crate) fn remember(&self, etcd: &Etcd, name: &str, secret: &Secret) {
        let own = [
            names::etcd_tls_secret,
            names::managed_tls_secret,
            names::client_tls_secret,
        ];
        if own.iter().any(|own| name == own(&etcd.name_any())) {
            return;
        }
        let (all, key) = (self.clone(), key(etcd, name));
        let uid = etcd.uid().unwrap_or_default();
        self.0
            .lock()
            .entry(uid.clone())
            .or_default()
            .insert(key.clone(), secret.clone());
        tokio::spawn(async move {
            tokio::time::sleep(REMEMBERED_FOR).await;
            all.expire(&uid, &key);
        });
    }

    /// Forgets the Secrets of an Etcd, so that they are read again.
    pub(crate) fn forget(&self, etcd: &impl Resource) {
        self.0.forget(&etcd.uid().unwrap_or_default());
    }

    fn expire(&self, uid: &str, key: &Key) {
        let mut all = self.0.lock();
        if let Some(secrets) = all.get_mut(uid) {
            secrets.remove(key);
            if secrets.is_empty() {
                all.remove(uid);
            }
        }
    }
}

fn key(etcd: &Etcd, name: &str) -> Key {
    Key {
        generation: etcd.metadata.generation,
        secret: name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn etcd(uid: &str, generation: i64) -> Etcd {
        let metadata = json!({"name": "main", "uid": uid, "generation": generation});
        let spec = json!({"labels": {}, "etcd": {}, "backup": {}, "replicas": 1});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn secrets_are_forgotten_soon_and_on_request() {
        let (secrets, etcd, other) = (RecentSecrets::default(), etcd("u1", 1), etcd("u2", 1));
        for etcd in [&etcd, &other] {
            secrets.remember(etcd, "ca", &Secret::default());
        }
        assert!(secrets.get(&etcd, "ca").is_some());
        assert_eq!(
            secrets.get(&self::etcd("u1", 2), "ca"),
            None,
            "the spec has changed"
        );
        secrets.forget(&etcd);
        assert_eq!(secrets.get(&etcd, "ca"), None);
        assert!(secrets.get(&other, "ca").is_some());
        tokio::time::sleep(REMEMBERED_FOR + Duration::from_secs(1)).await;
        assert!(secrets.0.lock().is_empty());
    }
}
