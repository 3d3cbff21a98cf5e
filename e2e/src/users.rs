//! EtcdUsers of the Etcd `t1`.

use api::{
    conditions::USER_READY,
    v1alpha1::{EtcdUser, find_condition},
};
use serde_json::{Value, json};

use crate::TestNamespace;

/// An EtcdUser that may read and write below `/<name>/`.
pub fn user(name: &str, credentials: &str) -> Value {
    let permission = json!({"prefix": format!("/{name}/"), "access": "ReadWrite"});
    json!({
        "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "EtcdUser", "metadata": {"name": name},
        "spec": {"etcdName": "t1", "credentials": credentials, "permissions": [permission]},
    })
}

impl TestNamespace {
    /// Waits until `Ready` of an EtcdUser has this reason.
    pub async fn wait_for_user(&self, name: &str, reason: &'static str) -> anyhow::Result<()> {
        let has_reason = move |user: &EtcdUser| {
            let conditions = user.status.as_ref().map_or(&[][..], |status| &status.conditions);
            find_condition(conditions, USER_READY).is_some_and(|ready| ready.reason == reason)
        };
        self.wait_until(name, reason, has_reason).await.map(drop)
    }
}
