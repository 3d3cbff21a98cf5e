//! `druidctl backups`: the steward's commands for backups, run where the credentials and keys are.

use api::{
    retention::Retention,
    steward::{
        STORE_SECRET_ENV,
        flags::{own_backups_flag, store_flags},
    },
    v1alpha1::{StoreProvider, StoreSpec},
};
use k8s_openapi::api::core::v1::{Container, Pod};
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::{
    cluster::Connection,
    error::{Outcome, Result, io_error, refuse},
    exec::Program,
    output::{self, Format},
    target::{STEWARD, Target, is_ready},
    tasks::TaskArgs,
    toolbox::Toolbox,
};

/// The steward's exit code for damaged backups.
const DAMAGED: u8 = 3;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the snapshots in the store.
    #[command(alias = "ls")]
    List(Args),
    /// Download the newest snapshots, and check that they are intact.
    Verify {
        #[command(flatten)]
        args: Args,
        /// Check all snapshots, not only the newest ones.
        #[arg(long)]
        all: bool,
    },
    /// Show which snapshots the retention policy keeps, why, and until when.
    Explain(Args),
    /// Test a restore: restore the backups in a Job, start etcd there, and compare its data with the cluster's.
    Prove(TaskArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The Etcd, as NAME or NAMESPACE/NAME.
    name: String,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

pub(crate) async fn run(connection: &Connection, command: &Command) -> Result<Outcome> {
    match command {
        Command::List(args) => {
            call(
                &connection.etcd(&args.name).await?,
                "list",
                Vec::new(),
                args.output,
            )
            .await
        }
        Command::Verify { args, all } => {
            let target = connection.etcd(&args.name).await?;
            let own = own_backups_flag(&target.etcd);
            let flags = own.into_iter().chain(all.then(|| "--all".to_owned()));
            call(&target, "verify", flags.collect(), args.output).await
        }
        Command::Explain(args) => {
            let target = connection.etcd(&args.name).await?;
            call(&target, "explain", retention_flags(&target)?, args.output).await
        }
        Command::Prove(task) => {
            task.run(
                &connection.etcd(&task.name).await?,
                "proof",
                &json!({"verifyBackups": {}}),
            )
            .await
        }
    }
}

async fn call(target: &Target, verb: &str, flags: Vec<String>, format: Format) -> Result<Outcome> {
    let (_, store) = target.store()?;
    let mut command = [
        vec!["/etcd-steward".to_owned(), verb.to_owned()],
        store_flags(store),
        flags,
    ]
    .concat();
    command.extend((!format.is_for_people()).then(|| "--output=json".to_owned()));
    let mut text = String::new();
    let mut collect = |line: &[u8]| {
        text.push_str(&String::from_utf8_lossy(line));
        Ok(())
    };
    let program = Program {
        command,
        input: None,
        output: &mut collect,
    };
    let pods = target.pods().await?;
    let code = match ready_pod(target, &pods) {
        // In a member's pod, a verification would use up the memory and scratch space of its steward.
        Some(pod) if verb != "verify" && steward(pod).is_some_and(|steward| has_store(steward, store)) => {
            program.run(&target.scope, &pod.name_any(), STEWARD).await?
        }
        _ => toolbox(target, &pods).await?.run(&target.scope, program).await?,
    };
    if format == Format::Yaml && !text.is_empty() {
        text = format.encode(
            &serde_json::from_str::<Value>(&text).map_err(io_error("parse the output of etcd-steward"))?,
        )?;
    }
    output::print(&text)?;
    match code {
        0 => Ok(Outcome::Success),
        DAMAGED => Ok(Outcome::Failure),
        _ => refuse(format!("`etcd-steward {verb}` exited with code {code}")),
    }
}

fn ready_pod<'a>(target: &Target, pods: &'a [Pod]) -> Option<&'a Pod> {
    pods.first()
        .filter(|pod| is_ready(pod) && !target.etcd.is_of_etcd_druid())
}

/// A toolbox that reaches the store. `pods` are those of the members.
pub(crate) async fn toolbox(target: &Target, pods: &[Pod]) -> Result<Box<Toolbox>> {
    let ((provider, store), ready) = (target.store()?, ready_pod(target, pods));
    let mut toolbox = Toolbox::of(target).await?;
    if !has_store(&toolbox.container, store) {
        return refuse(format!(
            "the pods of Etcd {0} don't use the current spec.backup.store yet: see `druidctl status {0}`",
            target.path()
        ));
    }
    toolbox.place_beside(ready);
    if provider == StoreProvider::Local && ready.is_none() {
        let status = target.etcd.status.as_ref();
        toolbox.spec.node_name = status.and_then(|status| status.local_store_node.clone());
    }
    Ok(toolbox)
}

fn steward(pod: &Pod) -> Option<&Container> {
    let mut containers = pod.spec.as_ref()?.init_containers.iter().flatten();
    containers.find(|container| container.name == STEWARD)
}

/// Whether a container was made for this store. An older one lacks its Secret, and would sign in with another identity.
fn has_store(container: &Container, store: &StoreSpec) -> bool {
    let value = |name: &str| {
        container
            .env
            .iter()
            .flatten()
            .find(|variable| variable.name == name)?
            .value
            .as_deref()
    };
    value(STORE_SECRET_ENV) == store.secret_name() && value("STORAGE_CONTAINER") == store.container()
}

/// The inputs of the Etcd's retention. The rules themselves are the steward's.
fn retention_flags(target: &Target) -> Result<Vec<String>> {
    let retention = Retention::of(&target.etcd.spec.backup)
        .map_err(io_error("read the retention policy in spec.backup"))?;
    let mut flags = retention.flags();
    flags.extend(own_backups_flag(&target.etcd));
    flags.extend(retention.period.is_none().then(|| "--keep-all".to_owned()));
    Ok(flags)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_command_runs_in_a_container_without_the_secret_of_the_store() {
        let store = json!({"provider": "S3", "container": "bkp", "secretRef": {"name": "new"}});
        let store = serde_json::from_value(store).unwrap();
        for (secret, expected) in [(None, false), (Some("old"), false), (Some("new"), true)] {
            let env = json!([{"name": "STORAGE_CONTAINER", "value": "bkp"}, {"name": STORE_SECRET_ENV, "value": secret}]);
            let container = serde_json::from_value(json!({"name": STEWARD, "env": env})).unwrap();
            assert_eq!(has_store(&container, &store), expected, "{secret:?}");
        }
    }
}
