//! How a restore gets along with the controllers, and with the steward that runs beside it.

use std::{
    process::{Command, Stdio},
    thread::sleep,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use testkit::{machine::built_binary, standalone::wait_for};

use super::{ControlPlane, apply, arguments, undelete::BETWEEN_ACCIDENTS};

const HOLDER: &str = "get -n kube-system lease/kube-controller-manager -o jsonpath={.spec.holderIdentity}";

impl ControlPlane {
    /// Creates the Deployment `web`, and returns its UID once it has its pod.
    fn deploy(&self, image: &str) -> Result<String> {
        self.kubectl(&format!("create deployment web --image={image}"))?;
        self.await_images(image)?;
        self.uid("deployment/web")
    }

    fn await_images(&self, expected: &str) -> Result<()> {
        wait_for(|| {
            let images = self.kubectl("get pods -o jsonpath={.items[*].spec.containers[*].image}")?;
            ensure!(images == expected, "the pods have the images {images:?}");
            Ok(())
        })
    }

    fn uid(&self, object: &str) -> Result<String> {
        self.kubectl(&format!("get {object} -o jsonpath={{.metadata.uid}}"))
    }
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn controllers_without_a_lease_stop_the_restore_of_an_owner_but_not_of_a_secret() -> Result<()> {
    let mut plane = ControlPlane::start(&[]).await?;
    plane.api.start_controllers(&["*"])?;
    plane.deploy("web")?;
    plane.kubectl("create secret generic db --from-literal=a=b")?;
    plane.kubectl("delete deployment/web secret/db")?;
    plane.await_images("")?;

    let refusal = plane.refusal("restore -n default deployment/web --yes")?;

    ensure!(refusal.contains("stop each kube-controller-manager"), "{refusal}");
    ensure!(plane.uid("deployment/web").is_err());
    plane.objects("restore -n default secret/db --yes")?;
    plane.uid("secret/db").map(drop)
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_killed_restore_frees_the_controllers_and_a_namesake_goes_with_its_pods() -> Result<()> {
    let mut plane = ControlPlane::start(&[]).await?;
    plane.api.start_elected_controllers()?;
    let uid = plane.deploy("good")?;
    plane.kubectl("delete deployment/web")?;
    plane.await_images("")?;

    let mut command = plane
        .etcd
        .command(&arguments("restore -n default deployment/web --yes"))?;
    let mut killed = command.stderr(Stdio::null()).spawn()?;
    wait_for(|| {
        ensure!(plane.kubectl(HOLDER)?.starts_with("druid-restore"));
        Ok(())
    })?;
    killed.kill()?;
    killed.wait()?;
    plane.deploy("wrong")?;

    let (is_done, report) = plane.attempt("restore -n default deployment/web --yes")?;
    ensure!(!is_done && report.contains("Add --overwrite"), "{report}");
    let (is_done, report) = plane.attempt("restore -n default deployment/web --overwrite --yes")?;
    ensure!(
        is_done && report.contains("pauses Kubernetes' controllers"),
        "{report}"
    );
    assert_eq!(plane.uid("deployment/web")?, uid);
    plane.await_images("good")
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn families_beyond_the_limits_of_a_transaction_come_back_with_their_owner() -> Result<()> {
    let mut plane = ControlPlane::start(&[]).await?;
    plane.api.start_elected_controllers()?;
    for (owner, count, bytes) in [("many", 150, 1), ("large", 3, 700_000)] {
        plane.kubectl(&format!("create serviceaccount {owner}"))?;
        let uid = plane.uid(&format!("serviceaccount/{owner}"))?;
        let reference = json!({"apiVersion": "v1", "kind": "ServiceAccount", "name": owner, "uid": uid});
        let items = (0..count).map(|number| {
            let metadata = json!({"name": format!("{owner}-{number}"), "ownerReferences": [reference]});
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {"a": "x".repeat(bytes)}})
        });
        let list = json!({"apiVersion": "v1", "kind": "List", "items": Vec::from_iter(items)});
        super::kubectl(&plane.api, "create -f -", &list.to_string())?;
    }
    let secrets = || plane.kubectl("get secrets -o jsonpath={.items[*].metadata['uid','ownerReferences']}");
    let before = secrets()?;
    plane.kubectl("delete serviceaccount many large")?;
    wait_for(|| {
        ensure!(secrets()?.is_empty());
        Ok(())
    })?;

    plane.objects("restore -n default serviceaccounts many large --yes")?;

    assert_eq!(secrets()?, before);
    let revisions = plane.kubectl("get serviceaccount/many secret/many-0 secret/many-99 -o jsonpath={.items[*].metadata.resourceVersion}")?;
    let mut revisions: Vec<_> = revisions.split(' ').collect();
    revisions.dedup();
    ensure!(
        revisions.len() == 1,
        "the small family has the revisions {revisions:?}"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_restore_waits_for_no_delta_and_is_recorded() -> Result<()> {
    let mut plane = ControlPlane::start(&[]).await?;
    plane.steward.stop()?;
    plane.steward = plane.etcd.start_steward(&["--delta-snapshot-period=1h"])?;
    plane.steward.wait_until_started()?;
    for (name, team) in [("a", "red"), ("b", "blue")] {
        let metadata = json!({"name": name, "labels": {"team": team}});
        apply(
            &plane.api,
            &json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}).to_string(),
        )?;
    }
    plane.kubectl("delete configmap a")?;
    sleep(BETWEEN_ACCIDENTS);
    plane.kubectl("delete configmap b")?;

    plane.objects("restore -n default -l team=red --yes")?;

    assert_eq!(plane.kubectl("get configmaps -o name")?, "configmap/a\n");
    let before = plane.kubectl("get configmap/a -o jsonpath={.metadata.resourceVersion}")?;
    plane.kubectl("label configmap/a team=green --overwrite")?;
    let revert = format!("restore -n default configmap/a --at=rev:{before} --yes");
    ensure!(plane.refusal(&revert)?.contains("add --overwrite"));
    plane.objects(&format!("{revert} --overwrite"))?;
    assert_eq!(
        plane.objects(&format!("diff -n default configmap/a --from=rev:{before}"))?,
        ""
    );
    let log = plane.steward.log();
    ensure!(
        log.matches("a restore of objects has ended").count() == 2,
        "{log}"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_restore_fails_if_a_controller_deletes_the_object_again() -> Result<()> {
    let mut plane = ControlPlane::start(&[]).await?;
    plane.api.start_elected_controllers()?;
    plane.kubectl("create serviceaccount builder")?;
    let metadata = json!({"name": "token", "annotations": {"kubernetes.io/service-account.name": "builder"}});
    let token = json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token", "metadata": metadata});
    apply(&plane.api, &token.to_string())?;
    let has_token = || {
        Ok::<_, anyhow::Error>(
            !plane
                .kubectl("get secret/token --ignore-not-found -o jsonpath={.data.token}")?
                .is_empty(),
        )
    };
    wait_for(|| has_token()?.then_some(()).context("the Secret has no token"))?;
    plane.kubectl("delete serviceaccount builder")?;
    wait_for(|| (!has_token()?).then_some(()).context("the Secret is still there"))?;

    let (is_done, report) = plane.attempt("restore -n default secret/token --yes")?;

    ensure!(!is_done, "the restore has succeeded without its object: {report}");
    ensure!(
        report.contains("Secret default/token has been deleted or replaced again"),
        "{report}"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn objects_come_back_from_a_snapshot_file() -> Result<()> {
    let mut plane = ControlPlane::start(&[]).await?;
    plane.kubectl("create configmap a")?;
    let (uid, file) = (
        plane.uid("configmap/a")?,
        plane.etcd.path("snapshot.db").display().to_string(),
    );
    plane.etcd.etcd().etcdctl(&["snapshot", "save", &file]);
    plane.kubectl("delete configmap a")?;

    let mut command = Command::new(built_binary("etcd-steward")?);
    command
        .args(arguments("restore -n default configmap/a --yes --db"))
        .arg(file);
    command
        .envs(plane.etcd.env.iter().cloned())
        .env("ETCDCTL_ENDPOINTS", plane.etcd.endpoints());
    let output = command.output()?;

    ensure!(output.status.success(), "{output:?}");
    assert_eq!(plane.uid("configmap/a")?, uid);
    Ok(())
}
