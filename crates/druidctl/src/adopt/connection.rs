//! Calls etcd in a pod through the API server, as `kubectl port-forward` would, without a port on this machine. Another
//! etcd has no steward to ask, and a password in the arguments of etcdctl would reach the audit log.

use std::{collections::BTreeMap, error::Error, io, iter, sync::Arc, time::Duration};

use etcd_client::{Channel, Client, GetOptions, ResponseHeader, StatusResponse};
use futures::future::{join_all, ready};
use go_net::tls::{self, Identity};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::{
    io::{AsyncReadExt as _, DuplexStream},
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_util::either::Either;
use tower::{BoxError, service_fn};

use super::{
    credentials::Token,
    facts::{Cluster, Member, Serving},
};
use crate::{scope::Scope, tunnel::forward};

/// Longer than etcd waits for a quorum, so that its own error is shown.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a server gets to refuse a certificate. With TLS 1.3, it does that after the client has ended its handshake.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);

/// How to get in at any member.
pub(super) struct Access {
    pub(super) port: u16,
    /// User and password.
    pub(super) login: Option<(String, String)>,
    pub(super) certificates: Option<Certificates>,
}

/// In PEM.
pub(super) struct Certificates {
    pub(super) ca: String,
    pub(super) certificate: String,
    pub(super) key: String,
}

pub(super) struct Endpoint {
    pub(super) pod: String,
    /// The name that its certificate must have.
    pub(super) host: String,
}

/// The connections to the members that served when they were last asked, by pod. A new one has etcd check the password.
#[derive(Default)]
pub(super) struct Sessions(BTreeMap<String, Session>);

struct Session {
    client: Client,
    token: Option<Token>,
}

struct Answer {
    status: StatusResponse,
    members: Vec<etcd_client::Member>,
    users: Vec<String>,
}

impl Sessions {
    /// Asks all members at once. If none answers, the error has the cause of the first.
    pub(super) async fn survey(
        &mut self,
        scope: &Scope,
        access: &Access,
        endpoints: &[Endpoint],
    ) -> Result<Cluster, String> {
        let mut earlier = std::mem::take(&mut self.0);
        let asking = endpoints.iter().map(|endpoint| {
            let session = earlier.remove(&endpoint.pod);
            async move {
                // The token may have expired, or the pod been replaced.
                if let Some(session) = session
                    && let Ok(answered) = call(session.ask()).await
                {
                    return Ok(answered);
                }
                call(Session::open(scope, access, endpoint)).await
            }
        });
        let (mut answers, mut faults) = (Vec::new(), BTreeMap::new());
        for (Endpoint { pod, .. }, result) in endpoints.iter().zip(join_all(asking).await) {
            match result {
                Ok((session, answer)) => {
                    self.0.insert(pod.clone(), session);
                    answers.push((pod.as_str(), answer));
                }
                Err(cause) => drop(faults.insert(pod.clone(), cause)),
            }
        }
        describe(
            &answers,
            faults,
            self.0.values().find_map(|session| session.token),
        )
    }

    pub(super) async fn move_leader(&mut self, pod: &str, to: u64) -> Result<(), String> {
        let leader = self.0.get_mut(pod).ok_or("the leader doesn't answer")?;
        call(async { Ok(leader.client.move_leader(to).await.map(drop)?) }).await
    }

    /// Removes a member. One member may take a connected peer for inactive, and refuse (etcd-io/etcd#14523), so each is
    /// asked in turn.
    pub(super) async fn remove_member(&mut self, id: u64) -> Result<(), String> {
        let mut result = Err("no member answers".to_owned());
        for session in self.0.values_mut() {
            result = call(async { Ok(session.client.member_remove(id).await.map(drop)?) }).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }
}

fn describe(
    answers: &[(&str, Answer)],
    faults: BTreeMap<String, String>,
    token: Option<Token>,
) -> Result<Cluster, String> {
    let header = |answer: &Answer, field: fn(&ResponseHeader) -> u64| answer.status.header().map(field);
    let (pod, newest) = answers
        .iter()
        .max_by_key(|(_, answer)| answer.status.raft_applied_index())
        .ok_or_else(|| {
            faults.first_key_value().map_or_else(
                || "no member has a pod".to_owned(),
                |(pod, cause)| format!("{pod}: {cause}"),
            )
        })?;
    let cluster = |answer| header(answer, ResponseHeader::cluster_id);
    if let Some((other, _)) = answers
        .iter()
        .find(|(_, answer)| cluster(answer) != cluster(newest))
    {
        return Err(format!("pods {pod} and {other} belong to different clusters"));
    }
    let members = newest.members.iter().map(|listed| {
        let own = answers
            .iter()
            .find(|(_, answer)| header(answer, ResponseHeader::member_id) == Some(listed.id()));
        Member {
            id: listed.id(),
            name: listed.name().to_owned(),
            peer_urls: listed.peer_urls().to_vec(),
            client_urls: listed.client_urls().to_vec(),
            is_learner: listed.is_learner(),
            serving: own.map(|(pod, answer)| Serving {
                pod: (*pod).to_owned(),
                version: answer.status.version().to_owned(),
            }),
        }
    });
    // During an election, etcd also lists "no leader" here.
    let errors = newest.status.errors().iter();
    Ok(Cluster {
        id: cluster(newest).unwrap_or_default(),
        members: members.collect(),
        users: newest.users.clone(),
        leader: newest.status.leader(),
        faults,
        alarms: errors.filter(|error| error.contains("alarm:")).cloned().collect(),
        token,
    })
}

impl Session {
    /// Connects, and asks for the first time.
    async fn open(scope: &Scope, access: &Access, endpoint: &Endpoint) -> Result<(Self, Answer), BoxError> {
        let ask = async |stream| Self::sign_in(stream, access, endpoint).await?.ask().await;
        forward(scope, &endpoint.pod, access.port, ask).await
    }

    async fn sign_in(stream: DuplexStream, access: &Access, endpoint: &Endpoint) -> Result<Self, BoxError> {
        let mut stream = Some(TokioIo::new(match &access.certificates {
            None => Either::Left(stream),
            Some(certificates) => {
                Either::Right(Box::pin(certificates.connect(stream, endpoint, b"h2")).await?)
            }
        }));
        let connector = service_fn(move |_| {
            ready(
                stream
                    .take()
                    .ok_or_else(|| io::Error::other("the connection has ended")),
            )
        });
        let channel = tonic::transport::Endpoint::from_static("http://localhost")
            .connect_with_connector(connector)
            .await?;
        let mut client = Client::from_channel(Channel::Tonic(channel), None).await?;
        let Some((user, password)) = access.login.clone() else {
            return Ok(Self { client, token: None });
        };
        let token = match client.auth_client().authenticate(user, password).await {
            // Authentication is off.
            Err(etcd_client::Error::GRpcStatus(status))
                if status.code() == tonic::Code::FailedPrecondition =>
            {
                None
            }
            // Of etcd's two types, only a JWT has three parts.
            signed_in => Some(if signed_in?.token().split('.').count() == 3 {
                Token::Jwt
            } else {
                Token::Simple
            }),
        };
        if token.is_some() {
            client.update_user(access.login.clone()).await?;
        }
        Ok(Self { client, token })
    }

    #[expect(clippy::disallowed_methods, reason = "the read before it makes the list linearizable")]
    async fn ask(mut self) -> Result<(Self, Answer), BoxError> {
        while let Err(error) = self
            .client
            .get([0_u8], Some(GetOptions::new().with_count_only()))
            .await
        {
            // etcd fails the reads that are in flight when a user or the leader changes, and expects its clients to
            // repeat them. A change of users also voids a JWT.
            let message = error.to_string();
            if message.contains("etcdserver: revision of auth store is old") {
                self.client.refresh_token().await?;
            } else if !message.contains("etcdserver: leader changed") {
                return Err(error.into());
            }
        }
        // The status comes first, so that the list is at least as new as its index.
        let status = self.client.status().await?;
        let members = self.client.member_list().await?.members().to_vec();
        // Like a change of the members, this needs the role `root`.
        let users = self.client.user_list().await?.users().to_vec();
        Ok((
            self,
            Answer {
                status,
                members,
                users,
            },
        ))
    }
}

impl Certificates {
    async fn connect(
        &self,
        stream: DuplexStream,
        endpoint: &Endpoint,
        protocol: &[u8],
    ) -> Result<TlsStream<DuplexStream>, BoxError> {
        let identity = Identity::new(tls::Certificates::from_pem(&self.certificate)?, &self.key)?;
        let mut config = tls::client_config(tls::Certificates::from_pem(&self.ca)?, Some(identity))?;
        config.alpn_protocols = vec![protocol.to_vec()];
        let name = ServerName::try_from(endpoint.host.clone())?;
        Ok(TlsConnector::from(Arc::new(config)).connect(name, stream).await?)
    }

    /// Fails unless the port for peers and the owner of these certificates accept each other. No message is sent.
    ///
    /// etcd then closes the connection without an alert, because the certificate doesn't name the address that it comes from.
    pub(super) async fn greet_peer(
        &self,
        scope: &Scope,
        endpoint: &Endpoint,
        port: u16,
    ) -> Result<(), String> {
        let greet = async |stream| {
            let mut stream = Box::pin(self.connect(stream, endpoint, b"http/1.1")).await?;
            match timeout(REFUSAL_TIMEOUT, stream.read_u8()).await {
                Ok(Err(alert)) if alert.kind() == io::ErrorKind::InvalidData => Err(alert.into()),
                _ => Ok(()),
            }
        };
        call(forward(scope, &endpoint.pod, port, greet)).await
    }
}

/// Adds a deadline, and reduces an error to its cause.
async fn call<T>(work: impl Future<Output = Result<T, BoxError>>) -> Result<T, String> {
    let result = timeout(CALL_TIMEOUT, Box::pin(work)).await;
    result
        .map_err(|_| format!("no answer within {CALL_TIMEOUT:?}"))?
        .map_err(|error| {
            let first: &(dyn Error + 'static) = match error.downcast_ref() {
                Some(etcd_client::Error::GRpcStatus(status)) if status.source().is_none() => {
                    return status.message().to_owned();
                }
                Some(etcd_client::Error::GRpcStatus(status)) => status,
                _ => &*error,
            };
            iter::successors(Some(first), |&cause| cause.source())
                .last()
                .unwrap_or(first)
                .to_string()
        })
}
