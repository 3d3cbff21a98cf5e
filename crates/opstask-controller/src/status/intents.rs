//! Decides whether a task with `spec.intentGeneration` may run, or has run before. Tasks that discard data have an
//! intent generation by default.
//!
//! Of the tasks with one name and one Etcd, only the first with each new highest generation gets a turn. So a GitOps
//! tool can create a task again without running it again.
//!
//! The turns are recorded in a ConfigMap of the namespace, because the Etcd may not exist yet, or be created again.
//! That list is limited, so each Etcd also records its own tasks in its status, where those of other Etcds can't push
//! them out. Either record denies a second turn.

use api::{
    Namespaced,
    conditions::task as condition,
    v1alpha1::{EtcdOpsTask, TaskIntent},
};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{
    Api, Client, ResourceExt as _,
    api::{Patch, PatchParams},
};
use operator::{RequestError, apply::VERSION_OF_NONE, request_error};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::etcd::{record_intent, recorded_intents};
use crate::task::{TaskContext, TaskError};

/// The chart grants access to the ConfigMaps of this name only.
const CONFIG_MAP: &str = "druid-task-intents";
const KEY: &str = "intents.json";
/// This many entries fit into a ConfigMap, even with the longest names.
const MAX_ENTRIES: usize = 1500;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    /// `spec.etcdName`. Empty for a copy without one.
    etcd: String,
    #[serde(flatten)]
    intent: TaskIntent,
}

/// Records that the task has its turn, or returns why it gets none. Call it for one task of a namespace at a time.
pub(crate) async fn take_turn(
    client: &Client,
    context: &TaskContext,
) -> Result<Option<TaskError>, RequestError> {
    let Some(own) = entry_of(&context.task) else {
        return Ok(None);
    };
    let api = Api::<ConfigMap>::namespaced(client.clone(), &context.task.namespace_any());
    let stored = api
        .get_opt(CONFIG_MAP)
        .await
        .map_err(request_error(format!("read ConfigMap {CONFIG_MAP}")))?;
    let version = stored
        .as_ref()
        .and_then(|stored| stored.metadata.resource_version.clone());
    let text = stored.and_then(|stored| stored.data?.remove(KEY));
    let entries: Vec<Entry> = match serde_json::from_str(text.as_deref().unwrap_or("[]")) {
        Ok(entries) => entries,
        Err(error) => {
            let message = format!(
                "it is unknown whether this task has already run, because the record of earlier tasks is \
                 invalid: correct or delete ConfigMap {CONFIG_MAP}: {error}"
            );
            return Ok(Some(already_run(message)));
        }
    };
    let in_etcd = context.etcd.as_deref().map_or_default(recorded_intents);
    let holder = holder(&own, &entries, in_etcd);
    if !entries.contains(&holder) {
        store(&api, version.as_deref(), entries, holder.clone()).await?;
    }
    if let Some(etcd) = &context.etcd {
        record_intent(client, etcd, holder.intent.clone()).await?;
    }
    Ok((holder != own).then(|| {
        already_run(format!(
            "a task with this name was already run or rejected (spec.intentGeneration {}), and isn't repeated \
             automatically: to run the task again, give it another name or a higher spec.intentGeneration",
            holder.intent.generation
        ))
    }))
}

fn entry_of(task: &EtcdOpsTask) -> Option<Entry> {
    Some(Entry {
        etcd: task.spec.etcd_name.clone().unwrap_or_default(),
        intent: TaskIntent {
            name: task.name_any(),
            uid: task.uid()?,
            generation: task.spec.intent_generation()?,
        },
    })
}

/// The task to which the turn belongs: a recorded task with the same name and Etcd and at least the same generation, or
/// else `own`.
fn holder(own: &Entry, entries: &[Entry], in_etcd: &[TaskIntent]) -> Entry {
    let in_namespace = entries
        .iter()
        .filter(|entry| entry.etcd == own.etcd)
        .map(|entry| &entry.intent);
    let earlier = in_namespace
        .chain(in_etcd)
        .filter(|other| other.name == own.intent.name && other.generation >= own.intent.generation)
        .max_by_key(|other| other.generation);
    Entry {
        etcd: own.etcd.clone(),
        intent: earlier.unwrap_or(&own.intent).clone(),
    }
}

/// Writes the entries under an optimistic lock on `version`, because an installation of another class writes the same
/// ConfigMap.
async fn store(
    api: &Api<ConfigMap>,
    version: Option<&str>,
    mut entries: Vec<Entry>,
    new: Entry,
) -> Result<(), RequestError> {
    entries.retain(|old| old.etcd != new.etcd || old.intent.name != new.intent.name);
    entries.push(new);
    let newest = json!(entries[entries.len().saturating_sub(MAX_ENTRIES)..]).to_string();
    let metadata = json!({"name": CONFIG_MAP, "resourceVersion": version.unwrap_or(VERSION_OF_NONE)});
    let patch = Patch::Apply(
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {KEY: newest}}),
    );
    let params = PatchParams::apply("opstask-controller").force();
    let stored = api.patch(CONFIG_MAP, &params, &patch).await;
    stored
        .map(drop)
        .map_err(request_error(format!("write ConfigMap {CONFIG_MAP}")))
}

fn already_run(message: String) -> TaskError {
    TaskError::permanent("ERR_DUPLICATE_TASK", condition::ALREADY_RUN, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_that_gives_up_data_has_one_turn_by_default() {
        let at = json!({"revision": 1});
        let loss = json!({"etcdUID": "e", "clusterID": "c", "afterRevision": 1, "lastRevision": 2, "authRevision": 1});
        let preview = json!({"clusterID": "c", "revision": 2, "sourceRevision": 1, "digest": "d"});
        for (config, expected) in [
            (json!({"quorumLossRecovery": {"source": "Backup"}}), Some(1)),
            (json!({"quorumLossRecovery": {}}), None),
            (json!({"rewind": {"to": at, "consent": loss}}), Some(1)),
            (json!({"rewind": {"to": at}}), None),
            (
                json!({"restoreKeys": {"prefix": "/", "at": at, "consent": preview}}),
                Some(1),
            ),
            (
                json!({"onDemandSnapshot": {"type": "full", "acceptFewerKeys": true}}),
                Some(1),
            ),
            (json!({"onDemandSnapshot": {"type": "full"}}), None),
        ] {
            let task = json!({"metadata": {"name": "t", "uid": "u"}, "spec": {"config": config}});
            let entry = entry_of(&serde_json::from_value(task).unwrap());
            assert_eq!(entry.map(|entry| entry.intent.generation), expected, "{config}");
        }
    }

    #[test]
    fn either_record_denies_a_second_turn() {
        let entry = |etcd: &str, name: &str, uid: &str, generation| Entry {
            etcd: etcd.to_owned(),
            intent: TaskIntent {
                name: name.to_owned(),
                uid: uid.to_owned(),
                generation,
            },
        };
        let own = entry("main", "t", "own", 2);
        for (recorded, expected) in [
            (own.clone(), "own"),
            (entry("main", "t", "earlier", 1), "own"),
            (entry("main", "t", "earlier", 2), "earlier"),
            (entry("main", "t", "earlier", 3), "earlier"),
            (entry("main", "other", "earlier", 3), "own"),
        ] {
            assert_eq!(
                holder(&own, std::slice::from_ref(&recorded), &[]).intent.uid,
                expected
            );
            assert_eq!(holder(&own, &[], &[recorded.intent]).intent.uid, expected);
        }
        assert_eq!(holder(&own, &[entry("events", "t", "earlier", 2)], &[]), own);
    }
}
