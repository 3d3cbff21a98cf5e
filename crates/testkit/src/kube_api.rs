//! A stub of the Kubernetes API with what a steward needs: EtcdMembers and Leases can be read and patched,
//! and Events created. Watches fail, and stewards work without them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use anyhow::Context as _;
use api::{
    labels::annotation,
    v1alpha1::{EtcdMember, EtcdMemberStatus},
};
use k8s_openapi::api::coordination::v1::Lease;
use kube::Resource;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::{RwLock, RwLockWriteGuard},
    task::JoinHandle,
};

use crate::{machine::write_kubeconfig, rig::Rig};

/// Objects by their paths, from the kind on: a server has one rig, whatever its namespace is.
type Objects = Arc<Mutex<BTreeMap<String, Value>>>;

/// The server, which stops when it is dropped.
#[derive(Debug)]
pub struct KubeApi {
    url: String,
    objects: Objects,
    /// Held for writing while bootstrap decisions have to wait.
    decisions: Arc<RwLock<()>>,
    task: JoinHandle<()>,
}

impl KubeApi {
    pub async fn start() -> anyhow::Result<Self> {
        Self::start_with(|_| {}).await
    }

    /// `interfere` changes each object right after it was patched, which a client of a real server can't time.
    pub async fn start_with(interfere: fn(&mut Value)) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}", listener.local_addr()?);
        let objects = Objects::default();
        let decisions = Arc::new(RwLock::new(()));
        let task = tokio::spawn({
            let (objects, decisions) = (Arc::clone(&objects), Arc::clone(&decisions));
            async move {
                while let Ok((client, _)) = listener.accept().await {
                    let (objects, decisions) = (Arc::clone(&objects), Arc::clone(&decisions));
                    tokio::spawn(async move { serve(client, &objects, &decisions, interfere).await });
                }
            }
        });
        Ok(Self {
            url,
            objects,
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
        serde_json::from_value(self.object("etcdmembers", name)?).ok()
    }

    /// Annotates the EtcdMember of a member, once its steward has written one.
    pub fn annotate(&self, member: &str, annotations: &Value) -> anyhow::Result<()> {
        let (mut objects, path) = (self.objects(), format!("/etcdmembers/{member}"));
        let object = objects.get_mut(&path).context("an EtcdMember")?;
        merge(&mut object["metadata"]["annotations"], annotations);
        Ok(())
    }

    /// The raft index in the annotation of a member's Lease.
    pub fn raft_index(&self, member: &str) -> anyhow::Result<u64> {
        let lease = self.object("leases", member).context("a Lease")?;
        let text = &lease["metadata"]["annotations"]["druid.gardener.cloud/raft-index"];
        let index = text.as_str().and_then(|text| text.rsplit(':').next());
        Ok(index.context("an index")?.parse()?)
    }

    /// The status that a member reports in its Lease, if it does.
    pub fn status_in_lease(&self, member: &str) -> anyhow::Result<Option<EtcdMemberStatus>> {
        let lease = self.object("leases", member).context("a Lease")?;
        let status = lease["metadata"]["annotations"][annotation::MEMBER_STATUS].as_str();
        Ok(status.map(serde_json::from_str).transpose()?)
    }

    /// The holder of a Lease.
    pub fn holder(&self, lease: &str) -> Option<String> {
        let lease = self.object("leases", lease)?;
        lease["spec"]["holderIdentity"].as_str().map(str::to_owned)
    }

    pub fn create_lease(&self, name: &str) {
        self.create::<Lease>(name);
    }

    /// Creates an object with nothing but its name, or replaces one by that.
    pub fn create<K: Resource<DynamicType = ()>>(&self, name: &str) {
        let path = format!("/{}/{name}", K::plural(&()));
        let metadata = json!({"name": name, "namespace": "lab", "uid": name});
        self.objects().insert(path, json!({"metadata": metadata}));
    }

    pub fn delete_lease(&self, name: &str) {
        self.delete::<Lease>(name);
    }

    pub fn delete<K: Resource<DynamicType = ()>>(&self, name: &str) {
        self.objects().remove(&format!("/{}/{name}", K::plural(&())));
    }

    /// Reasons of all Events about a member.
    pub fn events(&self, member: &str) -> Vec<String> {
        let objects = self.objects();
        let events = objects
            .values()
            .filter(|object| object["regarding"]["name"] == member);
        events
            .filter_map(|event| event["reason"].as_str().map(str::to_owned))
            .collect()
    }

    fn object(&self, kind: &str, name: &str) -> Option<Value> {
        self.objects().get(&format!("/{kind}/{name}")).cloned()
    }

    fn objects(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Value>> {
        self.objects.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for KubeApi {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(
    client: TcpStream,
    objects: &Objects,
    decisions: &RwLock<()>,
    interfere: fn(&mut Value),
) -> Option<()> {
    let mut client = BufReader::new(client);
    let mut line = String::new();
    client.read_line(&mut line).await.ok()?;
    let mut parts = line.split_whitespace();
    let (method, target) = (parts.next()?.to_owned(), parts.next()?.to_owned());
    let mut length = 0;
    loop {
        let mut header = String::new();
        client.read_line(&mut header).await.ok()?;
        match header.trim().split_once(':') {
            Some((name, value)) if name.eq_ignore_ascii_case("content-length") => {
                length = value.trim().parse().ok()?;
            }
            Some(_) => {}
            None => break,
        }
    }
    let mut body = vec![0; length];
    client.read_exact(&mut body).await.ok()?;
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    if body["status"]["bootstrap"].is_object() {
        drop(decisions.read().await);
    }
    let path = target.split('?').next()?.to_owned();
    let (status, answer) = {
        let mut objects = objects.lock().unwrap_or_else(PoisonError::into_inner);
        handle(&mut objects, &method, &path, &body, interfere)
    };
    let answer = answer.to_string();
    let head = format!(
        "HTTP/1.1 {status} -\r\ncontent-type: application/json\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        answer.len()
    );
    client.write_all(format!("{head}{answer}").as_bytes()).await.ok()
}

fn handle(
    objects: &mut BTreeMap<String, Value>,
    method: &str,
    path: &str,
    body: &Value,
    interfere: fn(&mut Value),
) -> (u16, Value) {
    let failed = |code: u16, reason: &str| {
        let status =
            json!({"kind": "Status", "status": "Failure", "reason": reason, "message": reason, "code": code});
        (code, status)
    };
    let path = without_namespace(path.trim_end_matches("/status"));
    let path = path.as_str();
    let name = path.rsplit('/').next().unwrap_or_default().to_owned();
    match method {
        "GET" if ["etcdmembers", "leases"].contains(&name.as_str()) => failed(500, "InternalError"),
        "GET" => match objects.get(path) {
            Some(object) => (200, object.clone()),
            None => failed(404, "NotFound"),
        },
        "PATCH" => {
            let object = objects.entry(path.to_owned()).or_insert_with(
                || json!({"metadata": {"name": name, "namespace": "lab", "uid": name}, "spec": {}}),
            );
            merge(object, body);
            interfere(object);
            (200, object.clone())
        }
        "POST" => {
            objects.insert(format!("{path}/{}", objects.len()), body.clone());
            (201, body.clone())
        }
        _ => failed(405, "MethodNotAllowed"),
    }
}

/// `/leases/t1-0` for `/apis/…/namespaces/lab/leases/t1-0`.
fn without_namespace(path: &str) -> String {
    let segments = path.split('/').skip_while(|segment| *segment != "namespaces");
    segments.skip(2).flat_map(|segment| ["/", segment]).collect()
}

/// A JSON merge patch.
fn merge(object: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else {
        *object = patch.clone();
        return;
    };
    if !object.is_object() {
        *object = json!({});
    }
    for (key, value) in patch {
        if value.is_null() {
            object.as_object_mut().map(|object| object.remove(key));
        } else {
            merge(&mut object[key], value);
        }
    }
}
