//! `druidctl list-resources`: the objects that belong to Etcds, with the JSON of etcd-druid's command.

use api::labels;
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1 as apps, batch::v1 as batch, coordination::v1 as coordination, core::v1 as core,
    networking::v1 as networking, policy::v1 as policy, rbac::v1 as rbac,
};
use kube::{
    ResourceExt as _,
    api::{ApiResource, ListParams},
};
use serde_json::json;

use crate::{
    cluster::{Connection, Selection},
    error::{Outcome, Result, refuse, request_error},
    output::{
        self, Format, age,
        page::{Page, Tone},
    },
    target::Target,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selection: Selection,
    /// Only these kinds, like pods,svc.
    #[arg(short, long, value_name = "KINDS", value_delimiter = ',', default_value = "all")]
    filter: Vec<String>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// The kinds of Kubernetes that Druid creates for an Etcd, with their short names.
pub(crate) fn kinds() -> Vec<(ApiResource, &'static str)> {
    vec![
        (ApiResource::erase::<core::Pod>(&()), "po"),
        (ApiResource::erase::<apps::StatefulSet>(&()), "sts"),
        (ApiResource::erase::<core::Service>(&()), "svc"),
        (ApiResource::erase::<core::ConfigMap>(&()), "cm"),
        (ApiResource::erase::<core::Secret>(&()), "secret"),
        (ApiResource::erase::<core::PersistentVolumeClaim>(&()), "pvc"),
        (ApiResource::erase::<coordination::Lease>(&()), "lease"),
        (ApiResource::erase::<policy::PodDisruptionBudget>(&()), "pdb"),
        (ApiResource::erase::<rbac::Role>(&()), "role"),
        (ApiResource::erase::<rbac::RoleBinding>(&()), "rolebinding"),
        (ApiResource::erase::<core::ServiceAccount>(&()), "sa"),
        (ApiResource::erase::<batch::Job>(&()), "job"),
        (ApiResource::erase::<networking::NetworkPolicy>(&()), "netpol"),
    ]
}

pub(crate) fn children_of(target: &Target) -> ListParams {
    ListParams::default().labels(&labels::selector(&labels::of_etcd(&target.name)))
}

fn filtered(filter: &[String]) -> Result<Vec<ApiResource>> {
    let is_named = |(kind, short): &(ApiResource, &str), word: &String| {
        ["all", short, &kind.plural, &kind.kind]
            .iter()
            .any(|name| name.eq_ignore_ascii_case(word.trim()))
    };
    let kinds = kinds();
    if let Some(unknown) = filter
        .iter()
        .find(|word| !kinds.iter().any(|kind| is_named(kind, word)))
    {
        let known: Vec<_> = kinds.iter().map(|(_, short)| *short).collect();
        return refuse(format!("unknown kind {unknown}: use {}", known.join(", ")));
    }
    Ok(kinds
        .into_iter()
        .filter(|kind| filter.iter().any(|word| is_named(kind, word)))
        .map(|(kind, _)| kind)
        .collect())
}

pub(crate) async fn run(connection: &Connection, args: &Args) -> Result<Outcome> {
    let (kinds, now) = (filtered(&args.filter)?, Timestamp::now());
    let (mut rows, mut etcds) = (Vec::new(), Vec::new());
    for target in connection.select(&connection.open()?, &args.selection).await? {
        let (namespace, mut items) = (&target.scope.namespace, Vec::new());
        for kind in &kinds {
            let listed = target
                .scope
                .dynamic_api(kind)
                .list_metadata(&children_of(&target))
                .await;
            let objects = match listed.map_err(request_error(format!("list {}", kind.plural))) {
                Err(error) if error.is_denial() && args.filter == ["all"] => {
                    output::note(&format!(
                        "skipped {}: you lack the permission to list them in namespace {namespace}",
                        kind.plural
                    ));
                    continue;
                }
                listed => listed?,
            };
            let mut resources = Vec::new();
            for object in objects {
                let (name, created) = (
                    object.name_any(),
                    object.creation_timestamp().map_or(now, |time| time.0),
                );
                let nanoseconds = now
                    .duration_since(created)
                    .as_secs()
                    .saturating_mul(1_000_000_000);
                resources.push(json!({"namespace": namespace, "name": name, "age": nanoseconds}));
                rows.push(
                    [target.path(), kind.kind.clone(), name, age(created, now)]
                        .map(|cell| Tone::Plain.of(cell))
                        .to_vec(),
                );
            }
            let key = json!({"group": kind.group, "version": kind.version, "resource": kind.plural, "kind": kind.kind});
            items.extend((!resources.is_empty()).then(|| json!({"key": key, "resources": resources})));
        }
        etcds.push(json!({"etcd": {"name": target.name, "namespace": namespace}, "items": items}));
    }
    if args.output.is_for_people() {
        Page::for_stdout()
            .table(&["ETCD", "KIND", "NAME", "AGE"], rows)
            .print()?;
    } else {
        output::print(
            &args
                .output
                .encode(&json!({"kind": "EtcdResourceList", "etcds": etcds}))?,
        )?;
    }
    Ok(Outcome::Success)
}
