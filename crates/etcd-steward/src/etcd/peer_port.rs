//! Requests to the peer port of a member. etcd checks only the peer certificate there, and no users, so these requests
//! work during a lock-out.

use std::{io, sync::Arc};

use api::steward::tls;
use etcd_backup::etcd::Tls;
use etcd_client::{Member, proto::PbMember};
use prost::Message;
use rustls::{ClientConfig, pki_types::ServerName};
use serde::Deserialize;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::TlsConnector;

use super::{CALL_TIMEOUT, Connector, host_port};
use crate::etcd_config::peer_scheme;

const CLUSTER_HEADER: &str = "X-Etcd-Cluster-ID";
const NO_CONTENT: &str = "204";
/// `raftpb.MsgProp`, with which a follower passes a write on to its leader.
const PROPOSAL: i32 = 2;
/// The size limit of an answer, in bytes. A list of members has a few KiB.
const MAX_ANSWER: u64 = 1 << 20;

#[derive(Debug)]
pub struct PeerPort {
    /// `host:port`.
    address: String,
    tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
    /// The ID of the cluster that has to answer, in hexadecimal.
    cluster_id: String,
}

impl PeerPort {
    /// `url` is a peer URL of the member. The scheme is that of the running etcd.
    pub async fn new(connector: &Connector, url: &str, cluster_id: String) -> io::Result<Self> {
        let address = host_port(url).ok_or_else(|| io::Error::other(format!("no port in {url}")))?;
        let running = connector
            .running
            .as_ref()
            .and_then(|running| running.options().ok());
        let mut secured = None;
        if running.as_ref().and_then(peer_scheme) == Some("https") {
            let [ca, certificate, key] =
                [tls::PEER_CA, tls::PEER_CERT, tls::PEER_KEY].map(|file| connector.tls.join(file));
            let read = Tls::read(&ca, Some((&certificate, &key))).await;
            let host = address.rsplit_once(':').map_or("", |(host, _)| host);
            let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
            secured = Some((
                read.map_err(io::Error::other)?.for_http1(),
                name.map_err(io::Error::other)?,
            ));
        }
        Ok(Self {
            address,
            tls: secured,
            cluster_id,
        })
    }

    /// The members that this one knows.
    pub async fn members(&self) -> io::Result<Vec<Member>> {
        let listed: Vec<ListedMember> = serde_json::from_str(&self.request("GET /members", "", &[]).await?)?;
        let member = |listed: ListedMember| {
            Member(PbMember {
                id: listed.id,
                name: listed.name,
                peer_ur_ls: listed.peer_urls,
                client_ur_ls: listed.client_urls,
                is_learner: listed.is_learner,
            })
        };
        Ok(listed.into_iter().map(member).collect())
    }

    /// The version of the etcd that listens at a peer URL. etcd doesn't name its cluster in this answer.
    pub async fn version_at(connector: &Connector, url: &str) -> io::Result<String> {
        let port = Self::new(connector, url, String::new()).await?;
        let (_, body) = port.send("GET /version", "", &[]).await?;
        Ok(serde_json::from_str::<Versions>(&body)?.etcdserver)
    }

    /// Has the member with this ID propose an entry for the Raft log. As with any proposal, the entry may get lost. `version`
    /// is that of its etcd.
    pub async fn propose(&self, member_id: u64, version: &str, data: Vec<u8>) -> io::Result<()> {
        let message = RaftMessage {
            kind: PROPOSAL,
            to: member_id,
            from: member_id,
            entries: vec![Entry { kind: 0, data }],
        };
        let cluster = &self.cluster_id;
        let headers = format!(
            "{CLUSTER_HEADER}: {cluster}\r\nX-Server-Version: {version}\r\nX-Min-Cluster-Version: 3.0.0\r\n"
        );
        self.request("POST /raft", &headers, &message.encode_to_vec())
            .await
            .map(drop)
    }

    /// Sends a request, and returns the body of the answer. Fails if another cluster answers.
    async fn request(&self, line: &str, headers: &str, body: &[u8]) -> io::Result<String> {
        let (head, body) = self.send(line, headers, body).await?;
        let own = format!("{CLUSTER_HEADER}: {}", self.cluster_id);
        if !head.lines().any(|header| header.eq_ignore_ascii_case(&own)) {
            let address = &self.address;
            return Err(io::Error::other(format!("another cluster answers at {address}")));
        }
        Ok(body)
    }

    /// Sends a request, and returns the head and the body of the answer. It uses HTTP/1.0, so that the body isn't chunked.
    async fn send(&self, line: &str, headers: &str, body: &[u8]) -> io::Result<(String, String)> {
        let (address, length) = (&self.address, body.len());
        let head = format!("{line} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {length}\r\n{headers}\r\n");
        let request = [head.as_bytes(), body].concat();
        let answer = timeout(CALL_TIMEOUT, async {
            let stream = TcpStream::connect(address).await?;
            let Some((config, name)) = self.tls.clone() else {
                return exchange(stream, &request).await;
            };
            exchange(TlsConnector::from(config).connect(name, stream).await?, &request).await
        });
        let answer = Box::pin(answer).await??;
        let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_default();
        let status = head.split(' ').nth(1).unwrap_or_default();
        if !status.starts_with('2') {
            return Err(io::Error::other(format!(
                "{line} at {address}: status {status}: {}",
                body.trim()
            )));
        }
        Ok((head.to_owned(), body.to_owned()))
    }
}

/// Sends `request`, and reads the head and the one-line body of the answer. It doesn't read to the end of the stream,
/// because etcd may close the connection only seconds later.
async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &[u8]) -> io::Result<String> {
    stream.write_all(request).await?;
    stream.flush().await?;
    let (mut reader, mut answer) = (BufReader::new(stream.take(MAX_ANSWER)), String::new());
    while reader.read_line(&mut answer).await? > 0 && !answer.ends_with("\r\n\r\n") {}
    if answer.split(' ').nth(1) != Some(NO_CONTENT) {
        // The version has no line end, but is short enough to come with its length.
        let length = answer
            .lines()
            .find_map(|header| header.strip_prefix("Content-Length: ")?.parse::<u64>().ok());
        let mut body = reader.take(length.unwrap_or(MAX_ANSWER));
        body.read_line(&mut answer).await?;
    }
    Ok(answer)
}

#[derive(Deserialize)]
struct Versions {
    etcdserver: String,
}

#[derive(Deserialize)]
struct ListedMember {
    id: u64,
    #[serde(default)]
    name: String,
    #[serde(default, rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(default, rename = "clientURLs")]
    client_urls: Vec<String>,
    #[serde(default, rename = "isLearner")]
    is_learner: bool,
}

/// `raftpb.Message`.
#[derive(Message)]
struct RaftMessage {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    to: u64,
    #[prost(uint64, tag = "3")]
    from: u64,
    #[prost(message, repeated, tag = "7")]
    entries: Vec<Entry>,
}

/// `raftpb.Entry`. The leader sets its term and its index.
#[derive(Message)]
struct Entry {
    #[prost(int32, required, tag = "1")]
    kind: i32,
    #[prost(bytes = "vec", tag = "4")]
    data: Vec<u8>,
}
