//! The rules by which etcd refuses to start: those of `Config.Validate` in its package `server/embed`, and of the
//! parsers of single options. They are checked before a configuration reaches the pods, because any restart of etcd
//! loads it. A test compares them with each version of etcd. Pure.

use api::{duration::GoDuration, etcd_version::EtcdVersion, steward::path};
use serde_json::{Map, Value};

use super::OptionError;

type Options = Map<String, Value>;

/// etcd's feature gates: the name, the minor version that has added it, and the option that it replaces.
const FEATURE_GATES: [(&str, u32, Option<&str>); 11] = [
    ("AllAlpha", 6, None),
    ("AllBeta", 6, None),
    (
        "CompactHashCheck",
        6,
        Some("experimental-compact-hash-check-enabled"),
    ),
    ("FastLeaseKeepAlive", 7, None),
    (
        "InitialCorruptCheck",
        6,
        Some("experimental-initial-corrupt-check"),
    ),
    ("LeaseCheckpoint", 6, Some("experimental-enable-lease-checkpoint")),
    (
        "LeaseCheckpointPersist",
        6,
        Some("experimental-enable-lease-checkpoint-persist"),
    ),
    ("PriorityRequest", 7, None),
    ("SetMemberLocalAddr", 6, None),
    (
        "StopGRPCServiceOnDefrag",
        6,
        Some("experimental-stop-grpc-service-on-defrag"),
    ),
    (
        "TxnModeWriteWithSharedBuffer",
        6,
        Some("experimental-txn-mode-write-with-shared-buffer"),
    ),
];
/// Later versions may have feature gates that aren't listed.
const NEWEST_MINOR: u32 = 7;

/// Checks converted options, each alone and all together. Returns the name of the first one that etcd would refuse.
pub fn check(options: &Options, version: Option<EtcdVersion>) -> Result<(), (String, OptionError)> {
    let minor = version.map_or(NEWEST_MINOR, |version| version.minor);
    for (name, value) in options {
        let current_name = match name.as_str() {
            "experimental-snapshot-catch-up-entries" => "snapshot-catchup-entries",
            name => name.trim_start_matches("experimental-"),
        };
        let result = match value {
            _ if current_name != name && options.contains_key(current_name) => {
                Err(format!("can't be set together with {current_name}"))
            }
            Value::Number(number) => check_number(current_name, number.as_u64().unwrap_or_default(), options),
            Value::String(text) if name == "feature-gates" => check_feature_gates(text, options, minor),
            Value::String(text) => check_text(name, text, options),
            Value::Array(list) => list
                .iter()
                .filter_map(Value::as_str)
                .try_for_each(|item| check_item(name, item, list.len())),
            _ if current_name == "enable-lease-checkpoint-persist" => check_lease_checkpoints(options),
            _ => Ok(()),
        };
        result.map_err(|rule| (name.clone(), OptionError::Refused(rule)))?;
    }
    Ok(())
}

fn require(holds: bool, rule: impl Into<String>) -> Result<(), String> {
    if holds { Ok(()) } else { Err(rule.into()) }
}

fn check_number(name: &str, number: u64, options: &Options) -> Result<(), String> {
    let other = |name, default| options.get(name).and_then(Value::as_u64).unwrap_or(default);
    let within = |min: u64, max: u64| {
        require(
            (min..=max).contains(&number),
            format!("must be from {min} to {max}"),
        )
    };
    match name {
        "heartbeat-interval" | "election-timeout" => {
            within(1, 50_000)?;
            let (heartbeat, election) = (other("heartbeat-interval", 100), other("election-timeout", 1000));
            let rule = format!(
                "needs an election-timeout ({election}) of at least five times the heartbeat-interval ({heartbeat})"
            );
            require(election / 5 >= heartbeat, rule)
        }
        "compact-hash-check-time" => require(number > 0, "must be longer than 0s"),
        // A member announces its name and URLs in a request before it serves.
        "max-request-bytes" => require(number >= 512, "must be at least 512"),
        "max-concurrent-streams" => within(0, u32::MAX.into()),
        "distributed-tracing-sampling-rate" => within(0, 1_000_000),
        _ => within(0, i64::MAX.unsigned_abs()),
    }
}

fn check_text(name: &str, text: &str, options: &Options) -> Result<(), String> {
    let one_of = |text: &str, values: &[&str]| {
        require(
            text.is_empty() || values.contains(&text),
            format!("must be one of {}", values.join(", ")),
        )
    };
    match name {
        "logger" => require(text == "zap", "must be zap"),
        "log-format" => one_of(text, &["json", "console"]),
        "log-level" => one_of(
            &text.to_lowercase(),
            &[
                "debug", "info", "warn", "warning", "error", "dpanic", "panic", "fatal",
            ],
        ),
        "tls-min-version" if text == "TLS1.3" => {
            require(
                options.get("tls-max-version").is_none_or(|max| max != "TLS1.2"),
                "exceeds tls-max-version",
            )?;
            require(
                !options.contains_key("cipher-suites"),
                "can't be TLS1.3 while cipher-suites is set",
            )
        }
        "tls-min-version" | "tls-max-version" => one_of(text, &["TLS1.2", "TLS1.3"]),
        "cors" => require(
            matches!(text, "" | "*") || text.split(',').all(is_origin),
            "must be *, or URLs like https://example.com:443",
        ),
        "auth-token" => {
            let mut parts = text.split(',');
            let kind = parts.next().unwrap_or_default();
            one_of(kind, &["simple", "jwt"])?;
            require(
                parts.all(|part| part.matches('=').count() == 1),
                "must have settings of the form key=value",
            )?;
            if kind == "jwt" { check_jwt(text) } else { Ok(()) }
        }
        _ => Ok(()),
    }
}

/// The value of a setting in `auth-token`. etcd treats an empty one as absent.
pub(super) fn token_setting<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let value = text
        .split(',')
        .find_map(|part| part.strip_prefix(key)?.strip_prefix('='));
    value.filter(|value| !value.is_empty())
}

fn check_jwt(text: &str) -> Result<(), String> {
    let setting = |key| token_setting(text, key);
    let method = setting("sign-method").unwrap_or_default();
    require(
        method == "EdDSA"
            || matches!(
                method.split_at_checked(2),
                Some(("ES" | "HS" | "PS" | "RS", "256" | "384" | "512"))
            ),
        "needs a sign-method like RS256 or ES256 for jwt",
    )?;
    require(
        setting("ttl").is_none_or(|ttl| GoDuration::new(ttl).parse().is_ok()),
        "needs a ttl like 5m",
    )?;
    require(
        setting("priv-key").is_some() || (setting("pub-key").is_some() && !method.starts_with("HS")),
        "needs a priv-key for jwt",
    )
}

fn is_origin(url: &str) -> bool {
    match url.trim().split_once("://") {
        Some(("http" | "https", address)) => address
            .rsplit_once(':')
            .is_some_and(|(_, port)| port.parse::<u16>().is_ok()),
        Some(("unix" | "unixs", _)) => true,
        _ => false,
    }
}

fn check_item(name: &str, item: &str, count: usize) -> Result<(), String> {
    match (name, item) {
        ("cipher-suites", _) => require(
            is_cipher_suite(item),
            format!("contains {item:?}, which isn't a cipher suite that Go supports"),
        ),
        ("log-outputs", "default") => require(count == 1, "can't combine default with other outputs"),
        ("log-outputs", _) => {
            let is_writable = [path::DATA, path::RUN, "/dev/", "/proc/"]
                .iter()
                .any(|folder| item.starts_with(folder));
            require(
                is_writable || matches!(item, "stdout" | "stderr"),
                format!("contains {item:?}, which the container can't write to: use stderr"),
            )
        }
        _ => Ok(()),
    }
}

/// Whether Go's package `crypto/tls` has a suite of this name.
fn is_cipher_suite(name: &str) -> bool {
    let Some((exchange, cipher)) = name.split_once("_WITH_") else {
        return matches!(
            name,
            "TLS_AES_128_GCM_SHA256" | "TLS_AES_256_GCM_SHA384" | "TLS_CHACHA20_POLY1305_SHA256"
        );
    };
    let exchanges: &[&str] = match cipher {
        "AES_128_CBC_SHA" | "AES_256_CBC_SHA" | "AES_128_CBC_SHA256" | "AES_128_GCM_SHA256"
        | "AES_256_GCM_SHA384" | "RC4_128_SHA" => &["TLS_RSA", "TLS_ECDHE_RSA", "TLS_ECDHE_ECDSA"],
        "CHACHA20_POLY1305" | "CHACHA20_POLY1305_SHA256" => &["TLS_ECDHE_RSA", "TLS_ECDHE_ECDSA"],
        "3DES_EDE_CBC_SHA" => &["TLS_RSA", "TLS_ECDHE_RSA"],
        _ => &[],
    };
    exchanges.contains(&exchange)
}

fn check_feature_gates(text: &str, options: &Options, minor: u32) -> Result<(), String> {
    for (gate, value) in feature_gates(text) {
        require(value.is_some(), format!("must set {gate} to true or false"))?;
        let known = FEATURE_GATES
            .iter()
            .find(|(name, since, _)| *name == gate && *since <= minor);
        require(
            known.is_some() || minor > NEWEST_MINOR,
            format!("contains the unknown feature gate {gate}"),
        )?;
        if let Some((_, _, Some(option))) = known {
            require(
                !options.contains_key(*option),
                format!("can't set {gate} together with {option}"),
            )?;
        }
    }
    check_lease_checkpoints(options)
}

/// The entries of a list like `A=true,B=false`, with `None` for a value that Go doesn't parse.
fn feature_gates(text: &str) -> impl Iterator<Item = (&str, Option<bool>)> {
    text.split(',').filter(|entry| !entry.is_empty()).map(|entry| {
        let (gate, value) = entry.split_once('=').unwrap_or((entry, ""));
        let value = match value.trim() {
            "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
            "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
            _ => None,
        };
        (gate.trim(), value)
    })
}

fn check_lease_checkpoints(options: &Options) -> Result<(), String> {
    let gates = options
        .get("feature-gates")
        .and_then(Value::as_str)
        .unwrap_or_default();
    let gate = |name: &str| feature_gates(gates).filter(|(gate, _)| *gate == name).last()?.1;
    let is_on = |name: &str, option: &str| {
        gate(name)
            .or_else(|| options.get(option)?.as_bool())
            .or_else(|| gate("AllAlpha"))
            == Some(true)
    };
    let persists = is_on(
        "LeaseCheckpointPersist",
        "experimental-enable-lease-checkpoint-persist",
    );
    require(
        !persists || is_on("LeaseCheckpoint", "experimental-enable-lease-checkpoint"),
        "persists lease checkpoints, which requires enabling lease checkpoints too",
    )
}
