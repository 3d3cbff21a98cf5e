//! Druid's CRDs keep every field that a client of etcd-druid's Go API can send. The API server would drop any other
//! without a word.

use std::process::Command;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use testkit::machine::tool;

/// The paths within `value` for which `schema` has no place, or one of another type.
fn dropped(path: &str, value: &Value, schema: &Value) -> Vec<String> {
    let takes_either = schema["x-kubernetes-int-or-string"] == true;
    match (value, schema["type"].as_str()) {
        (Value::Object(fields), Some("object")) => {
            let of = |name| {
                schema["properties"]
                    .get(name)
                    .unwrap_or_else(|| &schema["additionalProperties"])
            };
            let fields = fields.iter();
            fields
                .flat_map(|(name, value)| dropped(&format!("{path}.{name}"), value, of(name)))
                .collect()
        }
        (Value::Array(items), Some("array")) => items
            .iter()
            .flat_map(|item| dropped(path, item, &schema["items"]))
            .collect(),
        (Value::String(_) | Value::Number(_), _) if takes_either => Vec::new(),
        (Value::String(_), Some("string"))
        | (Value::Number(_), Some("integer" | "number"))
        | (Value::Bool(_), Some("boolean"))
        | (Value::Null, Some(_)) => Vec::new(),
        _ => vec![path.to_owned()],
    }
}

#[test]
#[ignore = "needs a program that imports etcd-druid's API"]
fn no_field_of_etcd_druid_is_dropped() -> anyhow::Result<()> {
    let output = Command::new(tool("etcd-druid-objects")?).output()?;
    ensure!(output.status.success(), "{output:?}");
    let objects: Vec<Value> = serde_json::from_slice(&output.stdout)?;
    ensure!(objects.len() >= 3, "kinds are missing: {objects:?}");
    let (crds, mut lost) = (api::crd::all(), Vec::new());
    for mut object in objects {
        let fields = object.as_object_mut().context("an object")?;
        let kind = fields.remove("kind").context("a kind")?;
        // The API server keeps these whatever the schema.
        fields.retain(|name, _| name != "apiVersion" && name != "metadata");
        let crd = crds.iter().find(|crd| kind == crd.spec.names.kind);
        let crd = crd.with_context(|| format!("Druid has no kind {kind}"))?;
        let schema = &json!(crd.spec.versions[0].schema)["openAPIV3Schema"];
        lost.extend(dropped(&crd.spec.names.kind, &object, schema));
    }
    ensure!(
        lost.is_empty(),
        "the CRDs lack these fields, or have other types: {lost:#?}"
    );
    Ok(())
}

#[test]
fn a_missing_field_and_another_type_are_found() {
    let item =
        json!({"type": "object", "properties": {"kept": {"type": "string"}, "other": {"type": "string"}}});
    let value = json!([{"kept": "a", "missing": "b", "other": 1}]);
    assert_eq!(
        dropped("", &value, &json!({"type": "array", "items": item})),
        [".missing", ".other"]
    );
}
