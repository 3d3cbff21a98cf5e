//! A kube-apiserver on the Etcd `t1`, and its client. Each request is repeated until it is acknowledged, so that it is known
//! which objects there have to be.

use std::{
    collections::BTreeSet,
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use api::names;
use e2e::{TestNamespace, api_server::ApiServer, client::client_address, namespace::WAIT_TIMEOUT};
use futures::StreamExt as _;
use k8s_openapi::api::{
    coordination::v1::Lease,
    core::v1::{ConfigMap, Event, Secret},
};
use kube::{
    ResourceExt as _,
    api::{DeleteParams, ListParams, Patch, PatchParams, PostParams},
    runtime::{WatchStreamExt as _, reflector, watcher},
};
use serde_json::{from_value, json};
use tempfile::TempDir;
use testkit::{eventually::eventually, proxy::Proxy};
use tokio::{
    sync::SetOnce,
    time::{sleep, timeout},
};

/// How many ConfigMaps there are at a time. Each lives for minutes, and so through a fault.
const KEPT: u64 = 1000;
const PAUSE: Duration = Duration::from_millis(50);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Load {
    /// A namespace in the kube-apiserver under load.
    ns: TestNamespace,
    repeated: u64,
    slowest: Duration,
    _server: (ApiServer, Proxy, TempDir),
}

impl Load {
    pub(super) async fn start(ns: &TestNamespace) -> Result<Self> {
        // The machine can't resolve the Service's name, and `localhost` is in etcd's certificate too.
        let service = format!("{}:2379", client_address(ns, "t1").await?).parse()?;
        let proxy = Proxy::listen(([127, 0, 0, 1], 0).into(), service).await?;
        let secret: Secret = ns.api().get(&names::client_tls_secret("t1")).await?;
        let (folder, mut flags) = (TempDir::new()?, vec!["--event-ttl=2m".to_owned()]);
        for (flag, key) in [
            ("cafile", "ca.crt"),
            ("certfile", "tls.crt"),
            ("keyfile", "tls.key"),
        ] {
            let file = folder.path().join(key);
            fs::write(&file, &e2e::tls::value(&secret, key).context(key)?.0)?;
            flags.push(format!("--etcd-{flag}={}", file.display()));
        }
        let server = ApiServer::start_on(format!("https://localhost:{}", proxy.port), &flags).await?;
        Ok(Self {
            ns: TestNamespace::create(&server.client().await?, "load").await?,
            repeated: 0,
            slowest: Duration::ZERO,
            _server: (server, proxy, folder),
        })
    }

    /// Writes and watches until the soak is over. Fails if a write is lost, or a request is never served.
    pub(super) async fn run(mut self, over: &SetOnce<()>) -> Result<()> {
        let maps = self.ns.api::<ConfigMap>();
        let (watched, writer) = reflector::store();
        let events = watcher(maps.clone(), watcher::Config::default()).default_backoff();
        let watch = tokio::spawn(events.reflect(writer).for_each(async |_| ()));
        let mut steps = 0;
        while !over.initialized() {
            self.step(steps)
                .await
                .with_context(|| format!("step {steps} of the load"))?;
            steps += 1;
            sleep(PAUSE).await;
        }
        let wanted: BTreeSet<_> = (steps.saturating_sub(KEPT)..steps).map(name).collect();
        let compare = |what: &str, maps: Vec<&ConfigMap>| {
            let found: BTreeSet<_> = maps.iter().map(|map| map.name_any()).collect();
            let wrong: Vec<_> = found.symmetric_difference(&wanted).collect();
            ensure!(wrong.is_empty(), "the {what} differs in {wrong:?}");
            maps.into_iter().try_for_each(ensure_updated)
        };
        let listed = eventually(async || Ok(maps.list(&ListParams::default()).await?)).await?;
        compare("list", listed.iter().collect())?;
        eventually(async || compare("watch", watched.state().iter().map(AsRef::as_ref).collect())).await?;
        watch.abort();
        println!(
            "{} acknowledged writes, none lost; {} attempts were repeated, and the slowest request took {:.0?}",
            4 * steps + steps.saturating_sub(KEPT),
            self.repeated,
            self.slowest
        );
        Ok(())
    }

    /// Creates and updates a ConfigMap, renews a Lease, and publishes an Event, which gets a lease of etcd. Then it checks and
    /// deletes the oldest ConfigMap.
    async fn step(&mut self, number: u64) -> Result<()> {
        let (ns, new) = (self.ns.clone(), name(number));
        let (maps, leases, events) = (ns.api::<ConfigMap>(), ns.api::<Lease>(), ns.api::<Event>());
        let (post, delete) = (PostParams::default(), DeleteParams::default());
        let (patch, apply) = (PatchParams::default(), PatchParams::apply("soak"));

        let map = from_value(json!({"metadata": {"name": new}, "data": {"filler": new.repeat(200)}}))?;
        self.request(Some(409), || maps.create(&post, &map)).await?;
        let update = Patch::Merge(json!({"data": {"updated": ""}}));
        self.request(None, || maps.patch(&new, &patch, &update)).await?;
        let renewal = Patch::Apply(json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "holder"},
            "spec": {"holderIdentity": new},
        }));
        self.request(None, || leases.patch("holder", &apply, &renewal))
            .await?;
        let event = from_value(json!({"metadata": {"name": new}, "involvedObject": {"namespace": ns.name}}))?;
        self.request(Some(409), || events.create(&post, &event)).await?;

        if let Some(old) = number.checked_sub(KEPT).map(name) {
            let found = self.request(None, || maps.get(&old)).await?;
            found.iter().try_for_each(ensure_updated)?;
            self.request(Some(404), || maps.delete(&old, &delete)).await?;
        }
        Ok(())
    }

    /// Repeats a request until it is served. `done_before` is the status which says that an earlier attempt has taken effect.
    async fn request<T, F>(&mut self, done_before: Option<u16>, send: impl Fn() -> F) -> Result<Option<T>>
    where
        F: Future<Output = kube::Result<T>>,
    {
        let (begun, mut is_repeated) = (Instant::now(), false);
        let answer = loop {
            match timeout(RESPONSE_TIMEOUT, send()).await {
                Ok(Ok(answer)) => break Some(answer),
                Ok(Err(kube::Error::Api(status))) if is_repeated && done_before == Some(status.code) => {
                    break None;
                }
                Ok(Err(kube::Error::Api(status))) if matches!(status.code, 400 | 404 | 422) => {
                    anyhow::bail!("the request is invalid, or its object is lost: {status}")
                }
                failed => ensure!(
                    begun.elapsed() < WAIT_TIMEOUT,
                    "not served: {:?}",
                    failed.map(Result::err)
                ),
            }
            is_repeated = true;
            self.repeated += 1;
            sleep(PAUSE).await;
        };
        self.slowest = self.slowest.max(begun.elapsed());
        Ok(answer)
    }
}

fn name(number: u64) -> String {
    format!("object-{number}")
}

fn ensure_updated(map: &ConfigMap) -> Result<()> {
    let is_updated = map.data.iter().any(|data| data.contains_key("updated"));
    ensure!(is_updated, "the update of {} is lost", map.name_any());
    Ok(())
}
