//! Serves the API server in memory to the stewards of a rig. Their watches fail, and they work without them.

use std::sync::Arc;

use anyhow::Context as _;
use api::{
    labels::annotation,
    v1alpha1::{EtcdMember, EtcdMemberStatus},
};
use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::{Method, StatusCode, header, request::Parts},
    response::{IntoResponse as _, Response},
};
use k8s_openapi::api::coordination::v1::Lease;
use kube::Resource;
use serde_json::{Value, json};
use tokio::{
    net::TcpListener,
    sync::{RwLock, RwLockWriteGuard},
    task::JoinHandle,
};

use crate::{
    fake_api::{Server, status},
    machine::write_kubeconfig,
    rig::Rig,
};

/// The server, which stops when it is dropped.
#[derive(Debug)]
pub struct KubeApi {
    url: String,
    server: Arc<Server>,
    /// Held for writing while bootstrap decisions have to wait.
    decisions: Arc<RwLock<()>>,
    task: JoinHandle<()>,
}

impl KubeApi {
    pub async fn start() -> anyhow::Result<Self> {
        Self::start_with(|_| {}).await
    }

    /// See [`Server::interfering`].
    pub async fn start_with(interfere: fn(&mut Value)) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}", listener.local_addr()?);
        let (server, decisions) = (Server::interfering(interfere), Arc::new(RwLock::new(())));
        let router = Router::new()
            .fallback(serve)
            .with_state((Arc::clone(&server), Arc::clone(&decisions)));
        let task = tokio::spawn(async { axum::serve(listener, router).await.unwrap() });
        Ok(Self {
            url,
            server,
            decisions,
            task,
        })
    }

    /// Delays the writes that record a bootstrap decision, until the guard is dropped. A steward records its decision
    /// before it acts on it.
    pub async fn hold_decisions(&self) -> RwLockWriteGuard<'_, ()> {
        self.decisions.write().await
    }

    /// Has the stewards of a rig use it, from their next start on.
    pub fn connect(&self, rig: &mut Rig) -> anyhow::Result<()> {
        for member in &mut rig.members {
            let file = member.temp().join("kubeconfig");
            write_kubeconfig(&self.url, &file)?;
            member.kubeconfig = Some(file);
        }
        Ok(())
    }

    /// The EtcdMember of a member, once its steward has written one.
    pub fn member(&self, name: &str) -> Option<EtcdMember> {
        self.server.get(name)
    }

    /// Annotates the EtcdMember of a member, once its steward has written one.
    pub fn annotate(&self, member: &str, annotations: &Value) -> anyhow::Result<()> {
        self.member(member).context("an EtcdMember")?;
        self.server
            .patch::<EtcdMember>(member, &json!({"metadata": {"annotations": annotations}}));
        Ok(())
    }

    /// The raft index in the annotation of a member's Lease.
    pub fn raft_index(&self, member: &str) -> anyhow::Result<u64> {
        let lease = self.lease(member).context("a Lease")?;
        let text = &lease["metadata"]["annotations"]["druid.gardener.cloud/raft-index"];
        let index = text.as_str().and_then(|text| text.rsplit(':').next());
        Ok(index.context("an index")?.parse()?)
    }

    /// The status that a member reports in its Lease, if it does.
    pub fn status_in_lease(&self, member: &str) -> anyhow::Result<Option<EtcdMemberStatus>> {
        let lease = self.lease(member).context("a Lease")?;
        let status = lease["metadata"]["annotations"][annotation::MEMBER_STATUS].as_str();
        Ok(status.map(serde_json::from_str).transpose()?)
    }

    /// The holder of a Lease.
    pub fn holder(&self, lease: &str) -> Option<String> {
        let lease = self.lease(lease)?;
        lease["spec"]["holderIdentity"].as_str().map(str::to_owned)
    }

    pub fn create_lease(&self, name: &str) {
        self.create::<Lease>(name);
    }

    /// Creates an object with nothing but its name, or replaces one by that.
    pub fn create<K: Resource<DynamicType = ()>>(&self, name: &str) {
        self.server.put::<K>(named(name));
    }

    pub fn delete_lease(&self, name: &str) {
        self.delete::<Lease>(name);
    }

    pub fn delete<K: Resource<DynamicType = ()>>(&self, name: &str) {
        self.server.remove::<K>(name);
    }

    /// Reasons of all Events about a member.
    pub fn events(&self, member: &str) -> Vec<String> {
        let events = self
            .server
            .requests()
            .into_iter()
            .map(|request| request.body)
            .filter(|object| object["regarding"]["name"] == member);
        events
            .filter_map(|event| event["reason"].as_str().map(str::to_owned))
            .collect()
    }

    fn lease(&self, name: &str) -> Option<Value> {
        self.server.get::<Lease>(name).map(|lease| json!(lease))
    }
}

impl Drop for KubeApi {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name, "namespace": "ns", "uid": name}})
}

async fn serve(
    State((server, decisions)): State<(Arc<Server>, Arc<RwLock<()>>)>,
    mut parts: Parts,
    body: Bytes,
) -> Response {
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    if body["status"]["bootstrap"].is_object() {
        drop(decisions.read().await);
    }
    // A server has one rig, whatever its namespace is.
    let (group, rest) = parts.uri.path().split_once("/namespaces/").unwrap_or_default();
    let path = format!(
        "{group}/namespaces/ns/{}",
        rest.split_once('/').unwrap_or_default().1
    );
    parts.uri = path.parse().unwrap();
    let object = path.trim_end_matches("/status");
    let name = object.rsplit('/').next().unwrap_or_default();
    if ["etcdmembers", "leases"].contains(&name) {
        return (StatusCode::INTERNAL_SERVER_ERROR, status(500).1.to_string()).into_response();
    }
    // No etcd-controller creates the records of the members.
    if parts.method == Method::PATCH {
        server.put_if_missing(object, named(name));
    }
    // An open connection would outlive the server.
    ([(header::CONNECTION, "close")], server.answer(&parts, &body)).into_response()
}
