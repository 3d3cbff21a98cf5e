//! Requests to a member: to its etcd, and to the API and the metrics of its steward.

use std::time::Duration;

use anyhow::{Context as _, anyhow};
use etcd_client::{Client, GetOptions, GetResponse};
use serde_json::Value;
use steward_proto::{
    v1 as proto,
    v1::{
        maintenance_service_client::MaintenanceServiceClient, members_service_client::MembersServiceClient,
        snapshots_service_client::SnapshotsServiceClient,
    },
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use tonic::{Status, transport::Channel};

use super::Member;

const HTTP_TIMEOUT: Duration = Duration::from_mins(5);

/// Requests to etcd.
impl Member {
    pub async fn client(&self) -> anyhow::Result<Client> {
        Ok(Client::connect([self.client_url()], None).await?)
    }

    /// A linearizable read. etcd fails those that wait while a leader is elected, and clients repeat them.
    async fn read(&self, key: &str, options: Option<GetOptions>) -> anyhow::Result<GetResponse> {
        let mut client = self.client().await?;
        loop {
            match client.get(key, options.clone()).await {
                Err(etcd_client::Error::GRpcStatus(status))
                    if ["leader changed", "request timed out"]
                        .iter()
                        .any(|lost| status.message().contains(lost)) => {}
                read => return Ok(read?),
            }
        }
    }

    /// ID of the cluster that the member serves. Fails unless it answers a linearizable read.
    pub async fn cluster_id(&self) -> anyhow::Result<u64> {
        let read = async {
            let response = self.read("any", None).await?;
            Ok(response.header().context("a header")?.cluster_id())
        };
        timeout(Duration::from_secs(10), read)
            .await
            .map_err(|_| anyhow!("{} doesn't answer", self.name))?
    }

    /// The member's ID in its cluster.
    pub async fn id(&self) -> anyhow::Result<u64> {
        let response = self.client().await?.status().await?;
        Ok(response.header().context("a header")?.member_id())
    }

    /// Size of the database file, in bytes.
    pub async fn db_size(&self) -> anyhow::Result<i64> {
        Ok(self.client().await?.status().await?.db_size())
    }

    /// Number of keys with a prefix.
    pub async fn count_keys(&self, prefix: &str) -> anyhow::Result<i64> {
        let options = GetOptions::new().with_prefix().with_count_only();
        let response = self.read(prefix, Some(options)).await?;
        Ok(response.count())
    }

    /// A value of etcd's own metrics, by name and labels as they are exposed.
    pub async fn etcd_metric(&self, series: &str) -> anyhow::Result<f64> {
        metric(self.ports.metrics, series).await
    }
}

/// Requests to the steward.
impl Member {
    /// Calls the HTTP API. Returns the status, and the body as JSON if it is.
    pub async fn call(&self, method: &str, path: &str) -> anyhow::Result<(u16, Value)> {
        let (status, body) = http_request(self.ports.api, method, path).await?;
        Ok((status, serde_json::from_str(&body).unwrap_or(Value::String(body))))
    }

    /// A value of the steward's metrics, by name and labels as they are exposed.
    pub async fn metric(&self, series: &str) -> anyhow::Result<f64> {
        metric(self.ports.health, series).await
    }

    /// The status that the steward reports for its own member.
    pub async fn get_member(&self) -> anyhow::Result<proto::Member> {
        let mut members = MembersServiceClient::connect(self.api_url()).await?;
        let response = members.get_member(proto::GetMemberRequest {}).await?;
        response.into_inner().member.context("a member")
    }

    /// The status of all members, of which the steward asks their own stewards.
    pub async fn list_members(&self) -> anyhow::Result<Vec<proto::Member>> {
        let mut members = MembersServiceClient::connect(self.api_url()).await?;
        let response = members.list_members(proto::ListMembersRequest {}).await?;
        Ok(response.into_inner().members)
    }

    /// Has the steward move the leadership away from its member.
    pub async fn move_leader(&self) -> anyhow::Result<Result<proto::MoveLeaderResponse, Status>> {
        let mut members = MembersServiceClient::connect(self.api_url()).await?;
        let response = members.move_leader(proto::MoveLeaderRequest {}).await;
        Ok(response.map(tonic::Response::into_inner))
    }

    /// Has the steward remove another member from the cluster. Returns whether the cluster listed it.
    pub async fn remove_member(&self, name: &str) -> anyhow::Result<Result<bool, Status>> {
        let mut members = MembersServiceClient::connect(self.api_url()).await?;
        let name = name.to_owned();
        let response = members.remove_member(proto::RemoveMemberRequest { name }).await;
        Ok(response.map(|response| response.into_inner().removed))
    }

    /// Has the steward move the clients of its member to the others, or let them come back.
    pub async fn drain(&self, release: bool) -> anyhow::Result<proto::DrainState> {
        let mut members = MembersServiceClient::connect(self.api_url()).await?;
        Ok(members
            .drain(proto::DrainRequest { release })
            .await?
            .get_ref()
            .state())
    }

    /// Has the steward stop its etcd, or start it again.
    pub async fn hold_etcd(&self, action: proto::HoldAction) -> anyhow::Result<proto::HoldEtcdResponse> {
        let mut members = MembersServiceClient::connect(self.api_url()).await?;
        let request = proto::HoldEtcdRequest {
            action: action.into(),
        };
        Ok(members.hold_etcd(request).await?.into_inner())
    }

    /// Has the steward enable etcd's downgrade. Returns the members whose data isn't converted yet.
    pub async fn enable_downgrade(&self, version: &str) -> anyhow::Result<Result<Vec<String>, Status>> {
        let mut maintenance = MaintenanceServiceClient::connect(self.api_url()).await?;
        let version = version.to_owned();
        let response = maintenance
            .enable_downgrade(proto::EnableDowngradeRequest { version })
            .await;
        Ok(response.map(|response| response.into_inner().unconverted_members))
    }

    pub async fn cancel_downgrade(&self) -> anyhow::Result<()> {
        let mut maintenance = MaintenanceServiceClient::connect(self.api_url()).await?;
        maintenance
            .cancel_downgrade(proto::CancelDowngradeRequest {})
            .await?;
        Ok(())
    }

    /// Reason and message of one of the member's conditions.
    pub async fn condition(&self, type_: &str) -> anyhow::Result<(String, String)> {
        let conditions = self.get_member().await?.conditions;
        let found = conditions.iter().find(|condition| condition.r#type == type_);
        let found = found.with_context(|| format!("no condition {type_} among {conditions:?}"))?;
        Ok((found.reason.clone(), found.message.clone()))
    }

    pub async fn backup_status(&self) -> anyhow::Result<proto::GetBackupStatusResponse> {
        let request = proto::GetBackupStatusRequest {};
        let response = self.snapshots_client().await?.get_backup_status(request).await?;
        Ok(response.into_inner())
    }

    pub async fn snapshots_client(&self) -> anyhow::Result<SnapshotsServiceClient<Channel>> {
        Ok(SnapshotsServiceClient::connect(self.api_url()).await?)
    }
}

async fn metric(port: u16, series: &str) -> anyhow::Result<f64> {
    let (_, text) = http_request(port, "GET", "/metrics").await?;
    let mut values = text
        .lines()
        .filter_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    Ok(values
        .next()
        .with_context(|| format!("no metric {series}"))?
        .parse()?)
}

/// Sends a request over plain HTTP. Returns the status and the body.
async fn http_request(port: u16, method: &str, path: &str) -> anyhow::Result<(u16, String)> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    let request = format!("{method} {path} HTTP/1.1\r\nhost: 127.0.0.1:{port}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    timeout(HTTP_TIMEOUT, stream.read_to_string(&mut response)).await??;
    let (head, body) = response.split_once("\r\n\r\n").context("a response")?;
    let status = head.split(' ').nth(1).context("a status")?.parse()?;
    Ok((status, body.to_owned()))
}
