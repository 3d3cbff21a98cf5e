//! One of the two copies, and what users do to it.

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::{
    authentication::v1::TokenReview,
    core::v1::{Pod, Secret},
};
use kube::{
    Api, ResourceExt as _,
    api::{ListParams, PostParams},
};
use serde_json::{Value, json};
use testkit::eventually::eventually;

use crate::{
    control_plane::ControlPlane,
    manifests::{self, BACK_END, databases},
    plan::{Accident, Cascade, Change, Shape},
};

#[derive(Clone, Copy)]
pub(crate) struct Application<'a> {
    pub(crate) plane: &'a ControlPlane,
    pub(crate) namespace: &'static str,
}

impl Application<'_> {
    pub(crate) async fn create(self, shape: Shape) -> Result<()> {
        let list = manifests::application(self.namespace, shape).to_string();
        self.plane
            .run(self.namespace, "kubectl create -f -", &list)
            .await?;
        self.step("helm install api ./chart").await
    }

    pub(crate) async fn step(self, line: &str) -> Result<()> {
        self.plane.note(&format!("{}: {line}", self.namespace));
        self.plane.run(self.namespace, line, "").await.map(drop)
    }

    /// Has the accident, and returns the selection that undoes it.
    pub(crate) async fn suffer(self, accident: Accident, narrowly: bool) -> Result<String> {
        let name = self.namespace;
        let databases = format!("databases.{}", databases(name).group);
        let within = |selection: &str| format!("{selection} -n {name}");
        let either = |narrow: String| if narrowly { narrow } else { format!("-n {name}") };
        let (line, selection) = match accident {
            Accident::Nothing => return Ok(String::new()),
            Accident::NamespaceDeleted => (
                format!("kubectl delete namespace {name}"),
                format!("namespace/{name}"),
            ),
            Accident::NamespaceTerminating => (
                format!("kubectl delete namespace {name} --wait=false"),
                format!("namespace/{name}"),
            ),
            Accident::ReleaseUninstalled => ("helm uninstall api".to_owned(), within("--release api")),
            Accident::DatabaseDeleted => (
                format!("kubectl delete {databases}/orders"),
                either(within(&format!("{databases}/orders"))),
            ),
            Accident::DefinitionDeleted => (
                format!("kubectl delete crd/{databases}"),
                format!("crd/{databases}"),
            ),
            Accident::DeploymentDeleted(cascade) => (
                format!("kubectl delete deployment/web --cascade={}", flag(cascade)),
                either(within("deployment/web")),
            ),
            Accident::StatefulSetAndClaimsDeleted => (
                "kubectl delete statefulsets,persistentvolumeclaims -l app=queue".to_owned(),
                either(within("-l app=queue")),
            ),
            // The account doesn't own the token that is deleted with it.
            Accident::AccountDeleted => (
                "kubectl delete serviceaccount/robot".to_owned(),
                format!("-n {name}"),
            ),
            Accident::LabelDeleted => (
                format!("kubectl delete all,configmaps,{databases} -l {BACK_END}"),
                either(within(&format!("-l {BACK_END}"))),
            ),
            Accident::ScaledToZero => (
                "kubectl scale statefulset/cache --replicas=0".to_owned(),
                either(within("statefulset/cache pvc/data-cache-0")) + " --overwrite",
            ),
        };
        self.step(&line).await?;
        Ok(selection)
    }

    pub(crate) async fn wait_until_pods_stop(self) -> Result<()> {
        eventually(async || {
            let is_stopping = |pod: &Pod| pod.metadata.deletion_timestamp.is_some();
            ensure!(
                self.web_pods().await?.iter().any(is_stopping),
                "no pod is stopping"
            );
            Ok(())
        })
        .await
    }

    pub(crate) async fn change(self, change: Change) -> Result<()> {
        let line = match change {
            Change::UpgradeRelease => "helm upgrade api ./chart --set version=3,replicas=2".to_owned(),
            Change::RollBackRelease => "helm rollback api 1".to_owned(),
            Change::UndoRollout => "kubectl rollout undo deployment/web".to_owned(),
            Change::RelabelPod => format!(
                "kubectl label pod/{} app=debug --overwrite",
                self.running_web_pod().await?
            ),
            Change::DeleteCoOwner(name) => {
                format!(
                    "kubectl delete databases.{}/{name}",
                    databases(self.namespace).group
                )
            }
            Change::Scale(name, replicas) => {
                format!("kubectl scale statefulset/{name} --replicas={replicas}")
            }
        };
        self.step(&line).await
    }

    async fn web_pods(self) -> Result<Vec<Pod>> {
        let api = Api::<Pod>::namespaced(self.plane.client.clone(), self.namespace);
        Ok(api.list(&ListParams::default().labels("app=web")).await?.items)
    }

    async fn running_web_pod(self) -> Result<String> {
        let runs =
            |pod: &Pod| pod.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Running");
        let pod = self.web_pods().await?.into_iter().find(runs);
        Ok(pod.context("no pod of web runs")?.name_any())
    }

    /// The revisions of the release with their status, but without their times.
    pub(crate) async fn release_history(self) -> Result<Vec<Value>> {
        let history = self
            .plane
            .run(self.namespace, "helm history api -o json", "")
            .await?;
        let mut revisions: Vec<Value> = serde_json::from_str(&history)?;
        for revision in &mut revisions {
            revision["updated"].take();
        }
        Ok(revisions)
    }

    pub(crate) async fn token(self) -> Result<String> {
        let secrets = Api::<Secret>::namespaced(self.plane.client.clone(), self.namespace);
        let token = secrets
            .get("robot")
            .await?
            .data
            .and_then(|mut data| data.remove("token"));
        Ok(String::from_utf8(token.context("no token")?.0)?)
    }

    pub(crate) async fn log_in(self, token: &str) -> Result<()> {
        let review = serde_json::from_value(json!({"metadata": {}, "spec": {"token": token}}))?;
        let api = Api::<TokenReview>::all(self.plane.client.clone());
        let status = api
            .create(&PostParams::default(), &review)
            .await?
            .status
            .unwrap_or_default();
        let (name, reason) = (self.namespace, status.error.unwrap_or_default());
        ensure!(
            status.authenticated == Some(true),
            "the old token of {name} is refused: {reason}"
        );
        Ok(())
    }
}

fn flag(cascade: Cascade) -> &'static str {
    match cascade {
        Cascade::Background => "background",
        Cascade::Foreground => "foreground",
        Cascade::Orphan => "orphan",
    }
}
