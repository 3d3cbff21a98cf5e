//! gRPC over mTLS with the certificate that the etcd-controller issued to the controllers.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::StreamExt as _;
use hyper_util::client::legacy::connect::HttpConnector;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::{
    Api, Client,
    runtime::{WatchStreamExt as _, watcher},
};
use parking_lot::Mutex;
use steward_proto::v1::{
    keys_service_client::KeysServiceClient, maintenance_service_client::MaintenanceServiceClient,
    members_service_client::MembersServiceClient, operations_service_client::OperationsServiceClient,
    snapshots_service_client::SnapshotsServiceClient, users_service_client::UsersServiceClient,
};
use tokio::{sync::watch, time::Instant};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tracing::{info, warn};

use crate::{
    StewardError,
    locator::Target,
    traced::{TraceContext, TracedChannel},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection is pinged after this long without traffic, and closed if the answer takes as long again.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// An unused connection is dropped after this time: its Etcd may be gone.
const MAX_UNUSED: Duration = Duration::from_mins(5);
/// How many connections are kept. Each holds buffers, and a controller that starts may call every steward of its fleet.
const MAX_CONNECTIONS: usize = 64;

/// The controllers' certificate with its key, and the authority that signs the stewards' certificates. All
/// PEM.
#[derive(Clone, PartialEq, Eq)]
struct ClientIdentity {
    ca: Vec<u8>,
    certificate: Vec<u8>,
    key: Vec<u8>,
}

struct Connection {
    identity: ClientIdentity,
    channel: Channel,
    last_used: Instant,
}

/// The connections that were used last. A call or a stream that runs keeps its connection open, also after it is
/// dropped here.
#[derive(Default)]
struct Connections {
    by_target: HashMap<Target, Connection>,
}

impl Connections {
    fn drop_unused(&mut self, now: Instant) {
        self.by_target
            .retain(|_, connection| now - connection.last_used < MAX_UNUSED);
    }

    /// Drops the least recently used connection if there are too many.
    fn insert(&mut self, target: Target, connection: Connection) {
        if self.by_target.len() >= MAX_CONNECTIONS
            && let Some((oldest, _)) = self.by_target.iter().min_by_key(|(_, kept)| kept.last_used)
        {
            self.by_target.remove(&oldest.clone());
        }
        self.by_target.insert(target, connection);
    }
}

/// Connections to stewards. They are kept while they are used, and until the controllers' certificate changes.
#[derive(Clone)]
pub struct StewardClient {
    secret: String,
    identity: watch::Receiver<Option<ClientIdentity>>,
    channels: Arc<Mutex<Connections>>,
}

impl std::fmt::Debug for StewardClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StewardClient")
            .field("secret", &self.secret)
            .finish_non_exhaustive()
    }
}

impl StewardClient {
    /// Uses the certificate in the Secret `namespace/secret`, and watches it for a new one.
    pub fn new(client: Client, namespace: &str, secret: &str) -> Self {
        let (sender, identity) = watch::channel(None);
        let api = Api::<Secret>::namespaced(client, namespace);
        tokio::spawn(watch_identity(api, secret.to_owned(), sender));
        Self {
            secret: format!("{namespace}/{secret}"),
            identity,
            channels: Arc::default(),
        }
    }

    pub(crate) fn snapshots(
        &self,
        target: &Target,
    ) -> Result<SnapshotsServiceClient<TracedChannel>, StewardError> {
        Ok(SnapshotsServiceClient::with_interceptor(
            self.channel(target)?,
            TraceContext,
        ))
    }

    pub(crate) fn members(
        &self,
        target: &Target,
    ) -> Result<MembersServiceClient<TracedChannel>, StewardError> {
        Ok(MembersServiceClient::with_interceptor(
            self.channel(target)?,
            TraceContext,
        ))
    }

    pub(crate) fn keys(&self, target: &Target) -> Result<KeysServiceClient<TracedChannel>, StewardError> {
        Ok(KeysServiceClient::with_interceptor(
            self.channel(target)?,
            TraceContext,
        ))
    }

    pub(crate) fn maintenance(
        &self,
        target: &Target,
    ) -> Result<MaintenanceServiceClient<TracedChannel>, StewardError> {
        Ok(MaintenanceServiceClient::with_interceptor(
            self.channel(target)?,
            TraceContext,
        ))
    }

    pub(crate) fn operations(
        &self,
        target: &Target,
    ) -> Result<OperationsServiceClient<TracedChannel>, StewardError> {
        Ok(OperationsServiceClient::with_interceptor(
            self.channel(target)?,
            TraceContext,
        ))
    }

    pub(crate) fn users(&self, target: &Target) -> Result<UsersServiceClient<TracedChannel>, StewardError> {
        Ok(UsersServiceClient::with_interceptor(
            self.channel(target)?,
            TraceContext,
        ))
    }

    fn channel(&self, target: &Target) -> Result<Channel, StewardError> {
        let identity = self
            .identity
            .borrow()
            .clone()
            .ok_or_else(|| StewardError::NoIdentity(self.secret.clone()))?;
        let target = &Target {
            direct: target.direct.filter(|(_, expiry)| Timestamp::now() < *expiry),
            ..target.clone()
        };
        let mut channels = self.channels.lock();
        let now = Instant::now();
        channels.drop_unused(now);
        if let Some(connection) = channels.by_target.get_mut(target)
            && connection.identity == identity
        {
            connection.last_used = now;
            return Ok(connection.channel.clone());
        }
        let channel = connect(target, &identity).map_err(|source| StewardError::Connection {
            address: target.address.clone(),
            source,
        })?;
        channels.insert(
            target.clone(),
            Connection {
                identity,
                channel: channel.clone(),
                last_used: now,
            },
        );
        Ok(channel)
    }
}

async fn watch_identity(api: Api<Secret>, name: String, sender: watch::Sender<Option<ClientIdentity>>) {
    let only = watcher::Config::default().fields(&format!("metadata.name={name}"));
    let mut secrets = watcher(api, only).default_backoff().touched_objects().boxed();
    while let Some(secret) = secrets.next().await {
        let new = match secret {
            Ok(secret) => identity_in(&secret),
            Err(error) => {
                warn!(secret = name, %error, "failed to watch the controllers' certificate, retrying");
                continue;
            }
        };
        // A Secret that was deleted or lacks a key doesn't end connections that work.
        if new.is_some() && *sender.borrow() != new {
            info!(secret = name, "using the controllers' certificate");
            sender.send_replace(new);
        }
    }
}

fn identity_in(secret: &Secret) -> Option<ClientIdentity> {
    let data = secret.data.as_ref()?;
    let get = |key: &str| data.get(key).map(|bytes| bytes.0.clone());
    Some(ClientIdentity {
        ca: get("ca.crt")?,
        certificate: get("tls.crt")?,
        key: get("tls.key")?,
    })
}

fn connect(target: &Target, identity: &ClientIdentity) -> Result<Channel, tonic::transport::Error> {
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(&identity.ca))
        .identity(Identity::from_pem(&identity.certificate, &identity.key))
        .domain_name(&target.server_name);
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    let address = target
        .direct
        .map_or_else(|| target.address.clone(), |(address, _)| address.to_string());
    Ok(Endpoint::from_shared(format!("https://{address}"))?
        .tls_config(tls)?
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(CALL_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_INTERVAL)
        // With a connector of its own, the endpoint limits the time of the TLS handshake too.
        .connect_with_connector_lazy(tcp))
}

#[cfg(test)]
mod tests {
    use steward_proto::v1::CreateSnapshotRequest;
    use tokio::net::TcpListener;

    use super::*;
    use crate::{Location, backup_owner::create_snapshot};

    fn client() -> StewardClient {
        let pair = rcgen::generate_simple_self_signed(["x".to_owned()]).unwrap();
        let certificate = pair.cert.pem().into_bytes();
        let identity = ClientIdentity {
            ca: certificate.clone(),
            certificate,
            key: pair.signing_key.serialize_pem().into_bytes(),
        };
        StewardClient {
            secret: String::new(),
            identity: watch::channel(Some(identity)).1,
            channels: Arc::default(),
        }
    }

    /// As those of a node that was lost or hangs.
    #[tokio::test]
    async fn stewards_that_never_answer_are_passed_over() {
        let (mut stewards, mut connections) = (Vec::new(), Vec::new());
        for pod in ["a", "b"] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            stewards.push(Location {
                pod: pod.to_owned(),
                target: Target {
                    address: listener.local_addr().unwrap().to_string(),
                    server_name: "x".to_owned(),
                    direct: None,
                },
            });
            connections.push(tokio::spawn(async move { listener.accept().await.unwrap() }));
        }
        let (client, request) = (client(), CreateSnapshotRequest::default());
        let call = create_snapshot(&client, &stewards, &request);
        let ended = tokio::time::timeout(Duration::from_mins(1), call).await.unwrap();
        assert!(ended.unwrap_err().is_unreachable());
        for connection in connections {
            assert!(connection.is_finished(), "both were asked");
        }
    }

    #[tokio::test]
    async fn the_address_of_a_pod_is_dialed_until_it_expires() {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (named, pod, client) = (bind().await, bind().await, client());
        for (expiry, expected) in [(Timestamp::MAX, "pod"), (Timestamp::now(), "name")] {
            let target = Target {
                address: named.local_addr().unwrap().to_string(),
                server_name: "x".to_owned(),
                direct: Some((pod.local_addr().unwrap(), expiry)),
            };
            let dialed = tokio::select! {
                _ = pod.accept() => "pod",
                _ = named.accept() => "name",
                _ = crate::MembersApi::list_members(&client, &target) => "nothing",
            };
            assert_eq!(dialed, expected);
        }
    }

    fn named(name: &impl ToString) -> Target {
        Target {
            address: "127.0.0.1:0".to_owned(),
            server_name: format!("steward-{}", name.to_string()),
            direct: None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unused_connections_are_dropped() {
        let client = client();
        for name in ["gone", "used", "used"] {
            client.channel(&named(&name)).unwrap();
            tokio::time::advance(MAX_UNUSED / 2).await;
        }
        assert_eq!(client.channels.lock().by_target.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_connections_that_were_used_last_are_kept() {
        let client = client();
        for number in 0..2 * MAX_CONNECTIONS {
            for target in [named(&"busy"), named(&number)] {
                client.channel(&target).unwrap();
                tokio::time::advance(Duration::from_millis(1)).await;
            }
        }
        let kept = &client.channels.lock().by_target;
        assert_eq!(kept.len(), MAX_CONNECTIONS);
        assert!(kept.contains_key(&named(&"busy")) && !kept.contains_key(&named(&0)));
    }
}
