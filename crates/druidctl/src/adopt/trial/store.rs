//! Tries the Etcd's stores with the steward's program, in the trial's pod.

use api::{steward::flags::store_flags, v1alpha1::StoreSpec};
use plain_text::counted;
use serde::Deserialize;

use super::{Findings, account};
use crate::{
    adopt::{facts::Facts, obstacles::ObstacleKind},
    error::Result,
    exec::Program,
    progress::Progress,
    scope::Scope,
    toolbox::CONTAINER,
};

/// What `etcd-steward probe` prints.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Answer {
    store: String,
    snapshots: usize,
    #[serde(rename = "clusterID")]
    cluster_id: Option<String>,
    not_deleted: Option<String>,
    error: Option<Failure>,
}

#[derive(Debug, Deserialize)]
struct Failure {
    message: String,
}

pub(super) async fn check(scope: &Scope, pod: &str, facts: &Facts, findings: &mut Findings) -> Result<()> {
    let pending = account::pending_annotations(facts).join(", ");
    if !pending.is_empty() {
        let cause = format!(
            "ServiceAccount {} isn't annotated with {pending} until the move starts",
            facts.name()
        );
        findings.not_tried("The store", &cause);
        return Ok(());
    }
    let backup = &facts.etcd.spec.backup;
    let progress = Progress::start();
    progress.show_on_terminal("testing the store");
    if let Some(store) = &backup.store {
        let output = probe(scope, pod, store, None).await?;
        judge("spec.backup.store", &output, facts, findings);
    }
    if let Some(secondary) = &backup.secondary {
        let output = probe(scope, pod, &secondary.store, Some("--secondary")).await?;
        judge("spec.backup.secondary.store", &output, facts, findings);
    }
    Ok(())
}

async fn probe(scope: &Scope, pod: &str, store: &StoreSpec, role: Option<&str>) -> Result<Vec<u8>> {
    let mut command = ["/etcd-steward", "probe", "--output=json"]
        .map(str::to_owned)
        .to_vec();
    if matches!(store.provider(), Ok(Some(_))) {
        command.extend(store_flags(store));
    }
    command.extend(role.map(str::to_owned));
    let mut output = Vec::new();
    let mut collect = |line: &[u8]| {
        output.extend_from_slice(line);
        Ok(())
    };
    let program = Program {
        command,
        input: None,
        output: &mut collect,
    };
    program.run(scope, pod, CONTAINER).await?;
    Ok(output)
}

/// Adds what the steward's `output` says about the store in this field. Pure.
pub(in crate::adopt) fn judge(field: &str, output: &[u8], facts: &Facts, findings: &mut Findings) {
    let Ok(answer) = serde_json::from_slice::<Answer>(output) else {
        let cause = "the check in the test pod printed no result. Check yourself that the backup store is \
            accessible";
        return findings.not_tried(field, cause);
    };
    let mut block = |message: String, remedy: &str| {
        findings
            .obstacles
            .push(ObstacleKind::Store.because(message, remedy));
    };
    if let Some(error) = answer.error {
        return block(
            format!(
                "{field} can't be used from a test pod with the settings of the new members: {}",
                error.message
            ),
            "Correct the store in your Etcd manifest (-f), the store's Secret, or the permissions of its \
             credentials: see docs/usage/backups.md.",
        );
    }
    let (store, own) = (
        answer.store,
        facts.cluster.as_ref().ok().map(|cluster| cluster.id),
    );
    match answer.cluster_id {
        Some(id) if u64::from_str_radix(&id, 16).ok() != own => block(
            format!("{store} contains backups of another etcd cluster, {id}"),
            &format!("Choose another {field}.prefix: two clusters must not share one."),
        ),
        None if answer.snapshots > 0 => findings.warnings.push(format!(
            "{store} contains {} without a cluster ID. If another cluster has stored its backups there, \
             choose another prefix.",
            counted(answer.snapshots, "snapshot")
        )),
        _ => {}
    }
    if let Some(cause) = answer.not_deleted {
        findings.warnings.push(format!(
            "A small test object couldn't be deleted from {store}: {cause}. Unless an object lock is the \
             cause, Druid won't be able to delete old backups either."
        ));
    }
}
