//! Copies of backups.

use std::{collections::BTreeMap, ffi::OsString, fs, time::SystemTime};

use anyhow::{Context as _, ensure};
use api::v1alpha1::{
    CopyBackupsResult, EtcdCopyBackupsTask,
    TaskState::{self, Failed, InProgress, Pending, Succeeded},
};
use e2e::{
    TestNamespace,
    machine::execute,
    namespace::{example, run},
    store::Store,
    tasks::snapshot,
};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use crate::{
    gate::{Gate, State},
    lifecycle::config_of,
    store_faults::running_pod,
};

fn copy(source: &Value, target: &Value) -> anyhow::Result<Value> {
    let mut config = config_of("task-copy-backups.yaml")?;
    config["etcdCopyBackups"]["sourceStore"] = source.clone();
    config["etcdCopyBackups"]["targetStore"] = target.clone();
    Ok(config)
}

/// A full snapshot, and three deltas of 100 kB.
async fn make_backups(ns: &TestNamespace, store: Store) -> anyhow::Result<Value> {
    let spec = ns.store(store, "source").await?;
    ns.start_with_store(1, &spec).await?;
    for name in ["a", "b", "c"] {
        ns.fill(name, 10, 10_000).await?;
        ns.run_task(name, &snapshot("delta")).await?;
    }
    Ok(spec)
}

async fn check_equal(ns: &TestNamespace, source: Store, target: Store) -> anyhow::Result<()> {
    let keys = ns.restored_keys(source, None).await?;
    ensure!(
        keys.len() == 30 && keys == ns.restored_keys(target, None).await?,
        "the copy has other keys"
    );
    Ok(())
}

async fn result(ns: &TestNamespace, name: &str) -> anyhow::Result<CopyBackupsResult> {
    let result = ns
        .task_result(name)
        .await?
        .etcd_copy_backups
        .context("a result")?;
    eprintln!("{name}: {result:?}");
    Ok(result)
}

/// When each object of the target was written.
fn uploads(ns: &TestNamespace, target: Store) -> anyhow::Result<BTreeMap<OsString, SystemTime>> {
    let files = fs::read_dir(ns.snapshot_folder(target)?)?.flatten();
    files
        .map(|file| Ok((file.file_name(), file.metadata()?.modified()?)))
        .collect()
}

/// Two copies to one place. The first is killed midway, and its next pod finds the store down.
async fn interrupt(ns: &TestNamespace, gate: &Gate, target: Store, config: &Value) -> anyhow::Result<()> {
    gate.set(State::HangsAfter(200_000));
    ns.start_task("first", config).await?;
    gate.wait_until_hanging().await?;
    ns.start_task("second", config).await?;
    ns.wait_for_task("second", Pending, "waits for task first")
        .await?;
    ns.signal(&running_pod(ns, "first-worker").await?, "copy", "KILL")
        .await?;
    gate.set(State::Down);
    ns.wait_for_task("first", InProgress, "Unreachable").await?;
    let before = uploads(ns, target)?;
    gate.set(State::Open);
    let (first, second) = (result(ns, "first").await?, result(ns, "second").await?);
    ensure!(
        first.copied > 0 && first.skipped > 0,
        "it wasn't killed midway: {first:?}"
    );
    ensure!((second.copied, second.skipped) == (0, 4), "{second:?}");
    let after = uploads(ns, target)?;
    ensure!(
        before.iter().all(|(name, time)| after.get(name) == Some(time)),
        "{before:?}, then {after:?}"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster: just e2e"]
async fn e2e_ops_08_a_copy_between_two_accounts_resumes_and_repairs() -> anyhow::Result<()> {
    resume_and_repair(Store::OtherS3).await
}

pub(crate) async fn resume_and_repair(store: Store) -> anyhow::Result<()> {
    run("copy", |ns| async move {
        let gate = Gate::open(&ns, store).await?;
        let config = copy(&make_backups(&ns, Store::S3).await?, &gate.store)?;
        Box::pin(interrupt(&ns, &gate, store, &config)).await?;
        let delta = ns.list_store(store).await?.snapshots[2].name.to_string();
        ns.flip_byte(store, &delta)?;
        ns.start_task("repair", &config).await?;
        let repaired = result(&ns, "repair").await?;
        ensure!(
            (repaired.copied, repaired.replaced, repaired.skipped) == (1, 1, 3),
            "{repaired:?}"
        );
        check_equal(&ns, Store::S3, store).await?;
        for side in [Store::S3, store] {
            fs::remove_file(ns.snapshot_folder(side)?.join(&delta))?;
        }
        ns.start_task("gap", &config).await?;
        ns.wait_for_task("gap", Failed, "revisions 3 to 3 are missing")
            .await
            .map(drop)
    })
    .await
}

/// Its pod is as the task wants it.
async fn delete_waiting_copy(ns: &TestNamespace, mut config: Value) -> anyhow::Result<()> {
    let copy = &mut config["etcdCopyBackups"];
    copy["waitForFinalSnapshot"] = json!({"enabled": true});
    copy["serviceAccountName"] = json!("default");
    copy["podLabels"] = json!({"team": "a"});
    copy["resources"] = json!({"requests": {"memory": "77Mi"}});
    copy["imagePullSecrets"] = json!([{"name": "registry"}]);
    ns.start_task("deleted", &config).await?;
    let name = running_pod(ns, "deleted-worker").await?;
    let pod = json!(ns.api::<Pod>().get(&name).await?);
    for (path, expected) in [
        ("/metadata/labels/team", "a"),
        ("/spec/serviceAccountName", "default"),
        ("/spec/containers/0/resources/requests/memory", "77Mi"),
        ("/spec/imagePullSecrets/0/name", "registry"),
    ] {
        ensure!(pod.pointer(path) == Some(&json!(expected)), "{path}: {pod}");
    }
    ns.delete_task("deleted").await?;
    ns.wait_until_deleted::<Pod>(&name).await
}

/// The example of the kind EtcdCopyBackupsTask, with other stores.
async fn start_legacy(ns: &TestNamespace, name: &str, source: &Value, target: &Value) -> anyhow::Result<()> {
    let mut manifest = example("etcd-copy-backups-task.yaml", "EtcdCopyBackupsTask")?;
    manifest["metadata"]["name"] = json!(name);
    manifest["spec"]["sourceStore"] = source.clone();
    manifest["spec"]["targetStore"] = target.clone();
    ns.apply::<EtcdCopyBackupsTask>(&manifest).await.map(drop)
}

/// Waits until `kubectl get` shows a state and a text.
async fn check_columns(ns: &TestNamespace, name: &str, state: TaskState, text: &str) -> anyhow::Result<()> {
    ns.wait_for_task(name, state.clone(), text).await?;
    let has_state = |copy: &EtcdCopyBackupsTask| {
        copy.status
            .iter()
            .any(|status| status.state.as_ref() == Some(&state))
    };
    ns.wait_until(name, &format!("be {state}"), has_state).await?;
    let table = execute("kubectl", &["-n", &ns.name, "get", "ecbt", name]).await?;
    eprintln!("{table}");
    ensure!(table.contains(state.as_str()) && table.contains(text), "{table}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster: just e2e"]
async fn e2e_ops_07_ops_09_a_copy_of_a_local_store_waits_for_the_final_snapshot() -> anyhow::Result<()> {
    run("copy-local", |ns| async move {
        let (source, mut target) = (
            make_backups(&ns, Store::Local).await?,
            ns.store(Store::S3, "target").await?,
        );
        let mut config = copy(&source, &target)?;
        config["etcdCopyBackups"]["waitForFinalSnapshot"] = json!({"enabled": true, "timeout": "1s"});
        ns.start_task("impatient", &config).await?;
        ns.wait_for_task("impatient", Failed, "NoFinalSnapshot").await?;

        delete_waiting_copy(&ns, config).await?;

        start_legacy(&ns, "patient", &source, &target).await?;
        running_pod(&ns, "patient-worker").await?;
        ensure!(
            ns.list_store(Store::S3).await?.is_empty(),
            "the copy hasn't waited"
        );
        ns.run_task(
            "final",
            &json!({"onDemandSnapshot": {"type": "full", "isFinal": true}}),
        )
        .await?;
        check_columns(&ns, "patient", Succeeded, "5 copied").await?;
        check_equal(&ns, Store::Local, Store::S3).await?;

        target["container"] = json!("missing");
        start_legacy(&ns, "misspelled", &source, &target).await?;
        check_columns(&ns, "misspelled", Failed, "BucketNotFound").await
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster: just e2e"]
async fn e2e_who_may_not_create_jobs_may_request_a_snapshot_but_no_copy() -> anyhow::Result<()> {
    run("copy-rights", |ns| async move {
        let create =
            async |args: &[&str]| execute("kubectl", &[&["-n", &ns.name, "create"], args].concat()).await;
        create(&[
            "role",
            "tasks",
            "--verb=create",
            "--resource=etcdopstasks,etcdcopybackupstasks",
        ])
        .await?;
        create(&["rolebinding", "tasks", "--role=tasks", "--user=nightly"]).await?;
        let request = async |file| {
            create(&[
                "--as=nightly",
                "--dry-run=server",
                "-f",
                &format!("../examples/{file}"),
            ])
            .await
        };
        request("task-snapshot.yaml").await?;
        for file in ["task-copy-backups.yaml", "etcd-copy-backups-task.yaml"] {
            let refusal = request(file)
                .await
                .err()
                .with_context(|| format!("{file} was accepted"))?;
            ensure!(
                format!("{refusal:#}").contains("the right to create Jobs"),
                "{refusal:#}"
            );
        }
        Ok(())
    })
    .await
}
