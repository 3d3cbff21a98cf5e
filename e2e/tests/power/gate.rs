//! The test's side of `syscall-gate`, which makes a member's processes wait before they sync, rename or delete a file.

use std::{
    collections::HashMap,
    fmt,
    path::{Path, PathBuf},
};

use anyhow::Result;
use nix::errno::Errno;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{UnixListener, UnixStream},
};

/// Files are written under these names with a random suffix, and then renamed.
const TEMPORARY_PREFIXES: [&str; 6] = [
    ".upload-",
    "exit_code",
    "exit-record.json",
    "identity.json",
    "new.kept",
    "recovery",
];

/// A call, named so that another run of the same procedure can find it again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CutPoint {
    call: Call,
    /// 1 for the first such call.
    occurrence: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Call {
    program: String,
    verb: String,
    file: String,
    /// The file that the program has renamed last. It tells apart the many syncs of one folder.
    after: Option<String>,
}

impl CutPoint {
    pub(crate) fn is_sync(&self) -> bool {
        self.call.verb == "sync"
    }
}

impl fmt::Display for CutPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Call {
            program,
            verb,
            file,
            after,
        } = &self.call;
        write!(f, "{program}: {verb} {file} #{}", self.occurrence)?;
        match after {
            Some(renamed) => write!(f, ", after renaming {renamed}"),
            None => Ok(()),
        }
    }
}

/// A call that waits. It proceeds when this is dropped.
pub(crate) struct WaitingCall(BufReader<UnixStream>);

impl WaitingCall {
    pub(crate) async fn fail(mut self, errno: Errno) -> Result<()> {
        Ok(self.0.write_all(format!("{}\n", errno as i32).as_bytes()).await?)
    }
}

/// Receives the calls on one disk. After it is dropped, all calls proceed.
pub(crate) struct Gate {
    listener: UnixListener,
    disk: PathBuf,
    /// By program.
    last_renamed: HashMap<String, String>,
    counts: HashMap<Call, usize>,
    pub(crate) passed: Vec<CutPoint>,
}

impl Gate {
    pub(crate) fn listen(socket: &Path, disk: &Path) -> Result<Self> {
        Ok(Self {
            listener: UnixListener::bind(socket)?,
            disk: disk.to_owned(),
            last_renamed: HashMap::new(),
            counts: HashMap::new(),
            passed: Vec::new(),
        })
    }

    /// Lets calls pass until one is the `wanted` one, and returns that. With `None`, it only returns an error.
    pub(crate) async fn pass_until(&mut self, wanted: Option<&CutPoint>) -> Result<WaitingCall> {
        loop {
            let mut connection = BufReader::new(self.listener.accept().await?.0);
            let mut line = String::new();
            connection.read_line(&mut line).await?;
            match self.cut_point(line.trim_end()) {
                Some(point) if Some(&point) == wanted => return Ok(WaitingCall(connection)),
                point => self.passed.extend(point),
            }
        }
    }

    fn cut_point(&mut self, line: &str) -> Option<CutPoint> {
        let (program, rest) = line.split_once(' ')?;
        let (verb, path) = rest.split_once(' ')?;
        // The deletion of a file that doesn't exist changes nothing.
        let path = Some(Path::new(path)).filter(|path| path.exists())?;
        let call = Call {
            program: program.to_owned(),
            verb: verb.to_owned(),
            file: stable_name(path.strip_prefix(&self.disk).ok()?),
            after: self.last_renamed.get(program).cloned(),
        };
        if verb == "rename" {
            self.last_renamed.insert(program.to_owned(), call.file.clone());
        }
        let count = self.counts.entry(call.clone()).or_default();
        *count += 1;
        // etcd syncs for each write of a client, and a restore syncs its database by a timer.
        let limit = match program {
            "etcd" => 1,
            _ if call.file.ends_with("/db") => 2,
            _ => usize::MAX,
        };
        (*count <= limit).then_some(CutPoint {
            call,
            occurrence: *count,
        })
    }
}

/// A path with `*` in place of what differs between runs: random suffixes, times and Raft indexes.
fn stable_name(path: &Path) -> String {
    let parts: Vec<_> = path
        .iter()
        .map(|part| stable_part(&part.to_string_lossy()))
        .collect();
    format!("/{}", parts.join("/"))
}

fn stable_part(name: &str) -> String {
    let is_temporary = |prefix: &&str| name.starts_with(prefix) && name != *prefix;
    if let Some(prefix) = TEMPORARY_PREFIXES.into_iter().find(is_temporary) {
        return format!("{prefix}*");
    }
    let Some(first_digit) = name
        .find(|letter: char| letter.is_ascii_digit())
        .filter(|_| name != "v2")
    else {
        return name.to_owned();
    };
    let (start, rest) = name.split_at(first_digit);
    let extension = rest.find('.').map_or("", |dot| &rest[dot..]);
    format!("{start}*{extension}")
}
