//! Patroni with a real PostgreSQL. It knows etcd only through the JSON gateway.

use std::{
    fs::{self, File},
    os::unix::fs::chown,
    path::Path,
};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};
use testkit::{
    eventually::eventually,
    machine::{execute, free_port, tool},
};
use tokio::process::{Child, Command};

/// PostgreSQL doesn't run as root.
const NOBODY: u32 = 65534;

#[derive(Debug, Clone, Copy)]
pub(super) enum Release {
    /// Whatever is installed. Before 3.3.9, an invalid token in the renewal of its lease makes Patroni demote itself.
    /// It stays demoted until another of its requests makes it log in again.
    System,
    /// That of `e2e/cluster/build.sh`, which logs in again.
    Pinned,
}

pub(super) struct Patroni {
    process: Child,
    url: String,
}

impl Patroni {
    /// Starts it in a new folder `below` another, with the files of a Secret in `secret`, and the prefix `/patroni/`.
    pub(super) async fn start(release: Release, below: &Path, secret: &Path, endpoint: &str) -> Result<Self> {
        let scope = format!("{release:?}");
        let folder = &below.join(&scope);
        let (api, postgres) = (
            format!("127.0.0.1:{}", free_port()?),
            format!("127.0.0.1:{}", free_port()?),
        );
        let version = fs::read_dir("/usr/lib/postgresql")?
            .next()
            .context("PostgreSQL")??;
        let config = json!({
            "namespace": "/patroni/", "scope": scope, "name": "one",
            "restapi": {"listen": api, "connect_address": api},
            "etcd3": {
                "host": endpoint.trim_start_matches("https://"), "protocol": "https", "use_proxies": true,
                "cacert": secret.join("ca.crt"), "cert": secret.join("tls.crt"), "key": secret.join("tls.key"),
                "username": fs::read_to_string(secret.join("username"))?,
                "password": fs::read_to_string(secret.join("password"))?,
            },
            "bootstrap": {"dcs": {"loop_wait": 2, "retry_timeout": 14, "ttl": 30}, "initdb": ["no-sync"]},
            "postgresql": {
                "listen": postgres, "connect_address": postgres,
                "bin_dir": version.path().join("bin"), "data_dir": folder.join("data"), "pgpass": folder.join("pgpass"),
                "parameters": {"unix_socket_directories": folder},
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
            },
        });
        fs::create_dir(folder)?;
        chown(folder, Some(NOBODY), Some(NOBODY))?;
        fs::write(folder.join("patroni.yaml"), config.to_string())?;
        Ok(Self {
            process: spawn(release, folder).await?,
            url: format!("http://{api}"),
        })
    }

    /// Fails unless it holds the leader's key, and can write to etcd and read that back. Returns PostgreSQL's timeline,
    /// which each promotion raises.
    pub(super) async fn check(&self) -> Result<i64> {
        let curl = async |path: &str, more: &[&str]| -> Result<Value> {
            let url = format!("{}{path}", self.url);
            let arguments = [
                &["--silent", "--fail", "--max-time", "20", "--noproxy", "*", &url],
                more,
            ]
            .concat();
            Ok(serde_json::from_str(&execute("curl", &arguments).await?)?)
        };
        // The mark is new in each call, because Patroni doesn't write a configuration that is unchanged.
        let mark = Timestamp::now().to_string();
        let change = json!({"mark": mark}).to_string();
        curl("/config", &["--request", "PATCH", "--data", &change]).await?;
        // Patroni answers with what its last cycle has read.
        eventually(async || {
            let config = curl("/config", &[]).await?;
            ensure!(config["mark"] == mark, "{config}");
            Ok(())
        })
        .await?;
        curl("/primary", &[]).await?["timeline"]
            .as_i64()
            .context("a timeline")
    }
}

/// SIGKILL would leave PostgreSQL behind.
impl Drop for Patroni {
    fn drop(&mut self) {
        if let Some(pid) = self.process.id() {
            let _ = std::process::Command::new("kill").arg(pid.to_string()).status();
        }
    }
}

async fn spawn(release: Release, folder: &Path) -> Result<Child> {
    let log = File::create(folder.join("log"))?;
    let mut command = Command::new("/usr/bin/python3");
    if let Release::Pinned = release {
        // The cache may be in root's home.
        let (cached, copy) = (tool("patroni-modules")?, folder.join("modules"));
        execute("cp", &["-R", &cached.to_string_lossy(), &copy.to_string_lossy()]).await?;
        command.env("PYTHONPATH", copy);
    }
    command
        .args(["-m", "patroni", "patroni.yaml"])
        .current_dir(folder);
    command.uid(NOBODY).gid(NOBODY);
    command.stdout(log.try_clone()?).stderr(log);
    command.spawn().context("start patroni")
}
