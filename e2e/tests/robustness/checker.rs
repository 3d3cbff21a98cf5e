//! Runs `e2e/cluster/tools/robustness`, and gives it the members' write-ahead logs.

use std::{
    fs,
    future::pending,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use e2e::{
    client::{client_address, pod_address},
    edits::TestEtcd,
    store::state_dir,
};
use testkit::machine::{setting, tool};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, ChildStdout, Command},
    time::sleep,
};

use crate::scenario::{Procedure, member_names, volumes};

const SPARE_POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
pub(crate) enum Verdict {
    Valid,
    NotLinearizable,
}

/// Records a history through the client Service. Nobody else may write to the Etcd, not even before.
pub(crate) struct Checker {
    process: Child,
    output: BufReader<ChildStdout>,
    /// Has the WALs and the report, and stays after a failure. Hard links need it on the file system of the volumes.
    folder: PathBuf,
}

impl Checker {
    /// Returns when the traffic flows.
    pub(crate) async fn start(etcd: &TestEtcd) -> anyhow::Result<Self> {
        let folder = state_dir().join("robustness").join(&etcd.ns.name);
        for volume in volumes(etcd).await? {
            link_wal(&volume, &folder)?;
        }
        let address = client_address(&etcd.ns, "t1").await?;
        let mut process = Command::new(tool("robustness")?)
            .current_dir(&folder)
            .args(["-wals=wals", "-report=report"])
            .arg(format!("-endpoints=http://{address}:2379"))
            .arg(format!("-pause={}ms", setting("ROBUSTNESS_PAUSE_MS", 200_u32)?))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("`e2e/cluster/build.sh robustness` builds the checker")?;
        let mut output = BufReader::new(process.stdout.take().context("the checker's output")?);
        let mut line = String::new();
        output.read_line(&mut line).await?;
        ensure!(line == "ready\n", "the checker hasn't started: {line}");
        Ok(Self {
            process,
            output,
            folder,
        })
    }

    /// Has a procedure carried out. Meanwhile, it keeps the WAL of a spare member, which is gone again at the end.
    pub(crate) async fn follow(&self, etcd: &mut TestEtcd, procedure: Procedure) -> anyhow::Result<()> {
        let (ns, spare) = (etcd.ns.clone(), format!("t1-{}", etcd.replicas()));
        let link_spare = async || link_wal(&ns.volume_folder(&spare).await?, &self.folder);
        let keep_spare = async {
            // Most procedures have none. If its entries are missed, the checker reports the gap.
            while link_spare().await.is_err() {
                sleep(SPARE_POLL_INTERVAL).await;
            }
            pending().await
        };
        tokio::select! {
            result = Box::pin(procedure.carry_out(etcd)) => result,
            never = keep_spare => never,
        }
    }

    /// Ends the history, and fails unless it gets this verdict. Returns the checker's words.
    pub(crate) async fn finish(mut self, etcd: &TestEtcd, expected: Verdict) -> anyhow::Result<String> {
        for volume in volumes(etcd).await? {
            link_wal(&volume, &self.folder)?;
        }
        let mut input = self.process.stdin.take().context("the checker's input")?;
        for member in member_names(etcd) {
            let address = pod_address(&etcd.ns.api().get(&member).await?).context("a pod's address")?;
            input
                .write_all(format!("http://{address}:2379\n").as_bytes())
                .await?;
        }
        drop(input);

        let mut output = String::new();
        self.output.read_to_string(&mut output).await?;
        let (status, output) = (self.process.wait().await?, output.trim_end());
        let is_expected = match expected {
            Verdict::Valid => status.success(),
            Verdict::NotLinearizable => {
                status.code() == Some(1) && output == "violation: linearizability: illegal"
            }
        };
        ensure!(
            is_expected,
            "expected {expected:?} for the history in {}, but got {status}: {output}",
            self.folder.display()
        );
        fs::remove_dir_all(&self.folder)?;
        Ok(output.to_owned())
    }
}

/// Makes hard links to the WAL files of a volume. A link gets all later entries, and outlives the volume.
///
/// The checker needs each entry from the first one on. A member that joins by a snapshot lacks the early ones, and one
/// that leaves lacks the late ones. So it gets the WALs of all members that the cluster has had.
fn link_wal(volume: &Path, folder: &Path) -> anyhow::Result<()> {
    let files = fs::read_dir(volume.join("new.etcd/member/wal"))?;
    let name = volume.file_name().context("a volume's name")?;
    let links = folder.join("wals").join(name);
    fs::create_dir_all(&links)?;
    for file in files {
        let file = file?;
        let link = links.join(file.file_name());
        if link.extension().is_some_and(|extension| extension == "wal") && !link.exists() {
            fs::hard_link(file.path(), link)?;
        }
    }
    Ok(())
}
