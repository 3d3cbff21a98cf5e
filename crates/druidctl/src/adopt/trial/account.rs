//! Keeps the trial from changing a ServiceAccount that was prepared for the Etcd, and so outlasts it. Pure.

use k8s_openapi::api::core::v1::{PodSpec, ServiceAccount};
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::adopt::{facts::Facts, obstacles::leftovers::is_of_trial};

fn prepared(facts: &Facts) -> Option<&ServiceAccount> {
    let account = facts.objects.namesake_account.as_ref();
    account.filter(|account| !is_of_trial(*account, &facts.name()))
}

/// The annotations that the real Etcd will add to the account, or change there.
pub(in crate::adopt) fn pending_annotations(facts: &Facts) -> Vec<&str> {
    let Some(account) = prepared(facts) else {
        return Vec::new();
    };
    let wanted = facts.manifest["spec"]["serviceAccount"]["annotations"].as_object();
    let all = wanted.into_iter().flatten();
    all.filter(|(key, value)| account.annotations().get(*key).map(String::as_str) != value.as_str())
        .map(|(key, _)| key.as_str())
        .collect()
}

/// Takes out of the trial's `spec` what an etcd-controller would write to the account.
pub(super) fn spare(facts: &Facts, spec: &mut Value) {
    if prepared(facts).is_some() {
        json_patch::merge(spec, &json!({"imagePullSecrets": null}));
    }
    for key in pending_annotations(facts) {
        json_patch::merge(spec, &json!({"serviceAccount": {"annotations": {key: null}}}));
    }
}

/// Gives the pod the pull secrets that the members will get from the account. A pod that names any gets none from there.
pub(in crate::adopt) fn name_pull_secrets(facts: &Facts, pod: &mut PodSpec) {
    let Some(account) = prepared(facts) else {
        // The trial's own account has all that the template names.
        pod.image_pull_secrets = None;
        return;
    };
    let (all, present) = (
        pod.image_pull_secrets.get_or_insert_default(),
        account.image_pull_secrets.iter().flatten(),
    );
    for secret in present.chain(&facts.etcd.spec.image_pull_secrets) {
        if !all.contains(secret) {
            all.push(secret.clone());
        }
    }
}
