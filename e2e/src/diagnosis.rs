//! What a namespace looks like when a scenario fails. In CI the cluster is gone before anybody can look at it.

use std::{fmt::Debug, time::Duration};

use api::v1alpha1::{Condition, Etcd, EtcdMember, EtcdOpsTask, TaskState};
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Resource, ResourceExt as _,
    api::{ListParams, LogParams},
    core::NamespaceResourceScope,
};
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::timeout;

use crate::TestNamespace;

/// In characters. CI cuts off longer lines.
const LINE_WIDTH: usize = 280;
/// Of one statement.
const MAX_LINES: usize = 3;
const LOG_LINES: i64 = 4;
/// The scenario may have stopped the node of a pod.
const LOG_TIMEOUT: Duration = Duration::from_secs(10);

impl TestNamespace {
    /// The tasks that haven't succeeded, the conditions that aren't true, and the end of the stewards' logs.
    pub async fn diagnosis(&self) -> String {
        let mut statements = Vec::new();
        for task in self.all::<EtcdOpsTask>().await {
            let (name, status) = (task.name_any(), task.status.unwrap_or_default());
            if status.state != Some(TaskState::Succeeded) {
                let state = json!([
                    status.state,
                    status.progress,
                    status.steps.last(),
                    status.last_errors.last()
                ]);
                statements.push(format!("task {name}: {state}"));
            }
        }
        for etcd in self.all::<Etcd>().await {
            let (name, status) = (etcd.name_any(), etcd.status.unwrap_or_default());
            statements.push(format!(
                "Etcd {name}: {}",
                json!([status.last_operation, status.last_errors])
            ));
            statements.extend(unmet(&name, &status.conditions));
        }
        for member in self.all::<EtcdMember>().await {
            let (name, status) = (member.name_any(), member.status.unwrap_or_default());
            statements.push(format!(
                "{name}: {}",
                json!([status.state, status.role, status.cluster_id])
            ));
            statements.extend(unmet(&name, &status.conditions));
        }
        for pod in self.all::<Pod>().await {
            statements.extend(self.steward_log(&pod.name_any()).await);
        }
        let lines: Vec<_> = statements.iter().flat_map(|statement| wrap(statement)).collect();
        lines.join("\n")
    }

    /// Empty if they can't be listed: the scenario's own error matters more.
    async fn all<K>(&self) -> Vec<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + DeserializeOwned + Clone + Debug,
    {
        let listed = self.api::<K>().list(&ListParams::default()).await;
        listed.map_or_default(|listed| listed.items)
    }

    async fn steward_log(&self, pod: &str) -> Vec<String> {
        let params = LogParams {
            container: Some("etcd-steward".to_owned()),
            tail_lines: Some(LOG_LINES),
            ..LogParams::default()
        };
        let log = timeout(LOG_TIMEOUT, self.api::<Pod>().logs(pod, &params)).await;
        let log = log.ok().and_then(Result::ok).unwrap_or_default();
        log.lines().map(|line| format!("log of {pod}: {line}")).collect()
    }
}

fn unmet(name: &str, conditions: &[Condition]) -> impl Iterator<Item = String> {
    let unmet = conditions.iter().filter(|condition| !condition.is_true());
    unmet.map(move |it| {
        format!(
            "{name}: {} is {}, {}: {}",
            it.type_, it.status, it.reason, it.message
        )
    })
}

fn wrap(statement: &str) -> Vec<String> {
    let characters: Vec<_> = statement.chars().collect();
    let lines = characters.chunks(LINE_WIDTH).take(MAX_LINES);
    lines.map(String::from_iter).collect()
}
