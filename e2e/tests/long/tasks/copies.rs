//! Copies of backups.

use anyhow::{Context as _, ensure};
use api::v1alpha1::{
    EtcdCopyBackupsTask,
    TaskState::{self, Failed, Succeeded},
};
use e2e::{
    TestNamespace,
    namespace::{example, run},
    store::Store,
    task_flows::copies::{check_equal, copy, make_backups, resume_and_repair},
    tasks::running_pod,
};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use testkit::machine::execute;

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_copy_between_two_accounts_resumes_and_repairs() -> anyhow::Result<()> {
    resume_and_repair(Store::OtherS3).await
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
#[ignore = "needs Druid in the dev cluster"]
async fn a_copy_of_a_local_store_waits_for_the_final_snapshot() -> anyhow::Result<()> {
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
#[ignore = "needs Druid in the dev cluster"]
async fn who_may_not_create_jobs_may_request_a_snapshot_but_no_copy() -> anyhow::Result<()> {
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
