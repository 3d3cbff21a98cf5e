use std::{
    collections::BTreeMap,
    process::Stdio,
    sync::atomic::{AtomicBool, Ordering},
    thread::{self, sleep},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use serde_json::{Value, json};
use testkit::standalone::wait_for;

use super::{ControlPlane, SHOP, apply, arguments, items};

/// Longer than the pause within which deletions count as one accident.
pub(super) const BETWEEN_ACCIDENTS: Duration = Duration::from_secs(3);
const KINDS: &str = "deploy,sts,pvc,svc,ing,sa,role,rolebinding,secret,cm,cronjob,widget";

impl ControlPlane {
    /// Starts all controllers and the scheduler, and the shop with a chain of three owners.
    async fn with_shop(encrypted: &[&str]) -> Result<Self> {
        let mut plane = Self::start(encrypted).await?;
        plane.api.start_elected_controllers()?;
        plane.api.start_scheduler()?;
        apply(&plane.api, SHOP)?;
        plane.create_dependent("child", "widget/a")?;
        plane.create_dependent("grandchild", "cm/child")?;
        wait_for(|| plane.runs_shop())?;
        Ok(plane)
    }

    fn create_dependent(&self, name: &str, owner: &str) -> Result<String> {
        let owner: Value = serde_json::from_str(&self.kubectl(&format!("get -n shop {owner} -o json"))?)?;
        let reference = json!({
            "apiVersion": owner["apiVersion"], "kind": owner["kind"], "controller": true,
            "name": owner["metadata"]["name"], "uid": owner["metadata"]["uid"],
        });
        let metadata = json!({"name": name, "namespace": "shop", "ownerReferences": [reference]});
        apply(
            &self.api,
            &json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}).to_string(),
        )
    }

    fn runs_shop(&self) -> Result<()> {
        let pods = self.kubectl("get -n shop pods -o name")?;
        let phases =
            self.kubectl("get -n shop pvc/data-db-0 pv/data -o jsonpath={.items[*].status.phase}")?;
        ensure!(
            pods.lines().count() == 3 && phases == "Bound Bound",
            "{pods}{phases}"
        );
        self.kubectl("get -n shop sa/default cm/kube-root-ca.crt")
            .map(drop)
    }

    /// The UID, the spec and the data of each object.
    fn shop(&self) -> Result<BTreeMap<String, Value>> {
        let mut all = items(&self.kubectl(&format!("get -n shop {KINDS} -o json"))?)?;
        all.push(serde_json::from_str(
            &self.kubectl("get namespace shop -o json")?,
        )?);
        let entry = |object: &Value| {
            let (metadata, kind) = (&object["metadata"], &object["kind"]);
            let state = json!([
                metadata["uid"],
                metadata["deletionTimestamp"],
                object["spec"],
                object["data"]
            ]);
            (format!("{kind} {}", metadata["name"]), state)
        };
        Ok(all.iter().map(entry).collect())
    }

    /// Runs `work` while a client writes in another namespace. Fails if one of its requests does.
    fn under_a_writer(&self, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for count in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    super::kubectl(&self.api, &format!("create configmap write-{count}"), "")?;
                }
                Ok(())
            });
            let done = work();
            is_done.store(true, Ordering::Relaxed);
            let written = writer.join().map_err(|_| anyhow!("the writer has panicked"))?;
            done.and(written)
        })
    }
}

async fn a_namespace_comes_back(encrypted: &[&str], is_killed: bool) -> Result<()> {
    let mut plane = ControlPlane::with_shop(encrypted).await?;
    plane.kubectl("delete -n shop secret/db-admin")?;
    sleep(BETWEEN_ACCIDENTS);
    let before = plane.shop()?;
    plane.kubectl("delete namespace shop")?;

    let refusal = plane.refusal("restore -n shop secret/db --yes")?;
    ensure!(refusal.contains("the namespace shop doesn't exist"), "{refusal}");
    let hides_lease = encrypted == ["*.*"];
    if hides_lease {
        let refusal = plane.refusal("restore namespace/shop --yes")?;
        ensure!(refusal.contains("stop each kube-controller-manager"), "{refusal}");
        plane.api.stop_elected_controllers();
    }
    plane.under_a_writer(|| {
        if is_killed {
            let mut command = plane.etcd.command(&arguments("restore namespace/shop --yes"))?;
            let mut first = command.stderr(Stdio::null()).spawn()?;
            let key = format!("{}/namespaces/shop", super::PREFIX);
            while plane.etcd.members[0]
                .as_ref()
                .context("no etcd")?
                .etcdctl(&["get", &key, "--keys-only"])
                .is_empty()
            {
                ensure!(
                    first.try_wait()?.is_none(),
                    "the restore has ended without the Namespace"
                );
            }
            first.kill()?;
            ensure!(
                !first.wait()?.success(),
                "the restore has ended before it was killed"
            );
        }
        let report = plane.objects("restore namespace/shop --yes")?;
        // The Namespace is written last, so the killed command has left nothing to write.
        ensure!(
            report.contains(if is_killed { "nothing to write" } else { "wrote " }),
            "{report}"
        );
        Ok(())
    })?;
    if hides_lease {
        plane.api.start_elected_controllers()?;
    }
    wait_for(|| plane.runs_shop())?;
    sleep(Duration::from_mins(2));
    assert_eq!(plane.shop()?, before);
    plane.runs_shop()?;
    let report = plane.objects("restore namespace/shop --yes")?;
    ensure!(report.contains("There is nothing to write"), "{report}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_namespace_comes_back_while_the_controllers_run() -> Result<()> {
    a_namespace_comes_back(&[], false).await
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn with_encrypted_secrets_and_a_killed_command() -> Result<()> {
    a_namespace_comes_back(&["secrets"], true).await
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn with_everything_encrypted() -> Result<()> {
    a_namespace_comes_back(&["*.*"], false).await
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn single_objects_come_back_and_obstacles_are_named() -> Result<()> {
    let mut plane = ControlPlane::with_shop(&[]).await?;
    let password = |plane: &ControlPlane, name| {
        plane.kubectl(&format!(
            "get -n shop secret/{name} -o jsonpath={{.data.password}}"
        ))
    };
    let before = plane.stored_revision()?;
    plane.kubectl(r#"patch -n shop secret/db secret/db-admin -p {"data":{"password":"bmV3"}}"#)?;
    plane.objects(&format!(
        "restore -n shop secret/db --at=rev:{before} --overwrite --yes"
    ))?;
    assert_eq!(
        [password(&plane, "db")?, password(&plane, "db-admin")?],
        ["aHVudGVyMg==", "bmV3"]
    );

    // A full snapshot lies between two accidents.
    plane.kubectl(r#"patch -n shop secret/db -p {"metadata":{"finalizers":["example.com/slow"]}}"#)?;
    plane.kubectl("delete -n shop secret/db --wait=false")?;
    plane.kubectl(r#"patch -n shop secret/db --type=merge -p {"metadata":{"finalizers":null}}"#)?;
    plane.stored_revision()?;
    plane.etcd.run(&["snapshot", "--once"])?;
    plane.kubectl(r#"patch -n shop secret/db-admin -p {"data":{"password":"bGFzdA=="}}"#)?;
    plane.kubectl("delete -n shop secret/db-admin service/web widget/a")?;
    plane.kubectl("create service nodeport thief --tcp=80 --node-port=30080")?;
    apply(
        &plane.api,
        "apiVersion: example.com/v1\nkind: Widget\nmetadata: {name: a, namespace: shop}",
    )?;
    wait_for(|| {
        ensure!(
            plane
                .kubectl("get -n shop cm/grandchild --ignore-not-found")?
                .is_empty()
        );
        Ok(())
    })?;
    let question = plane.refusal("restore -n shop --yes")?;
    ensure!(question.contains("2 deletions could be meant"), "{question}");
    let point = question.split_whitespace().nth(1).context("no choice")?;
    let log = plane.objects("log -n shop --deleted --since 1h")?;
    let newest = log.lines().nth(1).unwrap_or_default();
    ensure!(
        newest.contains(point) && newest.ends_with("Secret shop/db-admin"),
        "{log}"
    );

    let restore = format!("restore -n shop --at={point} --yes");
    let (is_done, report) = plane.attempt(&restore)?;
    for problem in [
        "Service shop/web can't be restored: Service default/thief now uses its node port 30080",
        "widgets.example.com shop/a can't be restored: it has been created again",
        "ConfigMap shop/child can't be restored: its owner Widget a",
        "nothing was written",
    ] {
        ensure!(!is_done && report.contains(problem), "{report}");
    }
    ensure!(password(&plane, "db-admin").is_err());
    let (is_done, report) = plane.attempt(&format!("{restore} --partial"))?;
    ensure!(!is_done && report.contains("wrote 1 object"), "{report}");
    plane.objects("restore -n shop secret/db --yes")?;
    assert_eq!(
        [password(&plane, "db")?, password(&plane, "db-admin")?],
        ["aHVudGVyMg==", "bGFzdA=="]
    );
    assert_eq!(
        plane.kubectl("get -n shop secret/db -o jsonpath={.metadata.deletionTimestamp}")?,
        ""
    );
    let log = plane.objects("log -n shop secret/db")?;
    let newest = log.lines().find(|line| line.contains("create"));
    ensure!(
        newest.is_some_and(|line| line.ends_with("druid-restore")),
        "{log}"
    );
    Ok(())
}
