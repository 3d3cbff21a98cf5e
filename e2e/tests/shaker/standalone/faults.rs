//! Faults of one cluster and its stewards. One client makes a sequence of writes that depends only on their number, so the
//! state at each revision is known, and so is the revision itself.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
    thread::{scope, sleep},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use etcd_client::{Client, Compare, CompareOp, Txn, TxnOp};
use etcd_storage::checksum::Sha256Sum;
use nix::sys::signal::Signal;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use testkit::{
    etcd_server::{MemberAddress, number},
    standalone::{LoneSteward, StockCluster, wait_for},
};
use tokio::time::timeout;

use super::minor_of;

const STEPS: usize = 14;
const KEYS: i64 = 37;
/// Its version counts the writes.
const COUNTER: &str = "/counter";

#[derive(Debug, Clone, Copy)]
enum Fault {
    KillSteward,
    StopSteward,
    /// The steward sleeps until another has taken over, and wakes up as a stale owner.
    FreezeSteward,
    KillMember,
    KillAllMembers,
    /// etcd compacts its history while no steward runs.
    CompactUnattended,
}

struct Run {
    cluster: StockCluster,
    /// One that knows all members, or one beside each.
    stewards: Vec<Option<LoneSteward>>,
    rng: StdRng,
}

pub(super) fn run_seed(seed: u64) -> Result<String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let minor = minor_of(seed);
    let count = if rng.random_bool(0.7) { 3 } else { 1 };
    let mut run = Run {
        cluster: StockCluster::start(minor, 3)?,
        stewards: (0..count).map(|_| None).collect(),
        rng,
    };
    run.start_stewards()?;
    let urls: Vec<_> = run
        .cluster
        .addresses
        .iter()
        .map(MemberAddress::client_url)
        .collect();
    let (is_over, written, mut faults) = (AtomicBool::new(false), AtomicI64::new(0), Vec::new());
    let checked = scope(|threads| {
        let writer = threads.spawn(|| write(&urls, &is_over, &written));
        let injected = (0..STEPS).try_for_each(|_| run.inject(&mut faults, &written));
        is_over.store(true, Relaxed);
        injected.and(writer.join().ok().context("the writer has panicked")?)
    });
    let checked = checked.and_then(|()| run.check(written.into_inner()));
    let summary = checked.with_context(|| {
        run.cluster.folder.disable_cleanup(true);
        format!("{faults:?}, kept: {}", run.cluster.folder.path().display())
    })?;
    Ok(format!("{count} stewards, etcd {minor}, {summary}"))
}

impl Run {
    fn start_stewards(&mut self) -> Result<()> {
        let is_single = self.stewards.len() == 1;
        for (at, steward) in self
            .stewards
            .iter_mut()
            .enumerate()
            .filter(|(_, steward)| steward.is_none())
        {
            let endpoints = if is_single {
                self.cluster.endpoints()
            } else {
                self.cluster.addresses[at].client_url()
            };
            // Like a service manager, this starts a steward again that has found no quorum.
            *steward = Some(wait_for(|| {
                let mut steward = self
                    .cluster
                    .start_steward(&["--endpoints", &endpoints, "--keep-all"])?;
                steward.wait_until_started()?;
                Ok(steward)
            })?);
        }
        Ok(())
    }

    fn inject(&mut self, faults: &mut Vec<Fault>, written: &AtomicI64) -> Result<()> {
        use Fault::{CompactUnattended, FreezeSteward, KillAllMembers, KillMember, KillSteward, StopSteward};
        let all = [
            KillSteward,
            KillSteward,
            StopSteward,
            FreezeSteward,
            KillMember,
            KillMember,
            KillAllMembers,
            CompactUnattended,
        ];
        let fault = *all.choose(&mut self.rng).context("no fault")?;
        faults.push(fault);
        let (member, any) = (
            self.rng.random_range(0..3),
            self.rng.random_range(0..self.stewards.len()),
        );
        let is_owner = |steward: &Option<LoneSteward>| {
            steward.iter().any(|steward| {
                steward
                    .metric("etcdbr_backup_owner")
                    .is_ok_and(|gauge| gauge > 0.0)
            })
        };
        let owner = self.stewards.iter().position(is_owner).unwrap_or(any);
        let outage = Duration::from_secs(*[0, 1, 3, 20].choose(&mut self.rng).context("no time")?);
        match fault {
            KillSteward => self.stewards[owner] = None,
            StopSteward => self.stewards[owner].take().context("no steward")?.stop()?,
            FreezeSteward => self.stewards[owner]
                .as_ref()
                .context("no steward")?
                .signal(Signal::SIGSTOP)?,
            KillMember => self.cluster.members[member] = None,
            KillAllMembers => self.cluster.members.iter_mut().for_each(|member| *member = None),
            CompactUnattended => {
                self.stewards.iter_mut().for_each(|steward| *steward = None);
                sleep(Duration::from_secs(1));
                self.cluster
                    .etcd()
                    .try_etcdctl(&["compact", &(written.load(Relaxed) + 1).to_string()]);
            }
        }
        sleep(outage);
        self.stewards
            .iter()
            .flatten()
            .try_for_each(|steward| steward.signal(Signal::SIGCONT))?;
        self.cluster.start_members();
        self.start_stewards()?;
        sleep(Duration::from_millis(self.rng.random_range(0..4000)));
        Ok(())
    }

    fn check(&mut self, written: i64) -> Result<String> {
        self.cluster.etcd().wait();
        let last = self.cluster.etcd().hash_kv().1;
        ensure!(last == written + 1, "{written} writes have made revision {last}");
        self.cluster.wait_until_stored(last)?;
        self.stewards.clear();
        let snapshots = self.cluster.snapshots()?;
        for snapshot in snapshots.iter().filter(|snapshot| snapshot["manifest"] == true) {
            let (name, revision) = (
                snapshot["name"].as_str().context("no name")?,
                number(&snapshot["lastRevision"]),
            );
            let restored = self.cluster.restored(&["--snapshot", name])?;
            ensure!(
                restored == state_after(revision - 1),
                "{name} restores to another state than etcd had"
            );
        }
        ensure!(
            self.cluster.restored(&[])? == state_after(written),
            "the newest state isn't etcd's"
        );
        Ok(format!("{written} writes, {} snapshots", snapshots.len()))
    }
}

/// The key that a write changes, and its value. `None` deletes it.
fn change(write: i64) -> (String, Option<String>) {
    (
        format!("/key/{}", write * write % KEYS),
        (write % 5 != 0).then(|| format!("value {write}")),
    )
}

/// The keys with the SHA-256 of their values.
fn state_after(writes: i64) -> BTreeMap<String, String> {
    let mut state = BTreeMap::new();
    for write in 1..=writes {
        match change(write) {
            (key, Some(value)) => state.insert(key, value),
            (key, None) => state.remove(&key),
        };
        state.insert(COUNTER.to_owned(), write.to_string());
    }
    let hashed = |(key, value): (String, String)| (key, Sha256Sum::of(value.as_bytes()).to_string());
    state.into_iter().map(hashed).collect()
}

/// Repeats each write until etcd has answered. Its guard makes that idempotent.
#[tokio::main(flavor = "current_thread")]
async fn write(urls: &[String], is_over: &AtomicBool, written: &AtomicI64) -> Result<()> {
    let mut urls = urls.iter().cycle();
    let mut client = Client::connect([urls.next().context("no URL")?], None).await?;
    while !is_over.load(Relaxed) {
        let write = written.load(Relaxed) + 1;
        let operation = match change(write) {
            (key, Some(value)) => TxnOp::put(key, value, None),
            (key, None) => TxnOp::delete(key, None),
        };
        let txn = Txn::new()
            .when([Compare::version(COUNTER, CompareOp::Equal, write - 1)])
            .and_then([TxnOp::put(COUNTER, write.to_string(), None), operation]);
        for failures in 1.. {
            if let Ok(Ok(_)) = timeout(Duration::from_secs(2), client.txn(txn.clone())).await {
                break;
            }
            ensure!(failures < 1000, "etcd takes no writes");
            tokio::time::sleep(Duration::from_millis(100)).await;
            client = Client::connect([urls.next().context("no URL")?], None).await?;
        }
        written.store(write, Relaxed);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}
