//! Requests to replace CAs. One that somebody has annotated is removed when it is carried out. One that is part of a
//! manifest would come back with each sync, so it stays, and the Secret of the CAs records that it is fulfilled. Pure.

use api::labels::annotation::{
    OPERATION, OPERATION_DROP_OLD_CA, OPERATION_LEGACY, OPERATION_ROTATE_CA, ROTATED_FOR_MANIFEST,
};
use k8s_openapi::api::core::v1::Secret;
use kube::{ResourceExt as _, api::ObjectMeta};
use serde_json::Value;

use crate::pki::ca_set::CaRequest;

/// The manifest of the last client-side apply, of kubectl or Argo CD.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// What to do about the annotations of an object.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Handling {
    /// The request to carry out now.
    pub(super) request: Option<CaRequest>,
    /// The value of the annotation to remove afterwards.
    pub(super) clears: Option<&'static str>,
    /// Whether the Secret is to have [`ROTATED_FOR_MANIFEST`] afterwards.
    pub(super) records_rotation: bool,
}

impl Handling {
    /// `object` must have its managed fields. `secret` has the CAs.
    pub(super) fn of(object: &ObjectMeta, secret: Option<&Secret>) -> Self {
        let annotated = [
            (CaRequest::Rotate, OPERATION_ROTATE_CA),
            (CaRequest::DropOld, OPERATION_DROP_OLD_CA),
        ]
        .into_iter()
        .find(|(_, value)| {
            [OPERATION, OPERATION_LEGACY]
                .iter()
                .any(|key| annotation(object, key) == Some(*value))
        });
        let (request, value) = annotated.unzip();
        let is_declared = is_in_manifest(object, OPERATION_ROTATE_CA);
        let is_fulfilled = is_declared && secret.is_some_and(has_record);
        Self {
            request: request.filter(|request| !(is_fulfilled && *request == CaRequest::Rotate)),
            clears: value.filter(|value| !is_in_manifest(object, value)),
            records_rotation: is_fulfilled || (is_declared && request == Some(CaRequest::Rotate)),
        }
    }
}

pub(super) fn has_record(secret: &Secret) -> bool {
    secret.annotations().contains_key(ROTATED_FOR_MANIFEST)
}

fn annotation<'a>(object: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    object.annotations.as_ref()?.get(key).map(String::as_str)
}

/// Whether the operation comes from a client-side apply, a server-side apply, or a release of helm.
fn is_in_manifest(object: &ObjectMeta, operation: &str) -> bool {
    let last_applied = annotation(object, LAST_APPLIED).unwrap_or_default();
    let last_applied: Value = serde_json::from_str(last_applied).unwrap_or_default();
    let is_applied = |key: &str| {
        let appliers = object.managed_fields.iter().flatten().filter(|entry| {
            entry.operation.as_deref() == Some("Apply")
                || entry.manager.as_ref().is_some_and(|name| name.contains("helm"))
        });
        let mut fields = appliers.filter_map(|entry| entry.fields_v1.as_ref());
        fields.any(|fields| fields.0["f:metadata"]["f:annotations"][format!("f:{key}")].is_object())
    };
    [OPERATION, OPERATION_LEGACY].into_iter().any(|key| {
        last_applied["metadata"]["annotations"][key] == operation
            || (annotation(object, key) == Some(operation) && is_applied(key))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_a_request_in_a_manifest_counts_as_fulfilled() {
        let rotated: Secret =
            from_value(json!({"metadata": {"annotations": {ROTATED_FOR_MANIFEST: ""}}})).unwrap();
        let fields = json!({"f:metadata": {"f:annotations": {format!("f:{OPERATION}"): {}}}});
        for (manager, operation, is_manifest) in [
            ("kubectl-annotate", "Update", false),
            ("kustomize-controller", "Apply", true),
            ("helm", "Update", true),
        ] {
            let object: ObjectMeta = from_value(json!({
                "annotations": {OPERATION: OPERATION_ROTATE_CA},
                "managedFields": [{"manager": manager, "operation": operation, "fieldsV1": fields}],
            }))
            .unwrap();
            let first = Handling::of(&object, None);
            assert_eq!(first.request, Some(CaRequest::Rotate), "{manager}");
            let again = Handling::of(&object, Some(&rotated));
            let found = [
                first.clears.is_none(),
                first.records_rotation,
                again.request.is_none(),
            ];
            assert_eq!(found, [is_manifest; 3], "{manager}");
        }
        assert_eq!(
            Handling::of(&ObjectMeta::default(), Some(&rotated)),
            Handling::default()
        );
    }
}
