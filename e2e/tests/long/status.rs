//! Who writes the status of an Etcd, and how often.

use std::{collections::BTreeMap, time::Duration};

use anyhow::ensure;
use api::v1alpha1::Etcd;
use e2e::namespace::{WAIT_TIMEOUT, etcd, run};
use kube::ResourceExt as _;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

/// Each field below the status with its managers.
fn owners(etcd: &Etcd) -> BTreeMap<String, Vec<String>> {
    let mut owners = BTreeMap::<_, Vec<_>>::new();
    for entry in etcd.managed_fields() {
        let manager = entry.manager.clone().unwrap_or_default();
        let fields = entry.fields_v1.as_ref().map_or(&Value::Null, |fields| &fields.0);
        for (field, below) in fields["f:status"].as_object().into_iter().flatten() {
            let names: Vec<_> = match field.as_str() {
                // Conditions have an owner each.
                "f:conditions" => below
                    .as_object()
                    .into_iter()
                    .flatten()
                    .map(|(key, _)| key)
                    .collect(),
                _ => vec![field],
            };
            for name in names.into_iter().filter(|name| *name != ".") {
                owners.entry(name.clone()).or_default().push(manager.clone());
            }
        }
    }
    owners
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_steady_etcd_is_not_written() -> anyhow::Result<()> {
    run("steady", |ns| async move {
        ns.start_etcd(&etcd("t1", 3, &json!({}))).await?;
        // Members report how they started.
        sleep(Duration::from_secs(10)).await;
        let begun = Instant::now();
        let after = loop {
            let before: Etcd = ns.api().get("t1").await?;
            sleep(Duration::from_secs(30)).await;
            let after: Etcd = ns.api().get("t1").await?;
            if before.resource_version() == after.resource_version() {
                break after;
            }
            // An election is reported.
            ensure!(
                begun.elapsed() < WAIT_TIMEOUT,
                "it was written: {:?}, then {:?}",
                before.status,
                after.status
            );
        };
        let owners = owners(&after);
        ensure!(owners.len() > 10, "{owners:?}");
        ensure!(owners.values().all(|managers| managers.len() == 1), "{owners:?}");
        Ok(())
    })
    .await
}
