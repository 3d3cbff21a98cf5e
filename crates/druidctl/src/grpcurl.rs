//! `druidctl grpcurl`: the user's own grpcurl, with a steward's address and a client certificate filled in.

use std::{
    io::{self, Write as _},
    net::{Ipv4Addr, SocketAddr},
};

use api::{Namespaced as _, names, steward::server_name};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use tempfile::NamedTempFile;
use tokio::{io::copy_bidirectional, net::TcpListener, process::Command, signal::ctrl_c};

use crate::{
    cluster::Connection,
    error::{CtlError, INTERRUPTED, Outcome, Result, io_error, refuse},
    exec::running_pod,
    scope::Scope,
    target::{STEWARD, Target},
    tunnel::forward,
};

/// The flags of grpcurl that name a file, each with the key of the client's Secret that has its content.
const CREDENTIALS: [(&str, &str); 3] = [("-cacert", "ca.crt"), ("-cert", "tls.crt"), ("-key", "tls.key")];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The Etcd, as NAME or NAMESPACE/NAME.
    name: String,
    /// The member whose steward is called. Default: the leader, or else any running member.
    #[arg(long)]
    member: Option<String>,
    /// The request as JSON, or @ for standard input.
    #[arg(short, long)]
    data: Option<String>,
    /// `list` or `describe`, optionally with a name, or a method such as steward.v1.MembersService/ListMembers.
    #[arg(required = true, num_args = 1..=2)]
    call: Vec<String>,
    /// Additional flags for grpcurl.
    #[arg(last = true)]
    flags: Vec<String>,
}

pub(crate) async fn run(connection: &Connection, args: &Args) -> Result<Outcome> {
    let target = connection.etcd(&args.name).await?;
    let member = args.member.as_ref().map(|name| target.member(name)).transpose()?;
    let pod = running_pod(&target, &target.pods().await?, member.as_ref(), STEWARD)?.name_any();
    let port = u16::try_from(target.etcd.spec.backup.port()).map_err(io_error("read spec.backup.port"))?;
    let files = credentials(&target).await?;
    let (listener, address) = listen().await.map_err(io_error("listen on a local port"))?;

    let mut grpcurl = Command::new("grpcurl");
    for (flag, file) in &files {
        grpcurl.arg(flag).arg(file.path());
    }
    grpcurl
        .args([
            "-authority",
            &server_name(&target.name, &target.etcd.namespace_any()),
        ])
        .args(args.data.iter().flat_map(|data| ["-d", data]))
        .args(&args.flags)
        .arg(address.to_string())
        .args(&args.call)
        .kill_on_drop(true);
    tokio::select! {
        status = grpcurl.status() => {
            let code = status.map_err(io_error("run grpcurl, which has to be on your PATH"))?.code();
            Ok(Outcome::Exited(code.and_then(|code| code.try_into().ok()).unwrap_or(INTERRUPTED)))
        }
        error = relay(&listener, &target.scope, &pod, port) => Err(error),
        // Without a handler, the signal would end this process before it has deleted the private key.
        _ = ctrl_c() => Ok(Outcome::Exited(INTERRUPTED)),
    }
}

/// Files that only the user can read, with their flags. They are deleted when they are dropped.
async fn credentials(target: &Target) -> Result<Vec<(&'static str, NamedTempFile)>> {
    let name = names::steward_client_secret(&target.name);
    let secret = target.scope.get::<Secret>(&name).await?;
    let secret = secret.ok_or_else(|| target.scope.not_found("Secret", &name))?;
    let mut files = Vec::new();
    for (flag, key) in CREDENTIALS {
        let Some(content) = secret.data.as_ref().and_then(|data| data.get(key)) else {
            return refuse(format!("Secret {name} has no {key}"));
        };
        let file =
            temporary_file(&content.0).map_err(io_error(format!("write {key} to a temporary file")))?;
        files.push((flag, file));
    }
    Ok(files)
}

fn temporary_file(content: &[u8]) -> io::Result<NamedTempFile> {
    let mut file = NamedTempFile::new()?;
    file.write_all(content)?;
    Ok(file)
}

async fn listen() -> io::Result<(TcpListener, SocketAddr)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    Ok((listener, address))
}

/// Passes one connection after the other on to the pod's port, until that fails. TLS stays between grpcurl and the steward,
/// so other users of this machine gain nothing from the local port.
async fn relay(listener: &TcpListener, scope: &Scope, pod: &str, port: u16) -> CtlError {
    loop {
        let relayed = async {
            let (mut local, _) = listener.accept().await?;
            forward(scope, pod, port, async |mut remote| {
                // grpcurl reports a broken connection itself, and may reset its own when it is done.
                let _ = copy_bidirectional(&mut local, &mut remote).await;
                Ok(())
            })
            .await
        };
        if let Err(source) = relayed.await {
            let action = format!("forward port {port} of pod {pod}");
            return CtlError::Io { action, source };
        }
    }
}
