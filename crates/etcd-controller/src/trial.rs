//! The Etcd without members that `druidctl adopt` creates and deletes before a move. See docs/design/0053-adoption.md.

use api::{labels::annotation::TRIAL_FOR, v1alpha1::Etcd};
use kube::ResourceExt as _;

/// Such an Etcd must not change a prepared ServiceAccount, which outlasts it.
pub(crate) fn is_on_trial(etcd: &Etcd) -> bool {
    etcd.spec.replicas == 0 && etcd.annotations().contains_key(TRIAL_FOR)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_trial_has_the_annotation_and_no_members() {
        let marked = json!({TRIAL_FOR: "old"});
        for (annotations, replicas, expected) in
            [(&marked, 0, true), (&marked, 3, false), (&json!({}), 0, false)]
        {
            let etcd = json!({"metadata": {"annotations": annotations}, "spec": {"replicas": replicas}});
            assert_eq!(is_on_trial(&from_value(etcd).unwrap()), expected);
        }
    }
}
