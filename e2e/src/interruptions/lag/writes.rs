//! The writes with which a controller can destroy something.

use std::{collections::BTreeSet, mem};

use axum::http::Method;
use serde_json::Value;

/// What the API server has carried out, in that order.
#[derive(Debug, Default)]
pub struct Writes {
    /// Such as `pods/t1-0`, or `etcdmembers` for a collection.
    pub deleted: Vec<String>,
    /// Each change of the StatefulSet's replicas, for which Kubernetes creates and deletes pods.
    pub replicas: Vec<u64>,
}

/// Leaves out the writes that only repeat an earlier one.
#[derive(Default)]
pub(super) struct WriteLog {
    recent: Writes,
    deleted_uids: BTreeSet<String>,
    replicas: Option<u64>,
}

impl WriteLog {
    pub(super) fn record(&mut self, method: &Method, object: &str, answer: &Value) {
        if method == Method::DELETE {
            let known = self.deleted_uids.len();
            self.deleted_uids.extend(deleted_uids(answer));
            if self.deleted_uids.len() > known {
                self.recent.deleted.push(object.to_owned());
            }
        } else if answer["kind"] == "StatefulSet"
            && let Some(replicas) = answer["spec"]["replicas"].as_u64()
            && self.replicas.replace(replicas) != Some(replicas)
        {
            self.recent.replicas.push(replicas);
        }
    }

    pub(super) fn take(&mut self) -> Writes {
        mem::take(&mut self.recent)
    }
}

/// The answer to a deletion is a list, the object, or a Status.
fn deleted_uids(answer: &Value) -> impl Iterator<Item = String> {
    let items = answer["items"].as_array().into_iter().flatten();
    items
        .map(|item| &item["metadata"])
        .chain([&answer["metadata"], &answer["details"]])
        .filter_map(|identity| identity["uid"].as_str().map(str::to_owned))
}
