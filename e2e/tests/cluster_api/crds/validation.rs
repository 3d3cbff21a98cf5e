//! Validates the cases of `validation.yaml` and the edits of `edits.yaml` with a real API server: which objects are
//! accepted, which are rejected, and with which messages.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
};

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::{
    api::core::v1::Namespace, apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition,
};
use kube::{
    Api, Client,
    api::{DeleteParams, DynamicObject, Patch, PatchParams},
};
use serde::Deserialize;
use serde_json::{Value, json};
use testkit::manifests::contains;

use super::support;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    base: BTreeMap<String, Value>,
    cases: Vec<Case>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Case {
    about: String,
    kind: String,
    /// Changes to the base manifest.
    #[serde(default)]
    with: Value,
    /// Status of the created object.
    status: Option<Value>,
    /// Edits the created object.
    then: Option<Value>,
    /// Part of the only error message.
    refused: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Edits {
    /// By kind.
    stored: BTreeMap<String, Value>,
    edits: Vec<DeniedEdit>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DeniedEdit {
    #[serde(default = "etcd")]
    kind: String,
    /// Changes to the stored object.
    #[serde(default)]
    with: Value,
    edit: Value,
    /// Where the only error is.
    field: String,
    /// Part of its message.
    advice: String,
    /// Edits that are accepted.
    #[serde(default)]
    instead: Vec<Value>,
}

fn etcd() -> String {
    "Etcd".to_owned()
}

fn edits() -> Result<Edits> {
    Ok(serde_saphyr::from_str(include_str!("edits.yaml"))?)
}

/// Every case is accepted or rejected as expected, and each rule of the CRDs rejects at least one case.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the API server of the dev cluster"]
async fn takes_and_refuses_as_the_table_says() -> Result<()> {
    let table: Table = serde_saphyr::from_str(include_str!("validation.yaml"))?;
    let client = support::client().await?;
    let namespace = support::create_namespace(&client).await?;

    let mut faults = String::new();
    for (number, case) in table.cases.iter().enumerate() {
        let base = table
            .base
            .get(&case.kind)
            .with_context(|| format!("no base for kind {}", case.kind))?;
        let manifest = manifest(number, case, base);
        if let Err(error) = run(&client, &namespace, case, manifest).await {
            let _ = writeln!(faults, "{} ({}): {error:#}", case.about, case.kind);
        }
    }
    Api::<Namespace>::all(client)
        .delete(&namespace, &DeleteParams::default())
        .await?;
    let refused = table.cases.iter();
    let refused = refused.filter_map(|case| Some((case.kind.as_str(), case.refused.as_deref()?)));
    let edits = edits()?.edits;
    let edits = edits
        .iter()
        .map(|edit| (edit.kind.as_str(), edit.advice.as_str()));
    for rule in unfired(&refused.chain(edits).collect::<Vec<_>>())? {
        let _ = writeln!(faults, "no case fires {rule}");
    }
    ensure!(faults.is_empty(), "{faults}");
    Ok(())
}

fn manifest(number: usize, case: &Case, base: &Value) -> Value {
    let mut manifest = json!({
        "apiVersion": "druid.gardener.cloud/v1alpha1",
        "kind": case.kind,
        "metadata": {"name": format!("case-{number}")},
    });
    support::merge(&mut manifest, base);
    support::merge(&mut manifest, &case.with);
    manifest
}

async fn run(client: &Client, namespace: &str, case: &Case, manifest: Value) -> Result<()> {
    let api = support::api_of(client, namespace, &manifest).await?;
    let name = manifest["metadata"]["name"].as_str().context("no name")?;
    let stored = case.then.is_some() || case.status.is_some();
    let created = api
        .patch(name, &support::apply(!stored), &Patch::Apply(&manifest))
        .await;
    if !stored {
        return compare(created, case.refused.as_deref());
    }
    created.context("the object before the edit is refused")?;
    let result = edit(&api, name, case).await;
    api.delete(name, &DeleteParams::default()).await?;
    result
}

async fn edit(api: &Api<DynamicObject>, name: &str, case: &Case) -> Result<()> {
    if let Some(status) = &case.status {
        let patch = Patch::Merge(json!({"status": status}));
        let written = api.patch_status(name, &PatchParams::default(), &patch).await?;
        ensure!(
            contains(&written.data["status"], status),
            "the status was cut: {}",
            written.data["status"]
        );
    }
    let params = PatchParams {
        dry_run: true,
        ..PatchParams::default()
    };
    match &case.then {
        Some(then) => compare(
            api.patch(name, &params, &Patch::Merge(then)).await,
            case.refused.as_deref(),
        ),
        None => Ok(()),
    }
}

/// Edits that can't work, or that would lose data, are refused with what to do instead. That is possible.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the API server of the dev cluster"]
async fn refuses_edits_with_advice() -> Result<()> {
    let Edits { stored, edits } = edits()?;
    ensure!(edits.len() >= 60, "only {} edits", edits.len());
    let client = support::client().await?;
    let namespace = support::create_namespace(&client).await?;
    let mut faults = String::new();
    for (number, edit) in edits.iter().enumerate() {
        let mut manifest = json!({"apiVersion": "druid.gardener.cloud/v1alpha1", "kind": edit.kind});
        support::merge(&mut manifest, stored.get(&edit.kind).context("no stored object")?);
        support::merge(&mut manifest, &edit.with);
        if let Err(error) = try_edits(&client, &namespace, &format!("e{number}"), &manifest, edit).await {
            let _ = writeln!(faults, "{}: {error:#}", edit.edit);
        }
    }
    Api::<Namespace>::all(client)
        .delete(&namespace, &DeleteParams::default())
        .await?;
    ensure!(faults.is_empty(), "{faults}");
    Ok(())
}

async fn try_edits(
    client: &Client,
    namespace: &str,
    name: &str,
    manifest: &Value,
    edit: &DeniedEdit,
) -> Result<()> {
    let mut manifest = support::renamed(manifest, name)?;
    manifest["metadata"]["name"] = json!(name);
    let status = manifest
        .as_object_mut()
        .and_then(|manifest| manifest.remove("status"));
    let api = support::api_of(client, namespace, &manifest).await?;
    let stored = api
        .patch(name, &support::apply(false), &Patch::Apply(&manifest))
        .await;
    stored.context("the stored object is refused")?;
    if let Some(status) = status {
        let patch = Patch::Merge(json!({"status": status}));
        api.patch_status(name, &PatchParams::default(), &patch).await?;
    }
    let params = PatchParams {
        dry_run: true,
        ..PatchParams::default()
    };
    let refused = api
        .patch(name, &params, &Patch::Merge(&support::renamed(&edit.edit, name)?))
        .await;
    let field = match &refused {
        Err(kube::Error::Api(status)) => status.details.iter().flat_map(|details| &details.causes).next(),
        _ => None,
    };
    let field = field.map(|cause| cause.field.clone());
    compare(refused, Some(&edit.advice))?;
    ensure!(field.as_ref() == Some(&edit.field), "refused at {field:?}");
    for instead in &edit.instead {
        let accepted = api
            .patch(name, &params, &Patch::Merge(&support::renamed(instead, name)?))
            .await;
        compare(accepted, None).with_context(|| format!("instead {instead}"))?;
    }
    api.delete(name, &DeleteParams::default()).await?;
    Ok(())
}

/// Checks that the response is as expected: accepted, or rejected for exactly one reason.
fn compare(answer: kube::Result<DynamicObject>, refused: Option<&str>) -> Result<()> {
    match (answer, refused) {
        (Ok(_), None) => Ok(()),
        (Ok(_), Some(expected)) => bail!("accepted, but must be refused with {expected:?}"),
        (Err(error), None) => Err(error).context("refused, but must be accepted"),
        (Err(kube::Error::Api(status)), Some(expected)) => {
            ensure!(
                status.message.contains(expected),
                "refused, but not with {expected:?}: {}",
                status.message
            );
            let causes = status.details.iter().flat_map(|details| &details.causes);
            // If the schema rejects an object, the server adds that it hasn't checked the rules.
            let causes =
                causes.filter(|cause| !cause.message.contains("some validation rules were not checked"));
            let reasons: BTreeSet<&str> = causes.map(|cause| cause.message.as_str()).collect();
            ensure!(reasons.len() <= 1, "refused for several reasons: {reasons:#?}");
            Ok(())
        }
        (Err(error), Some(_)) => Err(error).context("no answer"),
    }
}

/// The rules, by kind and message, that nothing of the kind was refused with.
fn unfired(refused: &[(&str, &str)]) -> Result<BTreeSet<String>> {
    let fired = |kind: &str, message: &str| {
        let mut refused = refused.iter();
        refused.any(|(of, part)| *of == kind && message.contains(part))
    };
    let mut unfired = BTreeSet::new();
    for crd in api::crd::all() {
        let kind = &crd.spec.names.kind;
        let silent = messages(&crd)?
            .into_iter()
            .filter(|message| !fired(kind, message));
        unfired.extend(silent.map(|message| format!("{kind}: {message}")));
    }
    Ok(unfired)
}

/// The messages of all rules in a CRD.
fn messages(crd: &CustomResourceDefinition) -> Result<BTreeSet<String>> {
    fn collect(value: &Value, into: &mut BTreeSet<String>) {
        match value {
            Value::Object(fields) => {
                let rules = fields
                    .get("x-kubernetes-validations")
                    .and_then(Value::as_array)
                    .into_iter()
                    .flatten();
                into.extend(rules.map(|rule| {
                    let text = rule["messageExpression"]
                        .as_str()
                        .or_else(|| rule["message"].as_str());
                    text.unwrap_or("a rule without a message").to_owned()
                }));
                fields.values().for_each(|field| collect(field, into));
            }
            Value::Array(items) => items.iter().for_each(|item| collect(item, into)),
            _ => {}
        }
    }
    let mut all = BTreeSet::new();
    collect(&serde_json::to_value(crd)?, &mut all);
    Ok(all)
}
