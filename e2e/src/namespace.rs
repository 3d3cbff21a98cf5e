//! A namespace of its own for each scenario.

use std::{fmt::Debug, future::Future, time::Duration};

use anyhow::{Context as _, anyhow};
use api::{
    labels::{CLASS, annotation},
    v1alpha1::{Etcd, EtcdMember, LastOperationState, MemberRole, find_condition},
};
use k8s_openapi::api::core::v1::{Event, Namespace, Pod};
use kube::{
    Api, Client, Config, Resource, ResourceExt,
    api::{
        ApiResource, DeleteParams, DynamicObject, EvictParams, GroupVersionKind, ListParams, Patch,
        PatchParams, PostParams,
    },
    core::NamespaceResourceScope as Scoped,
    runtime::wait::await_condition,
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

/// Long enough for a machine that is busy with other work.
pub const WAIT_TIMEOUT: Duration = Duration::from_mins(8);

/// Until then, members report an election, or serve again after a restart.
const ELECTION_TIMEOUT: Duration = Duration::from_mins(2);

/// Events are published at once, but not awaited by anything.
const EVENT_TIMEOUT: Duration = Duration::from_secs(20);

/// A namespace in the cluster under test.
#[derive(Clone)]
pub struct TestNamespace {
    pub client: Client,
    pub name: String,
    /// [`Self::apply`] gives Etcds and copies this class, so that the default installation leaves them to another one.
    pub class: Option<&'static str>,
}

impl Debug for TestNamespace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TestNamespace")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// Runs a scenario in a new namespace, and deletes the namespace if it succeeds.
pub async fn run<F, Fut>(name: &str, scenario: F) -> anyhow::Result<()>
where
    F: FnOnce(TestNamespace) -> Fut,
    Fut: Future<Output = anyhow::Result<()>>,
{
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let client = Client::try_default()
        .await
        .context("KUBECONFIG must name a cluster")?;
    let namespace = format!("e2e-{name}-{:04x}", rand::random::<u16>());
    let api = Api::<Namespace>::all(client.clone());
    let ns = TestNamespace::create(&client, &namespace).await?;
    // Without optimizations, each caller has copies of a future on its stack.
    if let Err(error) = Box::pin(scenario(ns.clone())).await {
        eprintln!("{}", Box::pin(ns.diagnosis()).await);
        return Err(error.context(format!("in namespace {namespace}, which wasn't deleted")));
    }
    api.delete(&namespace, &DeleteParams::default()).await?;
    Ok(())
}

/// A task that names an Etcd has the class of that Etcd instead.
fn has_own_class(manifest: &Value) -> bool {
    manifest["kind"] == "Etcd"
        || (manifest["kind"] == "EtcdOpsTask" && manifest["spec"]["etcdName"].is_null())
}

impl TestNamespace {
    /// Creates a namespace.
    pub async fn create(client: &Client, name: impl Into<String>) -> anyhow::Result<Self> {
        let created = Self::existing(client, name);
        let namespace = serde_json::from_value(json!({"metadata": {"name": created.name}}))?;
        Api::<Namespace>::all(client.clone())
            .create(&PostParams::default(), &namespace)
            .await?;
        Ok(created)
    }

    pub fn existing(client: &Client, name: impl Into<String>) -> Self {
        Self {
            client: client.clone(),
            name: name.into(),
            class: None,
        }
    }

    #[must_use]
    pub fn with_class(self, class: &'static str) -> Self {
        Self {
            class: Some(class),
            ..self
        }
    }

    /// Hands all objects of a kind to the installation of a class. That of the default installation is empty.
    pub async fn move_to_class<K>(&self, class: &str) -> anyhow::Result<()>
    where
        K: Resource<Scope = Scoped, DynamicType = ()> + DeserializeOwned + Clone + Debug,
    {
        let api = self.api::<K>();
        let label = Patch::Merge(json!({"metadata": {"labels": {CLASS: class}}}));
        for object in api.list(&ListParams::default()).await? {
            api.patch(&object.name_any(), &PatchParams::default(), &label)
                .await?;
        }
        Ok(())
    }

    /// API for a kind of objects in the namespace.
    pub fn api<K>(&self) -> Api<K>
    where
        K: Resource<Scope = Scoped, DynamicType = ()>,
    {
        Api::namespaced(self.client.clone(), &self.name)
    }

    /// API for a kind of objects that has no Rust type, or isn't to be decoded.
    pub fn dynamic_api(&self, kind: &GroupVersionKind, plural: &str) -> Api<DynamicObject> {
        let resource = ApiResource::from_gvk_with_plural(kind, plural);
        Api::namespaced_with(self.client.clone(), &self.name, &resource)
    }

    /// Creates or changes an object with server-side apply.
    pub async fn apply<K>(&self, manifest: &Value) -> anyhow::Result<K>
    where
        K: Resource<Scope = Scoped, DynamicType = ()> + DeserializeOwned + Clone + Debug + Serialize,
    {
        let name = manifest["metadata"]["name"]
            .as_str()
            .context("the manifest has no name")?;
        let mut manifest = manifest.clone();
        if let Some(class) = self.class
            && has_own_class(&manifest)
        {
            manifest["metadata"]["labels"][CLASS] = json!(class);
        }
        let params = PatchParams::apply("e2e").force();
        Ok(self
            .api::<K>()
            .patch(name, &params, &Patch::Apply(manifest))
            .await?)
    }

    /// Waits until `is` holds for an object, and returns it. `what` completes the error message: "waited for
    /// Etcd t1 to …".
    pub async fn wait_until<K>(
        &self,
        name: &str,
        what: &str,
        is: impl Fn(&K) -> bool + Clone,
    ) -> anyhow::Result<K>
    where
        K: Resource<Scope = Scoped, DynamicType = ()> + DeserializeOwned + Clone + Debug + Send + 'static,
    {
        self.wait_long_until(name, what, WAIT_TIMEOUT, is).await
    }

    /// Like [`Self::wait_until`], with a time limit of its own.
    pub async fn wait_long_until<K>(
        &self,
        name: &str,
        what: &str,
        limit: Duration,
        is: impl Fn(&K) -> bool + Clone,
    ) -> anyhow::Result<K>
    where
        K: Resource<Scope = Scoped, DynamicType = ()> + DeserializeOwned + Clone + Debug + Send + 'static,
    {
        let (api, condition) = (self.api::<K>(), |object: Option<&K>| object.is_some_and(&is));
        if let Ok(object) = timeout(limit, reach_condition(&api, name, condition)).await {
            object.context("it was deleted")
        } else {
            // On one line, so that it doesn't push other failures out of the end of a log.
            let now = self.api::<K>().get_opt(name).await?;
            Err(anyhow!(
                "waited {limit:?} for {} {name} to {what}; it is {now:?}",
                K::kind(&())
            ))
        }
    }

    /// Waits until an object is deleted.
    pub async fn wait_until_deleted<K>(&self, name: &str) -> anyhow::Result<()>
    where
        K: Resource<Scope = Scoped, DynamicType = ()> + DeserializeOwned + Clone + Debug + Send + 'static,
    {
        let (api, is_gone) = (self.api::<K>(), |object: Option<&K>| object.is_none());
        let gone = timeout(WAIT_TIMEOUT, reach_condition(&api, name, is_gone)).await;
        gone.map_err(|_| anyhow!("waited {WAIT_TIMEOUT:?} for the deletion of {name}"))?;
        Ok(())
    }

    /// Waits until there are at least so many Events with this reason about the object, and returns their number.
    /// Controllers publish an Event after the change that it reports, which can be seen earlier.
    pub async fn wait_for_events(&self, reason: &str, about: &str, least: usize) -> anyhow::Result<usize> {
        let begun = Instant::now();
        loop {
            let events = self.api::<Event>().list(&ListParams::default()).await?.items;
            let found = events.iter().filter(|event| {
                event.reason.as_deref() == Some(reason)
                    && event.involved_object.name.as_deref() == Some(about)
            });
            let found = found.count();
            if found >= least {
                return Ok(found);
            }
            anyhow::ensure!(
                begun.elapsed() < EVENT_TIMEOUT,
                "{found} Events {reason} of {about}, not {least}: {events:?}"
            );
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// Applies an Etcd, and waits until all its members serve. Returns how long that took.
    pub async fn start_etcd(&self, manifest: &Value) -> anyhow::Result<Duration> {
        let etcd = self.apply::<Etcd>(manifest).await?;
        self.wait_until_ready(&etcd.name_any()).await
    }

    /// Waits until an Etcd has a quorum and all its members serve. Returns how long that took.
    pub async fn wait_until_ready(&self, name: &str) -> anyhow::Result<Duration> {
        let begun = Instant::now();
        self.wait_until(name, "be ready", |etcd: &Etcd| {
            has(etcd, "Ready") && has(etcd, "AllMembersReady") && observed(etcd)
        })
        .await?;
        Ok(begun.elapsed())
    }

    /// Waits until an Etcd reports an error that has this text.
    pub async fn wait_for_error(&self, etcd: &str, text: &str) -> anyhow::Result<Etcd> {
        self.wait_until(etcd, &format!("report {text:?}"), |etcd: &Etcd| {
            let mut errors = etcd.status.iter().flat_map(|status| &status.last_errors);
            errors.any(|error| error.description.contains(text))
        })
        .await
    }

    /// Waits until the preflight pod can't pull its image, and forces that template on a member. Returns the member's name.
    pub async fn force_missing_image(&self, etcd: &str) -> anyhow::Result<String> {
        self.wait_for_error(etcd, "can't pull image").await?;
        self.skip_preflight(etcd).await?;
        let begun = Instant::now();
        loop {
            if let Some(pod) = self.pods(etcd).await?.iter().find(|pod| lacks_image(pod)) {
                return Ok(pod.name_any());
            }
            anyhow::ensure!(begun.elapsed() < WAIT_TIMEOUT, "no pod lacks its image");
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// Has the latest edit of an Etcd rolled out untried.
    pub async fn skip_preflight(&self, etcd: &str) -> anyhow::Result<()> {
        let generation = self.api::<Etcd>().get(etcd).await?.metadata.generation;
        let generation = generation.context("no generation")?.to_string();
        self.annotate(etcd, annotation::SKIP_PREFLIGHT, &generation).await
    }

    /// Sets the operation annotation of an Etcd.
    pub async fn request_operation(&self, etcd: &str, operation: &str) -> anyhow::Result<()> {
        self.annotate(etcd, annotation::OPERATION, operation).await
    }

    async fn annotate(&self, etcd: &str, key: &str, value: &str) -> anyhow::Result<()> {
        let patch = Patch::Merge(json!({"metadata": {"annotations": {key: value}}}));
        self.api::<Etcd>()
            .patch(etcd, &PatchParams::default(), &patch)
            .await?;
        Ok(())
    }

    /// The members of an Etcd by name.
    pub async fn members(&self, etcd: &str) -> anyhow::Result<Vec<EtcdMember>> {
        let owned = ListParams::default().labels(&format!("{}={etcd}", api::labels::OWNED_BY));
        let mut members = self.api::<EtcdMember>().list(&owned).await?.items;
        members.sort_by_key(ResourceExt::name_any);
        Ok(members)
    }

    /// The pods of an Etcd's members by name.
    pub async fn pods(&self, etcd: &str) -> anyhow::Result<Vec<Pod>> {
        let selector = format!(
            "{}={etcd},{}={}",
            api::labels::PART_OF,
            api::labels::COMPONENT,
            api::labels::component::STATEFUL_SET
        );
        let selected = ListParams::default().labels(&selector);
        let mut pods = self.api::<Pod>().list(&selected).await?.items;
        pods.sort_by_key(ResourceExt::name_any);
        Ok(pods)
    }

    /// Asks for the eviction of a pod. The API server refuses it with 429 while the budget doesn't allow it.
    pub async fn evict(&self, pod: &str) -> anyhow::Result<bool> {
        let mut config = Config::infer().await?;
        // The client would repeat a refused eviction for minutes.
        config.default_retry = false;
        let pods = Api::<Pod>::namespaced(Client::try_from(config)?, &self.name);
        match pods.evict(pod, &EvictParams::default()).await {
            Ok(_) => Ok(true),
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 429 | 503 | 504) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// The UIDs of the pods of an Etcd's members.
    pub async fn pod_uids(&self, etcd: &str) -> anyhow::Result<Vec<Option<String>>> {
        Ok(self.pods(etcd).await?.iter().map(ResourceExt::uid).collect())
    }

    /// Waits until another pod than the one with this UID is ready.
    pub async fn wait_until_replaced(&self, pod: &str, uid: Option<String>) -> anyhow::Result<()> {
        self.wait_until(pod, "be another pod that is ready", move |pod: &Pod| {
            let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_ref());
            let mut conditions = conditions.into_iter().flatten();
            let is_ready =
                conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True");
            pod.uid() != uid && is_ready
        })
        .await?;
        Ok(())
    }

    /// Checks that a cluster has one leader, that all other members follow, and that all have the same
    /// cluster ID. An election may take some seconds to be reported.
    pub async fn check_cluster(&self, etcd: &str, size: usize) -> anyhow::Result<()> {
        let begun = Instant::now();
        loop {
            match self.check_members(etcd, size).await {
                Err(_) if begun.elapsed() < ELECTION_TIMEOUT => sleep(Duration::from_millis(500)).await,
                result => return result,
            }
        }
    }

    async fn check_members(&self, etcd: &str, size: usize) -> anyhow::Result<()> {
        let members = self.members(etcd).await?;
        anyhow::ensure!(members.len() == size, "{} members, not {size}", members.len());
        let status = |member: &EtcdMember| member.status.clone().unwrap_or_default();
        let leaders = members
            .iter()
            .filter(|member| status(member).role == Some(MemberRole::Leader))
            .count();
        let followers = members
            .iter()
            .filter(|member| status(member).role == Some(MemberRole::Follower))
            .count();
        anyhow::ensure!(
            (leaders, followers) == (1, size - 1),
            "{leaders} leaders, {followers} followers"
        );
        let mut ids: Vec<_> = members.iter().map(|member| status(member).cluster_id).collect();
        ids.dedup();
        anyhow::ensure!(ids.len() == 1 && ids[0].is_some(), "cluster IDs {ids:?}");
        Ok(())
    }
}

/// Waits until a condition holds for an object, and returns it. A busy API server may break off a watch, which begins again.
pub async fn reach_condition<K>(api: &Api<K>, name: &str, condition: impl Fn(Option<&K>) -> bool) -> Option<K>
where
    K: Resource + DeserializeOwned + Clone + Debug + Send + 'static,
{
    loop {
        match Box::pin(await_condition(api.clone(), name, &condition)).await {
            Ok(object) => return object,
            Err(_) => sleep(Duration::from_millis(500)).await,
        }
    }
}

/// An Etcd with `spec.backup`.
pub fn etcd(name: &str, replicas: u32, backup: &Value) -> Value {
    json!({
        "apiVersion": "druid.gardener.cloud/v1alpha1",
        "kind": "Etcd",
        "metadata": {"name": name},
        "spec": {
            "labels": {"app": name},
            "replicas": replicas,
            "etcd": {},
            "backup": backup,
            "storageCapacity": "1Gi",
        },
    })
}

/// Whether a condition of an Etcd is true, and was determined for its newest spec.
pub fn has(etcd: &Etcd, condition: &str) -> bool {
    let conditions = etcd.status.as_ref().map(|status| status.conditions.as_slice());
    find_condition(conditions.unwrap_or_default(), condition)
        .is_some_and(|found| found.is_true() && found.observed_generation == etcd.metadata.generation)
}

/// Whether the newest spec of an Etcd was acted on.
pub fn observed(etcd: &Etcd) -> bool {
    etcd.status
        .as_ref()
        .is_some_and(|status| status.observed_generation == etcd.metadata.generation)
}

/// Whether an Etcd reports an error with this code.
pub fn has_error(etcd: &Etcd, code: &str) -> bool {
    let mut errors = etcd.status.iter().flat_map(|status| &status.last_errors);
    errors.any(|error| error.code == code)
}

/// Whether the newest spec of an Etcd was acted on without errors.
pub fn has_no_errors(etcd: &Etcd) -> bool {
    let status = etcd.status.as_ref();
    observed(etcd) && status.is_some_and(|status| status.last_errors.is_empty())
}

/// Whether a change of an Etcd is under way whose description has this text.
pub fn is_processing(etcd: &Etcd, text: &str) -> bool {
    let last = etcd
        .status
        .as_ref()
        .and_then(|status| status.last_operation.as_ref());
    last.is_some_and(|last| last.state == LastOperationState::Processing && last.description.contains(text))
}

/// Whether a container's image can't be pulled.
fn lacks_image(pod: &Pod) -> bool {
    let status = pod.status.iter();
    let mut containers = status.flat_map(|status| status.container_statuses.iter().flatten());
    containers.any(|container| {
        let waiting = container.state.as_ref().and_then(|state| state.waiting.as_ref());
        let reason = waiting.and_then(|waiting| waiting.reason.as_deref());
        matches!(reason, Some("ErrImagePull" | "ImagePullBackOff"))
    })
}

/// The object of a kind in a file of `examples/`.
pub fn example(file: &str, kind: &str) -> anyhow::Result<Value> {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../examples")
        .join(file);
    let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    let documents: Vec<Value> = serde_saphyr::from_multiple(&text)?;
    documents
        .into_iter()
        .find(|manifest| manifest["kind"] == kind)
        .with_context(|| format!("{file} has no {kind}"))
}
