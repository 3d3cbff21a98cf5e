//! One run of a procedure with one fault, and what has to be true afterwards.

use std::{fs, path::PathBuf, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use etcd_storage::validate::{self, Verdict};
use nix::errno::Errno;
use testkit::{
    disk::{Disk, FileSystem, Journal},
    machine::tool,
    member::Member,
    rig::{Rig, WAIT_TIMEOUT, last_revision, restore_and_dump},
    steps::status,
    writer::{PREFIX, Writer, read_keys},
};
use tokio::time::{Instant, sleep};

use crate::{
    gate::{CutPoint, Gate, WaitingCall},
    procedure::Procedure,
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const FULL_DISK_TIME: Duration = Duration::from_secs(2);
/// A file by which the data directory from before the procedure is recognized, wherever it is moved.
const OLD_DATA_MARK: &str = "old-data";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The member's processes die before the call, and the disk loses what wasn't synced.
    PowerLoss(Journal),
    /// The disk is full from the call on, for a while.
    FullDisk,
    /// The call fails with `EIO`.
    IoError,
}

pub(crate) struct Trial {
    procedure: Procedure,
    /// It is unmounted before the rig's folder is removed.
    disk: Disk,
    rig: Rig,
    writer: Writer,
    /// The member's ID before the procedure.
    old_id: u64,
    has_old_data: bool,
    /// The requests of the procedure that haven't succeeded yet.
    requests: &'static [&'static str],
    /// The cluster's revision before the last request that has succeeded. A requested snapshot has to reach it.
    requested_revision: i64,
}

impl Trial {
    pub(crate) async fn prepare(procedure: Procedure, file_system: FileSystem) -> Result<Self> {
        let mut rig = Rig::new(procedure.setup())?;
        let mount_point = match procedure {
            Procedure::Snapshots => rig.store(),
            _ => rig.members[0].volume(),
        };
        let disk = Disk::mount(file_system, &mount_point)?;
        rig.members[0].wrapper = vec![tool("syscall-gate")?, gate_socket(&rig)];
        rig.start_all()?;
        rig.wait_until_ready().await?;
        let old_id = rig.members[0].id().await?;
        let mark = rig.members[0].data_dir().join(OLD_DATA_MARK);
        fs::write(&mark, "")?;
        let writer = Writer::start(&rig, Duration::from_millis(100)).await?;
        procedure.bring_about(&mut rig, &writer).await?;
        disk.sync()?;
        Ok(Self {
            procedure,
            disk,
            rig,
            writer,
            old_id,
            has_old_data: mark.exists(),
            requests: procedure.requests(),
            requested_revision: 0,
        })
    }

    /// Runs the procedure undisturbed, and returns its calls. If the fault is a power loss, that follows its end.
    pub(crate) async fn find_cut_points(mut self, fault: Fault) -> Result<Vec<CutPoint>> {
        let mut gate = self.gate()?;
        self.run_until(&mut gate, None).await?;
        let points = std::mem::take(&mut gate.passed);
        drop(gate);
        if let Fault::PowerLoss(journal) = fault {
            self.lose_power(journal)?;
        }
        self.finish().await?;
        Ok(points)
    }

    /// Runs the procedure with a fault at `point`. Returns whether that was reached.
    pub(crate) async fn cut_at(mut self, point: &CutPoint, fault: Fault) -> Result<bool> {
        let Some(call) = self.run_until(&mut self.gate()?, Some(point)).await? else {
            return Ok(false);
        };
        match fault {
            Fault::PowerLoss(journal) => self.lose_power(journal)?,
            Fault::IoError => call.fail(Errno::EIO).await?,
            Fault::FullDisk => {
                self.disk.fill()?;
                drop(call);
                sleep(FULL_DISK_TIME).await;
                self.disk.free()?;
            }
        }
        self.finish().await?;
        Ok(true)
    }

    fn member(&self) -> &Member {
        &self.rig.members[0]
    }

    fn gate(&self) -> Result<Gate> {
        Gate::listen(&gate_socket(&self.rig), self.disk.path())
    }

    /// Returns the call at `point`, or `None` if the procedure is complete first.
    async fn run_until(&mut self, gate: &mut Gate, point: Option<&CutPoint>) -> Result<Option<WaitingCall>> {
        tokio::select! {
            call = gate.pass_until(point) => call.map(Some),
            completed = self.complete() => completed.map(|()| None),
        }
    }

    /// Restarts processes, as the kubelet does, until the procedure is complete.
    async fn complete(&mut self) -> Result<()> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            self.rig.members.iter_mut().try_for_each(Member::restart_exited)?;
            match self.advance().await {
                Ok(()) => return Ok(()),
                Err(error) if Instant::now() > deadline => {
                    bail!(
                        "the procedure doesn't end: {error:#}\n{}",
                        self.member().log_tail()
                    )
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Makes the requests that are left. Fails unless the member then votes, and has recorded its cluster.
    async fn advance(&mut self) -> Result<()> {
        while let [path, rest @ ..] = self.requests {
            let put = self.member().client().await?.put("/request", *path, None).await?;
            let (status, answer) = self.member().call("POST", path).await?;
            ensure!(status == 200, "{path}: {status} {answer}");
            self.requested_revision = put.header().context("a header")?.revision();
            self.requests = rest;
            self.commit_write().await?;
        }
        let cluster = self.member().cluster_id().await?;
        let identity = fs::read_to_string(self.member().volume().join("identity.json"))?;
        ensure!(identity.contains(&format!("\"{cluster:x}\"")), "{identity}");
        let restoration = &status(&self.rig).await?["lastRestoration"];
        ensure!(restoration["status"] != "Failed", "{restoration}");
        if restoration["type"] == "FromSnapshot" {
            // The task of a recovery or a rewind waits for this.
            ensure!(restoration["revision"].is_i64(), "{restoration}");
        }
        self.rig.check_etcd_members(cluster)
    }

    /// Makes etcd sync its log and its database. Left to etcd's timer, the first commit to a defragmented
    /// database would race with the end of the procedure, and be a cut point only in some runs.
    async fn commit_write(&self) -> Result<()> {
        let mut client = self.member().client().await?;
        client.put("/request", "answered", None).await?;
        // etcd commits its batch before it hashes the database.
        client.hash().await?;
        Ok(())
    }

    /// Cuts the power, and checks what is on the disk before any process can repair it.
    fn lose_power(&mut self, journal: Journal) -> Result<()> {
        self.rig.members[0].kill();
        self.disk.shut_down(journal)?;
        self.disk.reboot()?;
        self.check_old_data()?;
        self.check_store()?;
        let data_dir = self.member().data_dir();
        // Some procedures begin with damaged data.
        let is_replaced = self.procedure.replaces_data() && data_dir.join(OLD_DATA_MARK).exists();
        match validate::full(&data_dir, Duration::from_secs(5)) {
            Verdict::Missing | Verdict::Uninitialized | Verdict::Valid(_) => Ok(()),
            _ if is_replaced => Ok(()),
            verdict => bail!("the data is neither the old nor the new: {verdict:?}"),
        }
    }

    async fn finish(&mut self) -> Result<()> {
        // A fault in etcd may take a moment to end it, so the procedure is only complete once a write has followed.
        let (writes, deadline) = (self.writer.count(), Instant::now() + WAIT_TIMEOUT);
        while self.writer.count() < writes + 2 {
            ensure!(Instant::now() < deadline, "no write is acknowledged");
            self.complete().await?;
            sleep(POLL_INTERVAL).await;
        }
        self.writer.stop().await?;
        self.complete().await?;
        self.check_result()
            .await
            .with_context(|| self.member().log_tail())
    }

    async fn check_result(&self) -> Result<()> {
        let is_new_member = self.member().id().await? != self.old_id;
        ensure!(
            is_new_member == self.procedure.replaces_data(),
            "is a new member: {is_new_member}"
        );
        self.procedure.check_keys(&self.rig).await?;
        let keys = read_keys(&self.member().client().await?, PREFIX).await?;
        self.writer.check_durability_in("the member", &keys)?;
        self.check_old_data()?;
        self.check_store()
    }

    /// The data from before the procedure is still in its place, or was moved aside.
    fn check_old_data(&self) -> Result<()> {
        let mut places = self.member().set_aside()?;
        places.push(self.member().data_dir());
        let is_found = places.iter().any(|place| place.join(OLD_DATA_MARK).exists());
        ensure!(is_found == self.has_old_data, "the old data is gone");
        Ok(())
    }

    /// The store can be restored, and has each snapshot whose request has succeeded.
    fn check_store(&self) -> Result<()> {
        if self.procedure == Procedure::Snapshots {
            let restored = last_revision(&restore_and_dump(&self.rig.store())?);
            let promised = self.requested_revision;
            ensure!(
                restored >= Some(promised),
                "the backups end at {restored:?}, before {promised}"
            );
        }
        Ok(())
    }
}

fn gate_socket(rig: &Rig) -> PathBuf {
    rig.store().with_file_name("gate.sock")
}
