//! Stock etcds that Druid doesn't run, with stewards beside them, and a folder as their store.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{Read as _, Write as _},
    net::TcpStream,
    os::unix::fs::symlink,
    path::PathBuf,
    process::{Child, Command, Output, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use base64_simd::STANDARD;
use etcd_storage::schema::MinorVersion;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    chain::live_keys,
    etcd_server::{Etcd, MemberAddress, number},
    machine::{built_binary, free_port},
};

pub struct StockCluster {
    /// `None` while the member is down.
    pub members: Vec<Option<Etcd>>,
    pub addresses: Vec<MemberAddress>,
    pub minor: MinorVersion,
    /// The variables of all commands.
    pub env: Vec<(&'static str, String)>,
    pub folder: TempDir,
}

impl StockCluster {
    pub fn start(minor: MinorVersion, size: usize) -> Result<Self> {
        let mut cluster = Self::without_store(minor, size)?;
        fs::create_dir(cluster.path("store"))?;
        cluster.start_members();
        Ok(cluster)
    }

    /// Another cluster with the same store. Its only member isn't started.
    pub fn sharing_store(&self) -> Result<Self> {
        let other = Self::without_store(self.minor, 1)?;
        symlink(self.path("store"), other.path("store"))?;
        Ok(other)
    }

    fn without_store(minor: MinorVersion, size: usize) -> Result<Self> {
        let cluster = Self {
            members: (0..size).map(|_| None).collect(),
            addresses: (0..size)
                .map(|at| MemberAddress::new(&format!("m{at}")))
                .collect(),
            minor,
            env: Vec::new(),
            folder: tempfile::tempdir()?,
        };
        fs::create_dir(cluster.path("data"))?;
        Ok(cluster)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Starts the members that are down, and waits for a quorum.
    pub fn start_members(&mut self) {
        for (at, address) in self.addresses.iter().enumerate() {
            let data_dir = self.path("data").join(&address.name);
            self.members[at]
                .get_or_insert_with(|| Etcd::spawn(self.minor, &data_dir, address, &self.addresses));
        }
        self.members.iter_mut().flatten().for_each(Etcd::wait);
    }

    /// Kills all members, and moves the folder `data` to `aside`.
    pub fn lose_data(&mut self, aside: &str) -> Result<()> {
        self.members.iter_mut().for_each(|member| *member = None);
        fs::rename(self.path("data"), self.path(aside))?;
        Ok(fs::create_dir(self.path("data"))?)
    }

    /// A member that runs.
    pub fn etcd(&mut self) -> &mut Etcd {
        self.members.iter_mut().flatten().next().unwrap()
    }

    pub fn endpoints(&self) -> String {
        let urls: Vec<_> = self.addresses.iter().map(MemberAddress::client_url).collect();
        urls.join(",")
    }

    pub fn initial_cluster(&self) -> String {
        let member = |address: &MemberAddress| format!("{}={}", address.name, address.peer_url());
        self.addresses.iter().map(member).collect::<Vec<_>>().join(",")
    }

    /// A command of `etcd-steward` on the store, in the cluster's folder.
    pub fn command(&self, args: &[&str]) -> Result<Command> {
        let mut command = Command::new(built_binary("etcd-steward")?);
        command
            .args(args)
            .args(["--store-provider=Local", "--store-container"])
            .arg(self.path("store"));
        command
            .env_clear()
            .env("TMPDIR", self.folder.path())
            .env("ETCDCTL_ENDPOINTS", self.endpoints());
        command
            .envs(self.env.iter().cloned())
            .current_dir(&self.folder)
            .stdin(Stdio::null());
        Ok(command)
    }

    /// Runs a command to its successful end, and returns its standard output.
    pub fn run(&self, args: &[&str]) -> Result<String> {
        printed(&self.command(args)?.output()?).with_context(|| format!("{args:?}"))
    }

    /// Runs a command that has to fail, and returns its standard error.
    pub fn refusal(&self, args: &[&str]) -> Result<String> {
        let output = self.command(args)?.output()?;
        ensure!(!output.status.success(), "{args:?} has worked");
        Ok(String::from_utf8(output.stderr)?)
    }

    /// Starts `snapshot` with deltas of a second. Without `--endpoints`, it knows all members.
    pub fn start_steward(&self, flags: &[&str]) -> Result<LoneSteward> {
        let port = free_port()?;
        let (log, health) = (
            self.path(&format!("steward-{port}.log")),
            format!("--listen-health=127.0.0.1:{port}"),
        );
        let mut command = self.command(&[&["snapshot", &health], flags].concat())?;
        if !flags
            .iter()
            .any(|flag| flag.starts_with("--delta-snapshot-period"))
        {
            command.arg("--delta-snapshot-period=1s");
        }
        let file = File::create(&log)?;
        let child = command.stdout(file.try_clone()?).stderr(file).spawn()?;
        Ok(LoneSteward { child, port, log })
    }

    /// The snapshots as `list` describes them.
    pub fn snapshots(&self) -> Result<Vec<Value>> {
        let listed: Value = serde_json::from_str(&self.run(&["list", "-o", "json"])?)?;
        listed["snapshots"]
            .as_array()
            .cloned()
            .context("no list of snapshots")
    }

    /// Waits until a snapshot with a manifest ends at this revision.
    pub fn wait_until_stored(&self, revision: i64) -> Result<()> {
        wait_for(|| {
            let snapshots = self.snapshots()?;
            let ends = |snapshot: &Value| {
                number(&snapshot["lastRevision"]) == revision && snapshot["manifest"] == true
            };
            ensure!(
                snapshots.iter().any(ends),
                "no snapshot ends at {revision}: {:?}",
                snapshots.last()
            );
            Ok(())
        })
    }

    /// Restores with these flags, and returns the keys with the SHA-256 of their values.
    pub fn restored(&self, flags: &[&str]) -> Result<BTreeMap<String, String>> {
        let folder = tempfile::tempdir_in(&self.folder)?;
        let data_dir = folder.path().join("restored");
        let data_dir = ["--data-dir", data_dir.to_str().unwrap()];
        self.run(&[&["restore"], &data_dir[..], flags].concat())?;
        let dump = printed(
            &Command::new(built_binary("etcd-steward")?)
                .arg("dump")
                .args(data_dir)
                .output()?,
        )?;
        let records: Vec<Value> = dump.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        let decode =
            |(key, hash): (String, String)| Ok((String::from_utf8(STANDARD.decode_to_vec(key)?)?, hash));
        // The record without a key raises the revision.
        live_keys(&records)
            .into_iter()
            .filter(|(key, _)| !key.is_empty())
            .map(decode)
            .collect()
    }
}

/// A process of `etcd-steward snapshot`. A drop kills it.
pub struct LoneSteward {
    child: Child,
    port: u16,
    log: PathBuf,
}

impl LoneSteward {
    pub fn metric(&self, name: &str) -> Result<f64> {
        let mut connection = TcpStream::connect(("127.0.0.1", self.port)).with_context(|| self.log())?;
        connection.set_read_timeout(Some(Duration::from_secs(10)))?;
        connection.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
        let mut text = String::new();
        connection.read_to_string(&mut text)?;
        let value = text
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value.with_context(|| format!("no {name}"))?.parse()?)
    }

    /// Waits until the steward has passed the checks of its start. Fails if it exits instead.
    pub fn wait_until_started(&mut self) -> Result<()> {
        while TcpStream::connect(("127.0.0.1", self.port)).is_err() {
            ensure!(self.child.try_wait()?.is_none(), "{}", self.log());
            thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Waits until a gauge is 1.
    pub fn wait_until(&self, gauge: &str) -> Result<()> {
        wait_for(|| {
            ensure!(self.metric(gauge)? > 0.0, "{gauge} is 0: {}", self.log());
            Ok(())
        })
    }

    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(Pid::from_raw(self.child.id().try_into()?), signal)?)
    }

    /// Stops the steward as systemd does. Fails unless it exits with 0.
    pub fn stop(mut self) -> Result<()> {
        self.signal(Signal::SIGTERM)?;
        ensure!(self.child.wait()?.success(), "{}", self.log());
        Ok(())
    }
}

impl Drop for LoneSteward {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Like [`eventually`](crate::eventually::eventually), for tests that block.
pub fn wait_for<T>(mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + Duration::from_mins(2);
    loop {
        match check() {
            Err(_) if Instant::now() < deadline => thread::sleep(Duration::from_millis(250)),
            result => return result,
        }
    }
}

fn printed(output: &Output) -> Result<String> {
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
