//! Switches all clusters of the installation to one operator, a few at a time. It only sets their labels: each takeover
//! or hand-back then runs as if a user had asked for it.

use std::time::Duration;

use api::{
    takeover::{OPERATOR_LABEL, Operator, TAKEN_OVER},
    v1alpha1::Etcd,
};
use kube::ResourceExt as _;
use operator::Context;
use process_basics::error_chain;
use reason_codes::Reason;
use serde_json::json;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::{
    model::operation::{is_observed, requested_operation},
    objects::{
        read::{caches::Caches, stateful_set::replicas},
        requests::patch,
    },
};

/// How often the caches are searched. That needs no request.
const INTERVAL: Duration = Duration::from_secs(2);

/// Labels the Etcds whose turn it is. Never returns.
pub(crate) async fn switch_all(context: Context, caches: Caches, to: Operator, limit: usize) {
    loop {
        sleep(INTERVAL).await;
        let own = caches.etcds.state_filter(|etcd| context.scope.contains(etcd));
        let etcds = own.iter().filter_map(|etcd| etcd.0.as_ref().ok());
        let has_pods = |etcd: &Etcd| caches.stateful_set(etcd).is_none_or(|set| replicas(&set) > 0);
        let due = next(etcds, has_pods, to, limit);
        for etcd in due {
            // The resource version is an optimistic lock, so a label that somebody has just set isn't overwritten.
            let metadata =
                json!({"resourceVersion": etcd.resource_version(), "labels": {OPERATOR_LABEL: to}});
            let (namespace, name) = (etcd.namespace(), etcd.name_any());
            match patch(
                &context.client,
                etcd,
                &json!({"metadata": metadata}),
                "label the Etcd",
            )
            .await
            {
                Ok(()) => info!(
                    namespace,
                    name,
                    ?to,
                    "labelled an Etcd to move it to the other operator"
                ),
                Err(error) => warn!(
                    namespace,
                    name,
                    error = error_chain(&error),
                    "failed to label an Etcd to move it to the other operator"
                ),
            }
        }
    }
}

/// Chooses the Etcds that get the label now. Pure.
///
/// At most `limit` clusters with pods switch at the same time. Each counts until its switch is complete, so if switches
/// fail, no further ones begin. Hibernated clusters don't count, and neither does the reversal of an unfinished
/// takeover.
fn next<'a>(
    etcds: impl Iterator<Item = &'a Etcd>,
    has_pods: impl Fn(&Etcd) -> bool,
    to: Operator,
    limit: usize,
) -> Vec<&'a Etcd> {
    let (mut now, mut waiting, mut free_slots) = (Vec::new(), Vec::new(), limit);
    for etcd in etcds.filter(|etcd| etcd.metadata.deletion_timestamp.is_none()) {
        let Some(state) = etcd.condition(TAKEN_OVER).map(|found| found.reason.as_str()) else {
            continue;
        };
        let is_switching = matches!(
            (Reason::parse(state), etcd.wanted_operator()),
            (
                Some(Reason::TakingOver | Reason::MembersStarting | Reason::HandingBack),
                _
            ) | (Some(Reason::TakeoverPossible), Some(Operator::Druid))
                | (Some(Reason::TakeoverComplete), Some(Operator::EtcdDruid))
        );
        if is_switching && has_pods(etcd) {
            free_slots = free_slots.saturating_sub(1);
        }
        let (is_due, begins) = match to {
            // A cluster that has or had the label is only taken over by an explicit label, so a hand-back isn't undone.
            Operator::Druid => (
                state == Reason::TakeoverPossible && etcd.retained_label(OPERATOR_LABEL).is_none(),
                true,
            ),
            Operator::EtcdDruid => (
                etcd.wanted_operator() != Some(to),
                state == Reason::TakeoverComplete,
            ),
        };
        match (is_due, begins && has_pods(etcd)) {
            (true, true) => waiting.push(etcd),
            (true, false) => now.push(etcd),
            (false, _) => {}
        }
    }
    // Clusters with a new spec or a request come first, because somebody waits for them. The order is total, so a stale
    // cache chooses the same clusters again, and the limit isn't exceeded.
    waiting.sort_by_cached_key(|etcd| {
        let is_idle = is_observed(etcd) && requested_operation(etcd).is_none();
        (is_idle, etcd.namespace(), etcd.name_any())
    });
    now.extend(waiting.into_iter().take(free_slots));
    now
}

#[cfg(test)]
mod tests {
    use api::labels::annotation::OPERATION_LEGACY;
    use serde_json::Value;

    use super::*;

    fn etcd(name: &str, state: Reason, metadata: Value) -> Etcd {
        let condition = json!({"type": TAKEN_OVER, "status": "False", "reason": state});
        let mut manifest = json!({
            "spec": {"replicas": 1}, "status": {"observedGeneration": 1, "conditions": [condition]},
        });
        manifest["metadata"] = metadata;
        manifest["metadata"]["name"] = json!(name);
        manifest["metadata"]["generation"] = json!(1);
        serde_json::from_value(manifest).unwrap()
    }

    fn labeled(operator: &str) -> Value {
        json!({"labels": {OPERATOR_LABEL: operator}})
    }

    fn chosen(etcds: &[Etcd], to: Operator, limit: usize) -> Vec<String> {
        let has_pods = |etcd: &Etcd| etcd.name_any() != "hibernated";
        let chosen = next(etcds.iter(), has_pods, to, limit);
        chosen.into_iter().map(Etcd::name_any).collect()
    }

    #[test]
    fn clusters_whose_spec_waits_get_the_free_places_first() {
        let mut reserved = etcd("reserved", Reason::TakeoverPossible, json!({}));
        reserved.status.as_mut().unwrap().retained =
            serde_json::from_value(json!({"labels": {OPERATOR_LABEL: ""}})).unwrap();
        let etcds = vec![
            etcd("idle", Reason::TakeoverPossible, json!({})),
            etcd(
                "waits",
                Reason::TakeoverPossible,
                json!({"annotations": {OPERATION_LEGACY: "reconcile"}}),
            ),
            etcd("hibernated", Reason::TakeoverPossible, json!({})),
            etcd("asked", Reason::TakeoverPossible, labeled("druid")),
            etcd("moving", Reason::TakingOver, json!({})),
            etcd("done", Reason::TakeoverComplete, labeled("druid")),
            etcd("blocked", Reason::TakeoverBlocked, json!({})),
            etcd("back", Reason::HandedBack, labeled("etcd-druid")),
            reserved,
        ];
        assert_eq!(chosen(&etcds, Operator::Druid, 2), ["hibernated"]);
        assert_eq!(chosen(&etcds, Operator::Druid, 3), ["hibernated", "waits"]);
        assert_eq!(
            chosen(&etcds, Operator::Druid, 9),
            ["hibernated", "waits", "idle"]
        );
    }

    #[test]
    fn a_hand_back_turns_takeovers_round_at_once() {
        let etcds = vec![
            etcd("a", Reason::TakeoverComplete, labeled("druid")),
            etcd("b", Reason::TakeoverComplete, labeled("druid")),
            etcd("moving", Reason::TakingOver, labeled("druid")),
            etcd("stays", Reason::HandBackBlocked, labeled("etcd-druid")),
        ];
        assert_eq!(chosen(&etcds, Operator::EtcdDruid, 2), ["moving", "a"]);
    }
}
