//! `druidctl etcdctl`: the etcdctl of the cluster's own image, with endpoint and credentials filled in.

use std::io::Read as _;

use api::{
    Namespaced, names,
    steward::{auth, flags::client_tls_flags, path},
    v1alpha1::Etcd,
};
use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, HostAlias, Pod, SecretKeySelector};
use kube::ResourceExt as _;

use crate::{
    cluster::Connection,
    error::{Outcome, Result, io_error},
    exec::{Program, Sink, running_pod},
    output,
    target::{ETCD, Member, Target},
    toolbox::Toolbox,
};

/// Commands of etcdctl that outlast the restart of a member, and need DNS to find it again.
const LONG_RUNNING: [&str; 5] = ["watch", "lock", "elect", "keep-alive", "make-mirror"];

/// IDs of the flags that etcdctl has too, with another meaning. Among its arguments, they are etcdctl's.
pub(crate) const SHARED_FLAGS: [&str; 4] = ["user", "cluster", "insecure_skip_tls_verify", "stdin"];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The Etcd, as NAME or NAMESPACE/NAME.
    name: String,
    /// The member to connect to. Default: the leader, or else any running member.
    #[arg(long)]
    member: Option<String>,
    /// Pass standard input to etcdctl, for example for `put KEY` and `txn`.
    #[arg(short = 'i', long)]
    stdin: bool,
    /// Arguments for etcdctl. File paths refer to the pod. Among these arguments, --user and --cluster are etcdctl's
    /// flags.
    #[arg(required = true, trailing_var_arg = true)]
    pub(crate) arguments: Vec<String>,
}

pub(crate) async fn run(connection: &Connection, args: &Args) -> Result<Outcome> {
    let target = connection.etcd(&args.name).await?;
    let member = args.member.as_ref().map(|name| target.member(name)).transpose()?;
    let mut input = args.stdin.then(Vec::new);
    if let Some(input) = &mut input {
        std::io::stdin()
            .read_to_end(input)
            .map_err(io_error("read standard input"))?;
    }
    execute(
        &target,
        member.as_ref(),
        &args.arguments,
        input,
        &mut output::relay,
    )
    .await
    .map(Outcome::Exited)
}

/// Returns etcdctl's exit code.
pub(crate) async fn execute(
    target: &Target,
    member: Option<&Member>,
    args: &[String],
    input: Option<Vec<u8>>,
    output: Sink<'_>,
) -> Result<u8> {
    let (pods, config) = (target.pods().await?, &target.etcd.spec.etcd);
    let pod = running_pod(target, &pods, member, ETCD)?;
    let login = login(&target.etcd).filter(|_| !has_flag(args, "--user"));
    if config.client_url_tls.is_none() && login.is_none() {
        let command = command(&format!("http://127.0.0.1:{}", config.client_port()), args);
        return Program {
            command,
            input,
            output,
        }
        .run(&target.scope, &pod.name_any(), ETCD)
        .await;
    }
    // etcd's container has no credentials of a client, and the steward's has no etcdctl.
    let mut toolbox = Toolbox::of(target).await?;
    let running = pod
        .spec
        .iter()
        .flat_map(|spec| &spec.containers)
        .find(|container| container.name == ETCD);
    let image = running.and_then(|container| container.image.as_deref());
    toolbox.use_image(image.unwrap_or_default(), &[path::CLIENT_TLS]);
    toolbox.place_beside(Some(pod));
    if !args.iter().any(|arg| LONG_RUNNING.contains(&arg.as_str())) {
        toolbox.spec.host_aliases = Some(pods.iter().filter_map(host_alias).collect());
    }
    toolbox.container.env = login;
    let command = command(&client_url(&target.etcd, &target.member(&pod.name_any())?), args);
    toolbox
        .run(
            &target.scope,
            Program {
                command,
                input,
                output,
            },
        )
        .await
}

pub(crate) fn client_url(etcd: &Etcd, member: &Member) -> String {
    let scheme = if etcd.spec.etcd.client_url_tls.is_some() {
        "https"
    } else {
        "http"
    };
    let host = names::pod_host(&etcd.name_any(), &etcd.namespace_any(), member.ordinal);
    format!("{scheme}://{host}:{}", etcd.spec.etcd.client_port())
}

/// A member's name with its present address. After a restart, DNS answers with the old one until its cache expires.
pub(crate) fn host_alias(pod: &Pod) -> Option<HostAlias> {
    let spec = pod.spec.as_ref()?;
    let (host, service) = (spec.hostname.as_ref()?, spec.subdomain.as_ref()?);
    Some(HostAlias {
        ip: pod.status.as_ref()?.pod_ip.clone()?,
        hostnames: Some(vec![format!("{host}.{service}.{}.svc", pod.namespace()?)]),
    })
}

fn command(endpoint: &str, args: &[String]) -> Vec<String> {
    let mut command = vec!["etcdctl".to_owned()];
    // etcdctl would add up the endpoints of both flags.
    if !has_flag(args, "--endpoints") {
        command.push(format!("--endpoints={endpoint}"));
    }
    command.extend(tls_flags(endpoint));
    command.extend_from_slice(args);
    command
}

/// The steward's certificate, if the endpoint needs one.
pub(crate) fn tls_flags(endpoint: &str) -> Vec<String> {
    if endpoint.starts_with("https:") {
        client_tls_flags()
    } else {
        Vec::new()
    }
}

fn has_flag(args: &[String], flag: &str) -> bool {
    args.iter()
        .take_while(|arg| *arg != "--")
        .any(|arg| arg.split('=').next() == Some(flag))
}

/// The steward's user, if it has one. In arguments, its password would reach the audit log.
pub(crate) fn login(etcd: &Etcd) -> Option<Vec<EnvVar>> {
    let variable = |name: &str, key: &str| EnvVar {
        name: name.to_owned(),
        value: None,
        value_from: Some(EnvVarSource {
            secret_key_ref: Some(SecretKeySelector {
                name: names::steward_tls_secret(&etcd.name_any()),
                key: key.to_owned(),
                optional: None,
            }),
            ..EnvVarSource::default()
        }),
    };
    let config = &etcd.spec.etcd;
    // In a cluster that the Etcd joins, the steward has no user of its own yet.
    if config.auth_secret_ref.is_some()
        && (config.authentication != Some(true) || config.bootstrap_with_existing_cluster.is_some())
    {
        return Some(vec![
            variable("ETCDCTL_USER", auth::USERNAME),
            variable("ETCDCTL_PASSWORD", auth::PASSWORD),
        ]);
    }
    let own = EnvVar {
        name: "ETCDCTL_USER".to_owned(),
        value: Some(auth::STEWARD.to_owned()),
        value_from: None,
    };
    (config.authentication == Some(true))
        .then(|| vec![own, variable("ETCDCTL_PASSWORD", auth::STEWARD_PASSWORD)])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_member_is_reached_at_the_address_of_its_pod() {
        let mut pod: Pod = serde_json::from_value(json!({
            "metadata": {"namespace": "shop"},
            "spec": {"hostname": "main-1", "subdomain": "main-peer", "containers": []},
            "status": {"podIP": "10.244.1.7"},
        }))
        .unwrap();
        assert_eq!(
            json!(host_alias(&pod)),
            json!({"ip": "10.244.1.7", "hostnames": [names::pod_host("main", "shop", 1)]})
        );
        pod.status = None;
        assert_eq!(host_alias(&pod), None);
    }

    #[test]
    fn the_users_endpoints_replace_the_default() {
        let line = |args: &str| {
            command(
                "http://a",
                &args.split(' ').map(str::to_owned).collect::<Vec<_>>(),
            )
            .join(" ")
        };
        assert_eq!(line("get k --endpoints=b"), "etcdctl get k --endpoints=b");
        assert_eq!(
            line("get -- --endpoints"),
            "etcdctl --endpoints=http://a get -- --endpoints"
        );
    }
}
