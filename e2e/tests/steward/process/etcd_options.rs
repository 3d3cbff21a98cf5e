//! The options that an Etcd can set exist in the versions of etcd that are said to know them, and in no others.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
};

use anyhow::ensure;
use api::{
    etcd_options::{EtcdOption, Kind, OPTIONS},
    etcd_version::EtcdVersion,
};
use etcd_controller::extra_options::{check, convert};
use serde_json::{Map, Value, json};
use testkit::machine::{free_port, tool};

/// Options whose flag has another name than the option in the configuration file.
const OTHER_FLAGS: [(&str, &str); 1] = [(
    "experimental-snapshot-catch-up-entries",
    "experimental-snapshot-catchup-entries",
)];

/// Whether etcd accepts the flag. With `--version` it parses all flags, and ends.
fn knows(etcd: &std::path::Path, option: &EtcdOption) -> anyhow::Result<bool> {
    let renamed = OTHER_FLAGS.iter().find(|(name, _)| *name == option.name);
    let flag = renamed.map_or(option.name, |(_, flag)| flag);
    let value = match option.kind {
        Kind::Boolean => "true",
        Kind::Duration => "1s",
        Kind::Integer => "1",
        Kind::List | Kind::Text => "",
    };
    let output = Command::new(etcd)
        .args([format!("--{flag}={value}"), "--version".to_owned()])
        .output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    Ok(!errors.contains("flag provided but not defined"))
}

/// etcd ignores unknown options in its configuration file, so that the list has to be right.
#[test]
fn options_are_those_of_each_version() -> anyhow::Result<()> {
    let mut differences = Vec::new();
    for minor in [5, 6, 7] {
        let etcd = tool(&format!("etcd-3.{minor}/etcd"))?;
        for option in OPTIONS {
            let expected = option.since <= minor && option.until.is_none_or(|until| minor <= until);
            if knows(&etcd, option)? != expected {
                differences.push(format!("etcd 3.{minor}: {}, expected {expected}", option.name));
            }
        }
    }
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    Ok(())
}

/// Options as `name:value`, on both sides of etcd's rules.
const CONFIGURATIONS: &[&str] = &[
    "heartbeat-interval:200",
    "heartbeat-interval:201",
    "heartbeat-interval:0",
    "election-timeout:50001",
    "log-level:Info",
    "log-level:verbose",
    "log-format:text",
    "logger:capnslog",
    "log-outputs:default,stderr",
    "log-outputs:stdout,stderr",
    "tls-min-version:1.2",
    "tls-min-version:TLS1.3 tls-max-version:TLS1.2",
    "tls-min-version:TLS1.3 cipher-suites:TLS_AES_128_GCM_SHA256",
    "cipher-suites:TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305,TLS_RSA_WITH_AES_128_CBC_SHA",
    "cipher-suites:TLS_RSA_WITH_CHACHA20_POLY1305",
    "cors:https://example.com",
    "cors:https://example.com:443",
    "auth-token:jwt",
    // Any file will do as the secret of an HMAC.
    "auth-token:jwt,sign-method=HS256,priv-key=/proc/version,ttl=5m",
    "auth-token:jwt,sign-method=HS256,priv-key=/proc/version,ttl=5",
    "auth-token:jwt,sign-method=HS256,pub-key=/proc/version",
    "auth-token:jwt,sign-method=hs256,priv-key=/proc/version",
    "auth-token:simple",
    "max-concurrent-streams:4294967296",
    "compact-hash-check-time:0s",
    "corrupt-check-time:1h experimental-corrupt-check-time:1h",
    "experimental-enable-lease-checkpoint-persist:true",
    "feature-gates:LeaseCheckpointPersist=true",
    "feature-gates:LeaseCheckpointPersist=true,LeaseCheckpoint=T",
    "feature-gates:PriorityRequest=true",
    "feature-gates:InitialCorruptCheck",
    "feature-gates:InitialCorruptCheck=true experimental-initial-corrupt-check:true",
];

/// Whether etcd gets as far as opening its ports with these options.
fn starts(etcd: &std::path::Path, options: Map<String, Value>) -> anyhow::Result<bool> {
    let folder = tempfile::tempdir()?;
    let [peer, client] = [free_port()?, free_port()?].map(|port| format!("http://127.0.0.1:{port}"));
    let mut config = json!({
        "name": "a", "data-dir": folder.path().join("data"), "initial-cluster": format!("a={peer}"),
        "listen-peer-urls": peer, "initial-advertise-peer-urls": peer,
        "listen-client-urls": client, "advertise-client-urls": client,
    });
    for (name, value) in options {
        config[name] = value;
    }
    let file = folder.path().join("config.yaml");
    fs::write(&file, config.to_string())?;
    let (log, stderr) = std::io::pipe()?;
    let mut child = Command::new(etcd)
        .arg("--config-file")
        .arg(file)
        .stdout(Stdio::null())
        .stderr(stderr)
        .spawn()?;
    let serves = BufReader::new(log)
        .lines()
        .map_while(Result::ok)
        .any(|line| line.contains("now serving peer/client/metrics"));
    child.kill()?;
    child.wait()?;
    Ok(serves)
}

#[test]
fn options_are_refused_exactly_if_etcd_refuses_them() -> anyhow::Result<()> {
    let mut differences = Vec::new();
    for release in ["3.5", "3.6", "3.7"] {
        let (etcd, version) = (
            tool(&format!("etcd-{release}/etcd"))?,
            EtcdVersion::parse(release),
        );
        for text in CONFIGURATIONS {
            let options = text.split(' ').filter_map(|option| option.split_once(':'));
            let options =
                options.map(|(name, value)| Some((name.to_owned(), convert(name, value, version).ok()?)));
            // Not every version has every option.
            let Some(options) = options.collect::<Option<Map<_, _>>>() else {
                continue;
            };
            let verdict = check(&options, version);
            if verdict.is_ok() != starts(&etcd, options)? {
                differences.push(format!("etcd {release}, {text}: {verdict:?}"));
            }
        }
    }
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    Ok(())
}
