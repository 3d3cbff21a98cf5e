//! Druid's CRDs have the names of etcd-druid's, and a tool may put those back. The API server then prunes the fields that
//! only Druid knows: from each answer, and for good at the next write.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, JSON, JSONSchemaProps, JSONSchemaPropsOrArray,
};

use super::root;
use crate::labels;

/// The field that shows that nothing was pruned from an object. It has a default, so the schema that would prune the
/// others also decides on this one, and no reader or admission policy can be out of date.
pub const WITNESS: &str = "druidSchema";

/// The resources that etcd-druid has too. Their objects have the [`WITNESS`].
pub const SHARED_RESOURCES: [&str; 3] = ["etcds", "etcdopstasks", "etcdcopybackupstasks"];

pub(super) fn add_witness(root: &mut JSONSchemaProps) {
    let witness = JSONSchemaProps {
        description: Some(
            "Set by the API server. It is missing while a CRD is installed that lacks Druid's fields."
                .to_owned(),
        ),
        type_: Some("boolean".to_owned()),
        default: Some(JSON(true.into())),
        ..JSONSchemaProps::default()
    };
    root.properties
        .get_or_insert_default()
        .insert(WITNESS.to_owned(), witness);
}

/// The value of `status.scaleSelector`.
///
/// Admission sees only a Scale of a write to the subresource `scale`. So its selector is the witness there: it ends with a
/// term for a label that no pod has. etcd-druid's CRD takes the selector from `status.selector`, which lacks that term.
pub fn scale_selector(etcd: &str) -> String {
    format!("{},!{WITNESS}", labels::selector(&labels::of_member_pods(etcd)))
}

/// Gives `status.scaleSelector` a default, so that an Etcd can be scaled whichever operator or release has written its status.
/// A default can't name the Etcd, so it selects no pod.
pub(super) fn add_scale_witness(status: &mut JSONSchemaProps) {
    let fields = status.properties.as_mut();
    if let Some(selector) = fields.and_then(|fields| fields.get_mut("scaleSelector")) {
        selector.default = Some(JSON(format!("{WITNESS},!{WITNESS}").into()));
    }
}

/// Whether the objects of a CRD have the [`WITNESS`].
pub fn is_complete(crd: &CustomResourceDefinition) -> bool {
    let mut roots = crd
        .spec
        .versions
        .iter()
        .filter_map(|version| version.schema.as_ref());
    roots.any(|root| {
        let fields = root
            .open_api_v3_schema
            .as_ref()
            .and_then(|root| root.properties.as_ref());
        fields.is_some_and(|fields| fields.contains_key(WITNESS))
    })
}

/// Adds the versions and fields that only the installed CRD has, so that a later etcd-druid finds their values after a
/// hand-back. Returns the paths of those fields.
pub fn keep_foreign(own: &mut CustomResourceDefinition, installed: CustomResourceDefinition) -> Vec<String> {
    let mut kept = Vec::new();
    for mut theirs in installed.spec.versions {
        let Some(ours) = own.spec.versions.iter_mut().find(|ours| ours.name == theirs.name) else {
            own.spec.versions.push(theirs);
            continue;
        };
        ours.storage = theirs.storage;
        if let Some((ours, theirs)) = root(ours).zip(root(&mut theirs)) {
            for part in ["spec", "status"] {
                let ours = ours.properties.as_mut().and_then(|fields| fields.get_mut(part));
                let theirs = theirs.properties.as_ref().and_then(|fields| fields.get(part));
                if let Some((ours, theirs)) = ours.zip(theirs) {
                    keep_fields(ours, theirs, part, &mut kept);
                }
            }
        }
    }
    kept
}

fn keep_fields(ours: &mut JSONSchemaProps, theirs: &JSONSchemaProps, path: &str, kept: &mut Vec<String>) {
    if let (Some(JSONSchemaPropsOrArray::Schema(ours)), Some(JSONSchemaPropsOrArray::Schema(theirs))) =
        (&mut ours.items, &theirs.items)
    {
        keep_fields(ours, theirs, path, kept);
    }
    let Some(fields) = &mut ours.properties else {
        return;
    };
    for (name, theirs) in theirs.properties.iter().flatten() {
        let path = format!("{path}.{name}");
        if let Some(ours) = fields.get_mut(name) {
            keep_fields(ours, theirs, &path, kept);
            continue;
        }
        if is_withdrawn(&path) {
            continue;
        }
        // Without a type, the field adds nothing to the estimated cost of the rules above it.
        let ignored = JSONSchemaProps {
            description: Some("A field of etcd-druid that Druid keeps, and ignores.".to_owned()),
            x_kubernetes_preserve_unknown_fields: Some(true),
            ..JSONSchemaProps::default()
        };
        fields.insert(name.clone(), ignored);
        kept.push(path);
    }
}

/// Whether an earlier release of Druid declared the field, and its values must no longer be served. The names of restored
/// keys can be tokens, and anybody with the role `view` can read tasks.
fn is_withdrawn(path: &str) -> bool {
    path.starts_with("status.result.restoreKeys.") && path.rsplit('.').next() == Some("names")
}

#[cfg(test)]
mod tests {
    use kube::CustomResourceExt as _;
    use serde_json::json;

    use super::*;
    use crate::v1alpha1::EtcdOpsTask;

    #[test]
    fn unknown_fields_are_kept_except_the_names_of_restored_keys() {
        let mut installed = serde_json::to_value(EtcdOpsTask::crd()).unwrap();
        let root = &mut installed["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        let status = &mut root["properties"]["status"]["properties"];
        let names = json!({"type": "array", "items": {"type": "string"}});
        status["names"] = names.clone();
        status["result"]["properties"]["restoreKeys"]["properties"]["created"]["properties"]["names"] = names;

        let mut own = EtcdOpsTask::crd();
        let kept = keep_foreign(&mut own, serde_json::from_value(installed).unwrap());
        assert_eq!(kept, ["status.names"]);
    }
}
