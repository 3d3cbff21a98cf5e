//! A real etcd of a given minor version on loopback, and its API.

use std::{
    fs::File,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use base64_simd::STANDARD;
use etcd_storage::{cluster::NewCluster, schema::MinorVersion};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::{Value, json};

use crate::{judges, machine::tool, ports};

/// The folder with `etcd`, `etcdctl`, `etcdutl` and `bbolt` of a version.
pub fn binaries(minor: MinorVersion) -> PathBuf {
    let dir = tool(&format!("etcd-{minor}")).unwrap();
    assert!(
        dir.join("etcd").exists(),
        "etcd {minor} is not in {}: build the development tools, or name their folder in DRUID_DEV_CACHE",
        dir.display()
    );
    dir
}

/// Name and ports of a member on loopback.
#[derive(Clone, Debug)]
pub struct MemberAddress {
    pub name: String,
    client_port: u16,
    peer_port: u16,
}

impl MemberAddress {
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            client_port: ports::free_port().unwrap(),
            peer_port: ports::free_port().unwrap(),
        }
    }

    pub fn client_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.client_port)
    }

    pub fn peer_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.peer_port)
    }
}

pub fn cluster(addresses: &[MemberAddress]) -> NewCluster {
    NewCluster::new(
        "test-token",
        addresses
            .iter()
            .map(|address| (address.name.clone(), vec![address.peer_url()])),
    )
    .unwrap()
}

/// A member that runs with `ETCD_VERIFY=all`. Only [`Etcd::stop`] completes the verification: a drop kills it.
pub struct Etcd {
    child: Child,
    binaries: PathBuf,
    address: MemberAddress,
    log: PathBuf,
    verifies: bool,
    connection: Option<BufReader<TcpStream>>,
    /// `name:password` of etcdctl's user.
    pub user: Option<&'static str>,
}

impl Etcd {
    /// Starts a member and does not wait for it.
    pub fn spawn(
        minor: MinorVersion,
        data_dir: &Path,
        address: &MemberAddress,
        all: &[MemberAddress],
    ) -> Self {
        Self::spawn_with(&[], minor, data_dir, address, all)
    }

    /// Starts a member that joins the others, and does not wait for it.
    pub fn spawn_joining(
        minor: MinorVersion,
        data_dir: &Path,
        address: &MemberAddress,
        all: &[MemberAddress],
    ) -> Self {
        let options = ["--initial-cluster-state", "existing"];
        Self::spawn_with(&options, minor, data_dir, address, all)
    }

    /// Starts a member with more options, and does not wait for it.
    pub fn spawn_with(
        options: &[&str],
        minor: MinorVersion,
        data_dir: &Path,
        address: &MemberAddress,
        all: &[MemberAddress],
    ) -> Self {
        Self::spawn_process(true, options, minor, data_dir, address, all)
    }

    fn spawn_process(
        verifies: bool,
        options: &[&str],
        minor: MinorVersion,
        data_dir: &Path,
        address: &MemberAddress,
        all: &[MemberAddress],
    ) -> Self {
        let binaries = binaries(minor);
        let client = address.client_url();
        let members: Vec<String> = all
            .iter()
            .map(|one| format!("{}={}", one.name, one.peer_url()))
            .collect();
        let log = data_dir.with_extension("log");
        let child = Command::new(binaries.join("etcd"))
            .args(["--name", &address.name, "--data-dir"])
            .arg(data_dir)
            .args([
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
            ])
            .args(["--listen-peer-urls", &address.peer_url()])
            .args(["--initial-advertise-peer-urls", &address.peer_url()])
            .args([
                "--initial-cluster",
                &members.join(","),
                "--initial-cluster-token",
                "test-token",
            ])
            .args(options)
            .args([
                "--max-request-bytes",
                "104857600",
                "--max-txn-ops",
                "10000",
                "--unsafe-no-fsync",
                "--quota-backend-bytes",
                "17179869184",
            ])
            .envs(verifies.then_some(("ETCD_VERIFY", "all")))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&log).unwrap())
            .spawn()
            .unwrap();
        Self {
            child,
            binaries,
            address: address.clone(),
            log,
            verifies,
            connection: None,
            user: None,
        }
    }

    /// Starts the only member of a cluster and waits until it serves.
    pub fn start(minor: MinorVersion, data_dir: &Path, address: &MemberAddress) -> Self {
        let mut etcd = Self::spawn(minor, data_dir, address, std::slice::from_ref(address));
        etcd.wait();
        etcd
    }

    /// Like [`Etcd::start`], for measurements: the verification slows etcd down.
    pub fn start_unverified(minor: MinorVersion, data_dir: &Path, address: &MemberAddress) -> Self {
        let all = std::slice::from_ref(address);
        let mut etcd = Self::spawn_process(false, &[], minor, data_dir, address, all);
        etcd.wait();
        etcd
    }

    pub fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.address.client_port)
    }

    pub fn wait(&mut self) {
        // A linearizable read: there is a leader.
        self.wait_until(|etcd| etcd.answers("/v3/kv/range", &json!({"key": "AA=="})));
    }

    /// Waits for an etcd with authentication, and uses it as `user` from then on.
    pub fn wait_as(&mut self, user: &'static str) {
        self.user = Some(user);
        self.wait_until(|etcd| etcd.try_etcdctl(&["get", "key"]).0);
    }

    /// A learner answers nothing but status calls.
    pub fn wait_for_learner(&mut self) {
        self.wait_until(|etcd| etcd.answers("/v3/maintenance/status", &json!({})));
    }

    fn answers(&mut self, path: &str, body: &Value) -> bool {
        self.try_post(path, body).is_some_and(|(status, _)| status == 200)
    }

    fn wait_until(&mut self, mut is_ready: impl FnMut(&mut Self) -> bool) {
        let deadline = Instant::now() + Duration::from_mins(1);
        while !is_ready(self) {
            let exited = self.child.try_wait().unwrap();
            assert!(
                exited.is_none() && Instant::now() < deadline,
                "etcd did not start ({exited:?}): {}",
                self.log_tail()
            );
            thread::sleep(Duration::from_millis(50));
        }
    }

    fn log_tail(&self) -> String {
        let log = std::fs::read_to_string(&self.log).unwrap();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }

    /// Stops etcd as a kubelet does. Panics if its verification fails.
    pub fn stop(mut self) {
        kill(
            Pid::from_raw(i32::try_from(self.child.id()).unwrap()),
            Signal::SIGTERM,
        )
        .unwrap();
        self.child.wait().unwrap();
        if self.verifies {
            let log = std::fs::read_to_string(&self.log).unwrap();
            judges::check_verification(&log).unwrap_or_else(|error| panic!("{error}\n{}", self.log_tail()));
        }
    }

    pub fn etcdctl(&self, args: &[&str]) -> String {
        let (success, out) = self.try_etcdctl(args);
        assert!(success, "etcdctl {args:?} failed: {out}");
        out
    }

    pub fn try_etcdctl(&self, args: &[&str]) -> (bool, String) {
        let mut command = Command::new(self.binaries.join("etcdctl"));
        command.args(["--endpoints", &self.endpoint()]).args(args);
        if let Some(user) = self.user {
            command.args(["--user", user]);
        }
        let out = command.output().unwrap();
        let text = if out.status.success() {
            out.stdout
        } else {
            out.stderr
        };
        (out.status.success(), String::from_utf8_lossy(&text).into_owned())
    }

    /// Calls etcd's JSON gateway.
    pub fn post(&mut self, path: &str, body: &Value) -> Value {
        let (status, answer) = self.try_post(path, body).unwrap();
        assert_eq!(status, 200, "{path} {body}: {answer}");
        answer
    }

    fn try_post(&mut self, path: &str, body: &Value) -> Option<(u16, Value)> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => BufReader::new(TcpStream::connect(("127.0.0.1", self.address.client_port)).ok()?),
        };
        let body = body.to_string();
        let head = format!(
            "POST {path} HTTP/1.1\r\nHost: etcd\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        connection
            .get_mut()
            .write_all([head.as_bytes(), body.as_bytes()].concat().as_slice())
            .ok()?;
        let mut line = String::new();
        connection.read_line(&mut line).ok()?;
        let status = line.split(' ').nth(1)?.parse().ok()?;
        let mut len = Some(0);
        loop {
            line.clear();
            connection.read_line(&mut line).ok()?;
            match line.trim_end().split_once(": ") {
                None => break,
                Some((name, value)) if name.eq_ignore_ascii_case("content-length") => {
                    len = Some(value.parse().ok()?);
                }
                Some((name, _)) if name.eq_ignore_ascii_case("transfer-encoding") => len = None,
                Some(_) => {}
            }
        }
        let answer = match len {
            Some(len) => read_exactly(&mut connection, len)?,
            None => read_chunks(&mut connection)?,
        };
        self.connection = Some(connection);
        Some((status, serde_json::from_slice(&answer).ok()?))
    }

    pub fn put(&mut self, key: &str, value: &[u8], lease: i64) -> i64 {
        let answer = self.post("/v3/kv/put", &put_request(key, value, lease));
        number(&answer["header"]["revision"])
    }

    pub fn delete(&mut self, from: &str, to: &str) -> i64 {
        let range =
            json!({"key": STANDARD.encode_to_string(from), "range_end": STANDARD.encode_to_string(to)});
        number(&self.post("/v3/kv/deleterange", &range)["header"]["revision"])
    }

    pub fn compact(&mut self, revision: i64) {
        let request = json!({"revision": revision.to_string(), "physical": true});
        self.post("/v3/kv/compaction", &request);
    }

    pub fn txn(&mut self, operations: &[Value]) -> i64 {
        number(&self.post("/v3/kv/txn", &json!({"success": operations}))["header"]["revision"])
    }

    pub fn grant(&mut self, id: i64, ttl: i64) {
        self.post(
            "/v3/lease/grant",
            &json!({"ID": id.to_string(), "TTL": ttl.to_string()}),
        );
    }

    pub fn revoke(&mut self, id: i64) {
        self.post("/v3/lease/revoke", &json!({"ID": id.to_string()}));
    }

    /// Hash, revision and compact revision by `HashKV` at the last revision.
    pub fn hash_kv(&mut self) -> (u32, i64, i64) {
        let answer = self.post("/v3/maintenance/hashkv", &json!({"revision": 0}));
        let hash = u32::try_from(number(&answer["hash"])).unwrap();
        (
            hash,
            number(&answer["header"]["revision"]),
            number(&answer["compact_revision"]),
        )
    }

    pub fn live_keys(&mut self) -> i64 {
        let all = json!({"key": "AA==", "range_end": "AA==", "count_only": true});
        number(&self.post("/v3/kv/range", &all)["count"])
    }

    pub fn value(&mut self, key: &str) -> Option<Vec<u8>> {
        let answer = self.post("/v3/kv/range", &json!({"key": STANDARD.encode_to_string(key)}));
        let found = answer["kvs"].as_array()?.first()?.clone();
        Some(
            STANDARD
                .decode_to_vec(found["value"].as_str().unwrap_or(""))
                .unwrap(),
        )
    }

    /// Ids and granted TTLs, sorted.
    pub fn leases(&mut self) -> Vec<(i64, i64)> {
        let answer = self.post("/v3/lease/leases", &json!({}));
        let ids: Vec<i64> = answer["leases"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|one| number(&one["ID"]))
            .collect();
        let mut leases: Vec<(i64, i64)> = ids
            .into_iter()
            .map(|id| {
                let lease = self.post("/v3/lease/timetolive", &json!({"ID": id.to_string()}));
                (id, number(&lease["grantedTTL"]))
            })
            .collect();
        leases.sort_unstable();
        leases
    }

    pub fn snapshot(&self, path: &Path) {
        self.etcdctl(&["snapshot", "save", path.to_str().unwrap()]);
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn read_exactly(connection: &mut impl Read, len: usize) -> Option<Vec<u8>> {
    let mut bytes = vec![0; len];
    connection.read_exact(&mut bytes).ok()?;
    Some(bytes)
}

/// A body with chunked transfer encoding.
fn read_chunks(connection: &mut impl BufRead) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let mut line = String::new();
        connection.read_line(&mut line).ok()?;
        let len = usize::from_str_radix(line.trim_end(), 16).ok()?;
        let chunk = read_exactly(connection, len + 2)?;
        if len == 0 {
            return Some(body);
        }
        body.extend_from_slice(&chunk[..len]);
    }
}

pub fn put_request(key: &str, value: &[u8], lease: i64) -> Value {
    json!({
        "key": STANDARD.encode_to_string(key),
        "value": STANDARD.encode_to_string(value),
        "lease": lease.to_string(),
    })
}

/// The gateway writes 64-bit numbers as text, and leaves zeros out.
pub fn number(value: &Value) -> i64 {
    match value {
        Value::String(text) => text.parse().unwrap(),
        other => other.as_i64().unwrap_or(0),
    }
}
