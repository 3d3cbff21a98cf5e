//! Client certificates and rights for the steward's API.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use api::steward::custom_tls;
use k8s_openapi::ByteString;
use rustls::{
    ClientConfig, RootCertStore,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
};
use steward_proto::v1::{
    CancelDowngradeRequest, CancelOperationRequest, CheckStoreRequest, CompactRequest, CreateSnapshotRequest,
    DefragmentRequest, DrainRequest, EnableDowngradeRequest, GetBackupStatusRequest,
    GetLatestSnapshotsRequest, GetMemberRequest, GetOperationRequest, GetV2DataRequest, HashKeyspaceRequest,
    HoldEtcdRequest, ListMembersRequest, ListOperationsRequest, ListSnapshotsRequest, MoveLeaderRequest,
    RemoveMemberRequest, RestoreKeysRequest, SnapshotType, WaitOperationRequest, WatchOperationRequest,
    keys_service_client::KeysServiceClient, maintenance_service_client::MaintenanceServiceClient,
    members_service_client::MembersServiceClient, operations_service_client::OperationsServiceClient,
    snapshots_service_client::SnapshotsServiceClient,
};
use testkit::{
    member::Member,
    pki::{Authority, CLIENT, Leaf},
    rig::{Rig, Setup},
    steps::expect_error,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tokio_rustls::TlsConnector;
use tonic::{
    Code, Status,
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity},
};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

/// A client of stewards.
pub(super) struct Caller {
    /// CA certificates that it trusts, PEM.
    ca: String,
    identity: Option<Leaf>,
}

impl Caller {
    pub(super) fn new(ca: &Authority, identity: Option<Leaf>) -> Self {
        Self {
            ca: ca.certificate.clone(),
            identity,
        }
    }

    async fn grpc(&self, member: &Member) -> anyhow::Result<Channel> {
        let mut tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(&self.ca))
            .domain_name("localhost");
        if let Some(leaf) = &self.identity {
            tls = tls.identity(Identity::from_pem(&leaf.certificate, &leaf.key));
        }
        Ok(Endpoint::from_shared(member.api_url())?
            .tls_config(tls)?
            .connect()
            .await?)
    }

    /// Status, content type and body of one request.
    pub(super) async fn http(
        &self,
        member: &Member,
        method: &str,
        path: &str,
    ) -> anyhow::Result<(u16, String, String)> {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(self.ca.as_bytes()) {
            roots.add(certificate?)?;
        }
        let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let config = match &self.identity {
            None => builder.with_no_client_auth(),
            Some(leaf) => builder.with_client_auth_cert(
                vec![CertificateDer::from_pem_slice(leaf.certificate.as_bytes())?],
                PrivateKeyDer::from_pem_slice(leaf.key.as_bytes())?,
            )?,
        };
        let stream = TcpStream::connect(("127.0.0.1", member.api_port())).await?;
        let connector = TlsConnector::from(Arc::new(config));
        let mut stream = connector
            .connect(ServerName::try_from("localhost")?, stream)
            .await?;
        let request = format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut answer = Vec::new();
        // Some servers close without a TLS notice.
        let read = stream.read_to_end(&mut answer).await;
        let answer = String::from_utf8(answer)?;
        let Some((head, body)) = answer.split_once("\r\n\r\n") else {
            read?;
            anyhow::bail!("no answer: {answer}");
        };
        let status = head.split(' ').nth(1).context("a status")?.parse()?;
        let type_ = head.lines().find_map(|line| line.strip_prefix("content-type: "));
        Ok((status, type_.unwrap_or_default().to_owned(), body.to_owned()))
    }
}

/// Name and result of a call.
type CallResult = (&'static str, Result<(), Status>);

/// Drops the response of a call.
fn result_of<T>(call: &'static str, answer: Result<T, Status>) -> CallResult {
    (call, answer.map(|_| ()))
}

/// Makes every documented gRPC call, and returns the results.
async fn all_calls(channel: &Channel) -> Vec<CallResult> {
    let mut snapshots = SnapshotsServiceClient::new(channel.clone());
    let full = CreateSnapshotRequest {
        r#type: SnapshotType::Full.into(),
        request_id: "sec-01".to_owned(),
        ..CreateSnapshotRequest::default()
    };
    let created = snapshots.create_snapshot(full).await;
    let id = match &created {
        Ok(created) => created.get_ref().operation.clone().unwrap_or_default().id,
        Err(_) => "any".to_owned(),
    };
    let latest = snapshots.get_latest_snapshots(GetLatestSnapshotsRequest {}).await;
    let listed = snapshots.list_snapshots(ListSnapshotsRequest {}).await;
    let status = snapshots.get_backup_status(GetBackupStatusRequest {}).await;
    let checked = snapshots.check_store(CheckStoreRequest::default()).await;
    let mut answers = vec![
        result_of("CreateSnapshot", created),
        result_of("GetLatestSnapshots", latest),
        result_of("ListSnapshots", listed),
        result_of("GetBackupStatus", status),
        result_of("CheckStore", checked),
    ];
    let mut members = MembersServiceClient::new(channel.clone());
    let own = members.get_member(GetMemberRequest {}).await;
    answers.push(result_of("GetMember", own));
    let all = members.list_members(ListMembersRequest {}).await;
    answers.push(result_of("ListMembers", all));
    let moved = members.move_leader(MoveLeaderRequest {}).await;
    // The only member has nobody to hand over to. That this is the reason shows that the caller has the right.
    let has_no_successor =
        matches!(&moved, Err(status) if status.message().contains("no other member is a serving voter"));
    answers.push(if has_no_successor {
        ("MoveLeader", Ok(()))
    } else {
        result_of("MoveLeader", moved)
    });
    let request = RemoveMemberRequest {
        name: "t1-9".to_owned(),
    };
    let removed = members.remove_member(request).await;
    answers.push(result_of("RemoveMember", removed));
    let held = members.hold_etcd(HoldEtcdRequest::default()).await;
    answers.push(result_of("HoldEtcd", held));
    answers.push(result_of("Drain", members.drain(DrainRequest::default()).await));
    let mut maintenance = MaintenanceServiceClient::new(channel.clone());
    let defragmented = maintenance.defragment(DefragmentRequest::default()).await;
    answers.push(result_of("Defragment", defragmented));
    let compacted = maintenance.compact(CompactRequest::default()).await;
    answers.push(result_of("Compact", compacted));
    let hashed = maintenance.hash_keyspace(HashKeyspaceRequest::default()).await;
    answers.push(result_of("HashKeyspace", hashed));
    let version = "3.5".to_owned();
    let enabled = maintenance
        .enable_downgrade(EnableDowngradeRequest { version })
        .await;
    answers.push(result_of("EnableDowngrade", enabled));
    let cancelled = maintenance.cancel_downgrade(CancelDowngradeRequest {}).await;
    answers.push(result_of("CancelDowngrade", cancelled));
    answers.push(result_of(
        "GetV2Data",
        maintenance.get_v2_data(GetV2DataRequest {}).await,
    ));
    let mut preview = RestoreKeysRequest::default();
    (preview.point.get_or_insert_default().revision, preview.r#async) = (Some(1), true);
    let restored = KeysServiceClient::new(channel.clone())
        .restore_keys(preview)
        .await;
    answers.push(result_of("RestoreKeys", restored));
    answers.extend(operation_calls(channel, id).await);
    answers
}

async fn operation_calls(channel: &Channel, id: String) -> Vec<CallResult> {
    let mut operations = OperationsServiceClient::new(channel.clone());
    let listed = operations.list_operations(ListOperationsRequest {}).await;
    let got = operations
        .get_operation(GetOperationRequest { id: id.clone() })
        .await;
    let wait = WaitOperationRequest {
        id: id.clone(),
        timeout: None,
    };
    let waited = operations.wait_operation(wait).await;
    let watched = operations
        .watch_operation(WatchOperationRequest { id: id.clone() })
        .await;
    let cancelled = operations.cancel_operation(CancelOperationRequest { id }).await;
    vec![
        result_of("ListOperations", listed),
        result_of("GetOperation", got),
        result_of("WaitOperation", waited),
        result_of("WatchOperation", watched),
        result_of("CancelOperation", cancelled),
    ]
}

/// Every documented path of the HTTP API, with an operation that doesn't exist.
const PATHS: [(&str, &str); 10] = [
    ("POST", "/snapshot/full"),
    ("GET", "/snapshot/full"),
    ("POST", "/snapshot/delta"),
    ("GET", "/snapshot/delta"),
    ("GET", "/snapshot/latest"),
    ("GET", "/member"),
    ("POST", "/maintenance/defrag"),
    ("POST", "/maintenance/compact"),
    ("GET", "/operations"),
    ("DELETE", "/operations/any"),
];

async fn start_with_certificates() -> anyhow::Result<(Rig, Authority)> {
    let authority = Authority::new()?;
    let mut rig = Rig::new(Setup::single())?;
    rig.members[0].set_certificates(&authority.certificate, &authority.server()?)?;
    rig.reconfigure()?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    Ok((rig, authority))
}

async fn wait_until_backup_owner(rig: &Rig, caller: &Caller) -> anyhow::Result<()> {
    rig.wait_until("the steward owns the backups", async || {
        let mut snapshots = SnapshotsServiceClient::new(caller.grpc(&rig.members[0]).await?);
        let status = snapshots
            .get_backup_status(GetBackupStatusRequest {})
            .await?
            .into_inner();
        ensure!(status.owner && status.last_full.is_some(), "{status:?}");
        Ok(())
    })
    .await
}

/// Every documented call works with the Etcd's client certificate. Without it all are refused and
/// have no effect, except for health and metrics.
#[tokio::test]
async fn calls_need_a_client_certificate() -> anyhow::Result<()> {
    let (rig, authority) = start_with_certificates().await?;
    let member = &rig.members[0];
    let own = Caller::new(&authority, Some(authority.client(CLIENT)?));
    wait_until_backup_owner(&rig, &own).await?;
    rig.put("/kept/", 5).await?;
    let before = rig.snapshots()?;
    let anonymous = Caller::new(&authority, None);
    let other_etcd = Caller::new(&authority, Some(authority.client("druid://etcd/lab/other")?));
    for caller in [&anonymous, &other_etcd] {
        for (call, answer) in all_calls(&caller.grpc(member).await?).await {
            let refused = matches!(&answer, Err(status) if status.code() == Code::Unauthenticated);
            ensure!(refused, "{call}: {answer:?}");
        }
        for (method, path) in PATHS {
            let (status, type_, body) = caller.http(member, method, path).await?;
            ensure!(
                status == 401 && type_ == "application/problem+json",
                "{method} {path}: {status} {type_}: {body}"
            );
        }
        let (status, _, body) = caller.http(member, "GET", "/healthz").await?;
        ensure!(status == 200 && body.contains("true"), "{status}: {body}");
        let mut health = HealthClient::new(caller.grpc(member).await?);
        health.check(HealthCheckRequest::default()).await?;
    }
    let fulls = |stored: &[String]| stored.iter().filter(|name| name.starts_with("Full-")).count();
    ensure!(
        fulls(&rig.snapshots()?) == fulls(&before),
        "an unauthenticated call has taken a snapshot"
    );
    member.metric("etcdbr_cluster_size").await?;
    // A certificate of another CA fails in the TLS handshake.
    let other_ca = Caller::new(&authority, Some(Authority::new()?.client(CLIENT)?));
    expect_error(
        other_ca.http(member, "GET", "/operations").await,
        "received fatal alert",
    )?;
    for (call, answer) in all_calls(&own.grpc(member).await?).await {
        ensure!(answer.is_ok(), "{call}: {answer:?}");
    }
    // There must be something to compact.
    rig.put("/kept/", 1).await?;
    for (method, path) in PATHS {
        let (status, _, body) = own.http(member, method, path).await?;
        let expected = if path == "/operations/any" { 404 } else { 200 };
        ensure!(status == expected, "{method} {path}: {status}: {body}");
    }
    Ok(())
}

/// Controllers have only the calls that they make, and members only read.
#[tokio::test]
async fn controllers_have_the_rights_that_they_need() -> anyhow::Result<()> {
    let (rig, authority) = start_with_certificates().await?;
    let member = &rig.members[0];
    wait_until_backup_owner(&rig, &Caller::new(&authority, Some(authority.client(CLIENT)?))).await?;
    let controller = |name: &str| authority.client(&format!("druid://controller/{name}"));
    for (certificate, expected) in [
        (
            controller("compaction-controller")?,
            "CreateSnapshot GetLatestSnapshots GetOperation",
        ),
        (
            controller("opstask-controller")?,
            "CreateSnapshot GetLatestSnapshots CheckStore Defragment Compact HashKeyspace RestoreKeys GetOperation \
             WatchOperation CancelOperation",
        ),
        (
            controller("etcd-controller")?,
            "CreateSnapshot CheckStore ListMembers MoveLeader RemoveMember HoldEtcd Drain EnableDowngrade \
             CancelDowngrade GetV2Data GetOperation",
        ),
        (controller("custodian")?, ""),
        (
            authority.member()?,
            "GetLatestSnapshots ListSnapshots GetBackupStatus GetMember ListMembers Drain GetV2Data ListOperations \
             GetOperation WaitOperation WatchOperation",
        ),
    ] {
        let caller = Caller::new(&authority, Some(certificate));
        let mut answers = all_calls(&caller.grpc(member).await?).await;
        answers
            .retain(|(_, answer)| !matches!(answer, Err(status) if status.code() == Code::PermissionDenied));
        let allowed = answers.iter().map(|(call, _)| *call);
        ensure!(
            allowed.eq(expected.split_whitespace()),
            "expected {expected}: {answers:?}"
        );
        let (status, _, body) = caller.http(member, "GET", "/snapshot/full").await?;
        ensure!(
            status == 403 && body.contains("PermissionDenied"),
            "{status}: {body}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn a_certificate_of_the_users_ca_needs_an_allowed_name() -> anyhow::Result<()> {
    let (rig, _) = start_with_certificates().await?;
    let (member, ca) = (&rig.members[0], Authority::new()?);
    let write = |key: &str, text: &str| {
        member.write_etcd_certificates(&[(key.to_owned(), ByteString(text.into()))].into())
    };
    let server = ca.member()?;
    write(custom_tls::CA, &ca.certificate)?;
    write(custom_tls::KEY, &server.key)?;
    write(custom_tls::CERT, &server.certificate)?;
    // A caller that may cancel learns that there is no such operation.
    let cancel = async |certificate: Leaf, expected: u16, cause: &str| -> anyhow::Result<()> {
        let caller = Caller::new(&ca, Some(certificate));
        let (status, _, body) = caller.http(member, "DELETE", "/operations/any").await?;
        ensure!(status == expected && body.contains(cause), "{status}: {body}");
        Ok(())
    };
    cancel(ca.user("app")?, 404, "").await?;
    // Some users have one certificate for the server and its clients.
    cancel(server.clone(), 404, "").await?;

    write(custom_tls::CLIENT_NAMES, "admin\nspiffe://lab/backup")?;
    cancel(ca.user("admin")?, 404, "").await?;
    cancel(ca.client("spiffe://lab/backup")?, 404, "").await?;
    for unlisted in [
        server,
        ca.user("app")?,
        ca.client(CLIENT)?,
        ca.client("druid://controller/opstask-controller")?,
    ] {
        cancel(unlisted, 403, "allowedClientNames").await?;
    }
    Ok(())
}

/// Certificates and CAs are replaced while the steward serves. Files that don't fit together are
/// ignored.
#[tokio::test]
async fn certificates_are_rotated_while_serving() -> anyhow::Result<()> {
    let (mut rig, old) = start_with_certificates().await?;
    let new = Authority::new()?;
    let old_caller = Caller::new(&old, Some(old.client(CLIENT)?));
    let works = async |rig: &Rig, caller: &Caller| -> anyhow::Result<()> {
        let (status, _, body) = caller.http(&rig.members[0], "GET", "/operations").await?;
        ensure!(status == 200, "{status}: {body}");
        Ok(())
    };
    works(&rig, &old_caller).await?;
    let open = old_caller.grpc(&rig.members[0]).await?;
    let process = rig.members[0].steward_pid().context("a steward")?;
    // First both CAs are trusted, then the server certificate is replaced, then the old CA is removed.
    let both = format!("{}{}", old.certificate, new.certificate);
    rig.members[0].set_certificates(&both, &old.server()?)?;
    let new_identity = Some(new.client(CLIENT)?);
    let crossing = Caller {
        ca: both.clone(),
        identity: new_identity.clone(),
    };
    works(&rig, &crossing).await?;
    works(&rig, &old_caller).await?;
    rig.members[0].set_certificates(&both, &new.server()?)?;
    let new_caller = Caller::new(&new, new_identity);
    works(&rig, &new_caller).await?;
    expect_error(works(&rig, &old_caller).await, "invalid peer certificate")?;
    rig.members[0].set_certificates(&new.certificate, &new.server()?)?;
    works(&rig, &new_caller).await?;
    let outdated = Caller {
        ca: both,
        identity: Some(old.client(CLIENT)?),
    };
    expect_error(works(&rig, &outdated).await, "received fatal alert")?;
    // With a key that doesn't belong to the certificate, the steward keeps the old ones.
    let mixed = Leaf {
        key: new.server()?.key,
        ..new.server()?
    };
    rig.members[0].set_certificates(&new.certificate, &mixed)?;
    works(&rig, &new_caller).await?;
    ensure!(
        rig.members[0].steward_log().contains("staying with the old ones"),
        "the mismatch isn't logged"
    );
    // An open connection still works, with the same process.
    MembersServiceClient::new(open)
        .get_member(GetMemberRequest {})
        .await?;
    ensure!(
        rig.members[0].steward_pid() == Some(process),
        "the steward was restarted"
    );
    Ok(())
}
