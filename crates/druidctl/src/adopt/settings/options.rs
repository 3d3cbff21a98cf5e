//! etcd's options, from variables, flags or a configuration file.

use api::{
    etcd_options::{self, EtcdOption, Kind},
    port::ETCD_METRICS,
    quantity,
};
use serde_json::{Value, json};

use super::{Account, Old};
use crate::adopt::{
    credentials,
    source::{Source, is_loopback, is_true, port},
};

/// Options that say who a member is and how it finds the others, or that name its certificates. The user's file has those.
const OF_MEMBER: [&str; 21] = [
    "advertise-client-urls",
    "cert-file",
    "client-cert-auth",
    "client-cert-file",
    "client-key-file",
    "data-dir",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-state",
    "initial-cluster-token",
    "key-file",
    "listen-peer-urls",
    "name",
    "peer-cert-file",
    "peer-client-cert-auth",
    "peer-client-cert-file",
    "peer-client-key-file",
    "peer-key-file",
    "peer-trusted-ca-file",
    "self-signed-cert-validity",
    "trusted-ca-file",
];
/// The variables of Bitnami's scripts that look like options.
const OF_BITNAMI: [&str; 12] = [
    "cluster-domain",
    "disable-prestop",
    "disable-store-member-id",
    "disaster-recovery",
    "extra-auth-flags",
    "init-snapshot-filename",
    "init-snapshots-dir",
    "on-k8s",
    "preupgrade-start-delay",
    "snapshot-history-limit",
    "snapshots-dir",
    "start-from-snapshot",
];
/// Options that Druid leaves off.
const OFF: [&str; 8] = [
    "auto-tls",
    "enable-log-rotation",
    "enable-pprof",
    "enable-v2",
    "force-new-cluster",
    "peer-auto-tls",
    "proxy",
    "unsafe-no-fsync",
];

pub(super) fn account_for(account: &mut Account, old: Old<'_>, written: &Value) {
    let source = old.source;
    with_other_defaults(account, source);
    for (option, value) in source.options() {
        match etcd_options::find(option) {
            Some(extra) => extra_option(account, old, extra, value),
            None => other_option(account, old, written, option, value),
        }
    }
    for option in &source.overridden {
        account.needless(
            &label(option),
            "etcd ignores this option when it uses a configuration file",
        );
    }
}

fn label(option: &str) -> String {
    format!("option {option}")
}

/// Druid has other defaults for these than etcd, so they are carried over even if the old members don't set them.
fn with_other_defaults(account: &mut Account, source: &Source) {
    let quota = source.quota().map(quantity::from_bytes);
    let quota = quota.map_or_else(
        || json!(source.option("quota-backend-bytes")),
        |quota| json!(quota),
    );
    carry(account, "quota-backend-bytes", quota);
    let mode = source.option("auto-compaction-mode").unwrap_or("periodic");
    carry(account, "auto-compaction-mode", mode);
    // etcd keeps all history by default, and clients may rely on that.
    let retention = source.option("auto-compaction-retention").unwrap_or("0");
    carry(account, "auto-compaction-retention", retention);
    let has_gateway = source.option("enable-grpc-gateway").is_none_or(is_true);
    carry(account, "enable-grpc-gateway", has_gateway);
}

/// Carries an option over to its own field of the spec.
fn carry(account: &mut Account, option: &str, value: impl Into<Value>) {
    let field = etcd_options::field_of(option.trim_start_matches("experimental-")).unwrap_or_default();
    let path: Vec<_> = field.split('.').skip(1).collect();
    account.carry(&label(option), &path, value.into());
}

fn extra_option(account: &mut Account, old: Old<'_>, option: &EtcdOption, value: &str) {
    let name = label(option.name);
    let minor = old
        .cluster
        .and_then(|cluster| cluster.minor_versions(old.source).pop_first());
    if let Some(minor) = minor.filter(|minor| !option.is_known_to(*minor)) {
        return account.dropped(
            &name,
            &format!("etcd 3.{minor} has no such option in its configuration file"),
        );
    }
    let is_stream = |output: &str| ["default", "stderr", "stdout"].contains(&output.trim());
    let value = match (option.name, option.kind) {
        ("log-outputs", _) if !value.split(',').all(is_stream) => {
            return account.dropped(&name, "The new members log to standard error");
        }
        ("auth-token", _) => credentials::with_copied_keys(value),
        // A configuration file has durations in nanoseconds.
        (_, Kind::Duration) if value.parse::<u64>().is_ok() => format!("{value}ns"),
        (_, Kind::Boolean) if !value.contains('$') => is_true(value).to_string(),
        _ => value.to_owned(),
    };
    account.carry(&name, &["etcd", "extraOptions", option.name], value);
}

fn other_option(account: &mut Account, old: Old<'_>, written: &Value, option: &str, value: &str) {
    let (name, source) = (&label(option), old.source);
    match option.trim_start_matches("experimental-") {
        // `with_other_defaults` and the container's variables account for these.
        "auto-compaction-mode"
        | "auto-compaction-retention"
        | "enable-grpc-gateway"
        | "quota-backend-bytes"
        | "unsupported-arch" => {}
        _ if OFF.contains(&option) && !is_true(value) && value != "on" && value != "readonly" => {
            account.needless(
                name,
                "Not needed, because the option switches off a feature that is already off for the new members",
            );
        }
        "enable-pprof" => carry(account, option, true),
        "snapshot-count" => match value.parse::<i64>() {
            Ok(count) => carry(account, option, count),
            Err(_) => account.dropped(
                name,
                "A script computes the value, so set spec.etcd.snapshotCount",
            ),
        },
        "peer-skip-client-san-verification" if written["etcd"]["peerUrlTls"].is_object() => {
            let field = ["etcd", "peerUrlTls", "skipClientSANVerification"];
            account.carry(name, &field, is_true(value));
        }
        "root-password" | "root-password-file" => password(account, old, name),
        "listen-client-urls" => client_urls(account, source, name, value),
        "listen-metrics-urls" if value.split(',').all(is_druids_metrics_url) => {
            account.needless(name, "The new members serve metrics at the same port");
        }
        "config-file" if source.file(value).is_some() => {
            account.needless(
                name,
                "druidctl has read the options in this file, and reports on each of them separately",
            );
        }
        _ if OF_MEMBER.contains(&option) || option.starts_with("discovery") => {
            account.needless(
                name,
                "Druid gives each member its name, addresses, certificates and data",
            );
        }
        // The two sections on TLS of a configuration file have fields too, but the user's file has the certificates.
        plain if etcd_options::field_of(plain).is_some() && !plain.ends_with("-transport-security") => {
            carry(account, option, value);
        }
        _ if OF_BITNAMI.contains(&option) => {
            account.needless(name, "Only Bitnami's scripts read this setting");
        }
        _ => account.dropped(name, &effect(option)),
    }
}

/// What it means that an option is dropped.
fn effect(option: &str) -> String {
    match option {
        "client-cert-allowed-cn" | "client-cert-allowed-hostname" | "client-crl-file" => {
            "The new members accept any client certificate that the CA has signed, even a revoked one"
        }
        "peer-cert-allowed-cn" | "peer-cert-allowed-hostname" | "peer-crl-file" => {
            "The new members accept any peer certificate that the CA has signed, so use a CA that signs no \
             other certificates"
        }
        "config-file" => {
            "The file doesn't come from a ConfigMap or Secret, so its options are unknown. Check yourself \
             that the Etcd sets the same options"
        }
        "enable-v2" => "Clients of the v2 API stop working, and v2 keys aren't backed up",
        "listen-client-http-urls" => "The new members serve HTTP only on the client port",
        "listen-metrics-urls" => {
            return format!("The new members serve metrics and health by HTTP at port {ETCD_METRICS}");
        }
        "wal-dir" => "The new members keep the write-ahead log beside the database",
        _ => "This option is either unknown to Druid, or set by Druid itself",
    }
    .to_owned()
}

fn is_druids_metrics_url(url: &str) -> bool {
    url.starts_with("http:") && port(url) == Some(ETCD_METRICS)
}

fn password(account: &mut Account, old: Old<'_>, name: &str) {
    if old.source.root_password().is_none() {
        account.dropped(
            name,
            "The password doesn't come from a Secret, so set spec.etcd.authSecretRef",
        );
    } else if old.cluster.is_some_and(|cluster| cluster.token.is_none()) {
        account.needless(name, "Authentication is off");
    } else {
        let secret = credentials::secret_name(old.source);
        account.carry(name, &["etcd", "authSecretRef", "name"], secret);
    }
}

/// The new members have one port for clients. Only their own pods could use an address on loopback.
fn client_urls(account: &mut Account, source: &Source, name: &str, urls: &str) {
    let own = source.client_port();
    if own == 2379 {
        account.needless(name, "The new members listen on the same port");
    } else {
        account.carry(name, &["etcd", "clientPort"], own);
    }
    let is_served =
        |url: &&str| port(url) == Some(own) && url.starts_with("https:") == source.has_client_tls();
    for url in urls.split(',').filter(|url| !is_served(url) && !is_loopback(url)) {
        let effect = format!("The new members serve clients only at port {own}");
        account.dropped(&format!("{url} in {name}"), &effect);
    }
}
