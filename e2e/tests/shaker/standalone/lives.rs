//! Lives in which a restore could return the wrong data: other etcds store into production's prefix, or its steward can't
//! tell the time. A seed lives each of them once, and chooses the details.

use std::{
    mem,
    thread::sleep,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use etcd_storage::schema::MinorVersion;
use jiff::{SignedDuration, Timestamp};
use nix::sys::signal::Signal;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::json;
use testkit::{
    etcd_server::{Etcd, number},
    standalone::{LoneSteward, StockCluster, wait_for},
};

use super::{
    clock, minor_of,
    oracle::Oracle,
    site::{History, Site},
};

/// A newcomer has stored or given way by then.
const NEWCOMER_TIME: Duration = Duration::from_secs(12);

const CLOCK: &str = "clock";

type Events = fn(&mut Life) -> Result<()>;

/// The name, the number of production's members, and what happens.
const LIVES: [(&str, usize, Events); 6] = [
    ("twin", 1, Life::twin),
    ("drill", 1, Life::drill),
    ("one of three wiped", 3, Life::wipe_one_of_three),
    ("only member wiped", 1, Life::wipe_only_member),
    (CLOCK, 1, Life::correct_clock),
    ("stall", 1, Life::stall),
];

pub(super) fn run_seed(seed: u64) -> Result<String> {
    let (minor, mut rng) = (minor_of(seed), StdRng::seed_from_u64(seed));
    let lives = LIVES.map(|(name, size, events)| {
        let mut life = Life::new(minor, size, StdRng::from_rng(&mut rng))?;
        if name == CLOCK {
            // Only such snapshots can be given other times.
            life.production.compression = "none";
        }
        let judged = life
            .begin()
            .and_then(|()| events(&mut life))
            .and_then(|()| life.judge());
        let name = format!("{name} {:?}", life.details);
        let summary = judged.with_context(|| {
            let folder = &mut life.production.cluster.folder;
            folder.disable_cleanup(true);
            format!("{name}, kept: {}", folder.path().display())
        })?;
        anyhow::Ok(format!("{name}: {summary}"))
    });
    let has_passed = lives.iter().all(Result::is_ok);
    let lines = lives.map(|life| life.unwrap_or_else(|error| format!("{error:#}")));
    let summary = format!("etcd {minor}\n  {}", lines.join("\n  "));
    ensure!(has_passed, summary);
    Ok(summary)
}

struct Life {
    /// The etcd whose data the user means.
    production: Site,
    /// The one whose place production has taken. Its times still mean its states.
    replaced: Option<History>,
    /// One that has used the prefix beside production, or after it.
    other: Option<History>,
    rng: StdRng,
    /// What the seed has chosen.
    details: Vec<&'static str>,
}

impl Life {
    fn new(minor: MinorVersion, size: usize, rng: StdRng) -> Result<Self> {
        Ok(Self {
            production: Site::new("production", StockCluster::start(minor, size)?),
            replaced: None,
            other: None,
            rng,
            details: Vec::new(),
        })
    }

    fn begin(&mut self) -> Result<()> {
        self.production.set_up();
        self.production.start_stewards()?;
        self.production.wait_until_stored()?;
        if self.chooses("written after the set-up") {
            self.pass_moment(true)
        } else {
            Ok(())
        }
    }

    fn judge(&mut self) -> Result<String> {
        self.stop_stewards()?;
        let mut oracle = Oracle {
            store: &self.production.cluster,
            is_alone: self.replaced.is_none() && self.other.is_none(),
            exact: 0,
            refused: 0,
        };
        oracle.check(&self.production.history, &mut self.rng)?;
        if let Some(replaced) = &self.replaced {
            oracle.check_moments(replaced)?;
        }
        for other in self.replaced.iter().chain(&self.other) {
            oracle.check_other(other)?;
        }
        Ok(format!("{} exact, {} refused", oracle.exact, oracle.refused))
    }

    fn chooses(&mut self, detail: &'static str) -> bool {
        let is_chosen: bool = self.rng.random();
        self.details.extend(is_chosen.then_some(detail));
        is_chosen
    }

    fn pass_moment(&mut self, is_attended: bool) -> Result<()> {
        self.production
            .pass_moment(self.rng.random_range(1..6), is_attended)
    }

    fn stop_stewards(&mut self) -> Result<()> {
        self.production.stewards.drain(..).try_for_each(LoneSteward::stop)
    }

    /// The same script sets up another etcd, which claims production's peer URL and so gets its cluster ID.
    fn twin(&mut self) -> Result<()> {
        if self.chooses("in production's place") {
            return self.set_up_again();
        }
        let mut twin = Site::new("twin", self.production.cluster.sharing_store()?);
        let (original, cluster) = (&self.production.cluster, &mut twin.cluster);
        let (url, members) = (original.addresses[0].peer_url(), original.initial_cluster());
        let flags = [
            "--initial-advertise-peer-urls",
            &url,
            "--initial-cluster",
            &members,
        ];
        let (data, all) = (cluster.path("data/m0"), &cluster.addresses);
        cluster.members[0] = Some(Etcd::spawn_with(&flags, cluster.minor, &data, &all[0], all));
        cluster.start_members();
        let id = |site: &mut Site| {
            site.cluster.etcd().post("/v3/maintenance/status", &json!({}))["header"]["cluster_id"].take()
        };
        ensure!(
            id(&mut twin) == id(&mut self.production),
            "the twin has another cluster ID"
        );
        twin.set_up();
        self.run_beside(twin)
    }

    fn set_up_again(&mut self) -> Result<()> {
        self.stop_stewards()?;
        self.production.cluster.lose_data("lost")?;
        self.production.cluster.start_members();
        let twin = History {
            name: "twin",
            ..History::default()
        };
        self.replaced = Some(mem::replace(&mut self.production.history, twin));
        self.production.set_up();
        self.production.write(self.rng.random_range(0..8));
        self.production.start_stewards()?;
        self.production.wait_until_stored()?;
        self.pass_moment(true)
    }

    /// A restored copy runs on other addresses.
    fn drill(&mut self) -> Result<()> {
        let mut drill = Site::new("drill", self.production.cluster.sharing_store()?);
        let members = drill.cluster.initial_cluster();
        let mut restore = vec!["restore", "--initial-cluster", &members];
        restore.extend(if self.chooses("raised revision") {
            &["--all-members", "--data-dir=data"][..]
        } else {
            &["--name=m0", "--data-dir=data/m0", "--keep-revision"]
        });
        drill.cluster.run(&restore)?;
        drill.cluster.start_members();
        drill.history.states.extend([self.production.history.last()]);
        self.run_beside(drill)
    }

    /// Gives another etcd a steward for a while. Production goes on afterwards.
    fn run_beside(&mut self, mut other: Site) -> Result<()> {
        let is_unattended = self.chooses("production's steward is down");
        if is_unattended {
            self.stop_stewards()?;
        }
        let is_busy = self.chooses("production is busy");
        other.write(self.rng.random_range(1..20));
        other.start_stewards()?;
        let begin = Instant::now();
        while begin.elapsed() < NEWCOMER_TIME && other.find_stored().is_err() {
            self.production.write(is_busy.into());
            sleep(Duration::from_millis(500));
        }
        other.write(self.rng.random_range(0..5));
        self.pass_moment(!is_unattended)?;
        if self.chooses("the other ends first") {
            other.stewards.clear();
        }
        if is_unattended || self.chooses("production's steward restarts") {
            self.production.start_stewards()?;
        }
        self.pass_moment(true)?;
        other.write(self.rng.random_range(0..5));
        self.pass_moment(true)?;
        self.other = Some(other.history);
        Ok(())
    }

    /// The member beside the backup owner is removed and wiped. It starts with the flags of a first node, and founds a cluster.
    fn wipe_one_of_three(&mut self) -> Result<()> {
        let Site {
            stewards, cluster, ..
        } = &mut self.production;
        let is_owner = |steward: &LoneSteward| {
            steward
                .metric("etcdbr_backup_owner")
                .is_ok_and(|gauge| gauge > 0.0)
        };
        let at = wait_for(|| stewards.iter().position(is_owner).context("no owner"))?;
        let mut member = cluster.members[at].take().context("no member")?;
        let id = member.post("/v3/maintenance/status", &json!({}))["header"]["member_id"].take();
        let id: u64 = id.as_str().context("no member ID")?.parse()?;
        // etcd refuses this until the members have been connected for five seconds.
        wait_for(|| {
            let (is_removed, printed) = cluster
                .etcd()
                .try_etcdctl(&["member", "remove", &format!("{id:x}")]);
            ensure!(is_removed || printed.contains("member not found"), "{printed}");
            Ok(())
        })?;
        drop(member);
        let _founder = Etcd::start(cluster.minor, &cluster.path("data/wiped"), &cluster.addresses[at]);
        cluster.members.iter_mut().flatten().for_each(Etcd::wait);
        self.other = Some(History::default());
        if self.chooses("production is quiet") {
            sleep(NEWCOMER_TIME);
        }
        self.pass_moment(false)?;
        self.production.wait_until_stored()?;
        self.pass_moment(true)
    }

    /// The empty etcd takes production's place, and the user means the lost data.
    fn wipe_only_member(&mut self) -> Result<()> {
        self.pass_moment(true)?;
        let is_unattended = self.chooses("the steward is down");
        if is_unattended {
            self.stop_stewards()?;
        }
        self.production.cluster.lose_data("lost")?;
        self.production.cluster.start_members();
        if is_unattended {
            self.production.start_stewards()?;
        }
        let cluster = &self.production.cluster;
        wait_for(|| {
            let is_empty = cluster
                .snapshots()?
                .iter()
                .any(|snapshot| number(&snapshot["lastRevision"]) == 1);
            ensure!(is_empty, "the empty etcd isn't stored");
            Ok(())
        })?;
        // Clients go on, and take the empty etcd through revisions that production has had.
        for _ in 0..self.rng.random_range(0..4) {
            self.production.cluster.etcd().put("/key/0", b"empty", 0);
        }
        self.other = Some(History::default());
        Ok(())
    }

    /// The steward's clock is wrong from the start, or jumps later. It is set right while the steward restarts.
    fn correct_clock(&mut self) -> Result<()> {
        let mut since = Timestamp::MIN;
        if self.chooses("was right at first") {
            since = Timestamp::from_second(Timestamp::now().as_second() + 1)?;
            sleep(Duration::from_secs(1));
            self.pass_moment(true)?;
        }
        self.stop_stewards()?;
        let sign = if self.chooses("was ahead") { 1 } else { -1 };
        let error = SignedDuration::from_mins(sign * self.rng.random_range(10..600));
        clock::shift(&self.production.cluster.path("store/v2"), since, error)?;
        // Nobody can know the true times of what a wrong clock has dated.
        self.production
            .history
            .moments
            .retain(|moment| moment.time < since);
        self.production.start_stewards()?;
        self.pass_moment(true)?;
        if self.chooses("then set up again") {
            self.set_up_again()?;
        }
        let histories = self.replaced.iter_mut().chain([&mut self.production.history]);
        for moment in histories.flat_map(|history| &mut history.moments) {
            moment.may_be_unknown = true;
        }
        Ok(())
    }

    fn stall(&mut self) -> Result<()> {
        for _ in 0..2 {
            self.production.stewards[0].signal(Signal::SIGSTOP)?;
            self.pass_moment(false)?;
            sleep(Duration::from_secs(self.rng.random_range(0..8)));
            self.production.stewards[0].signal(Signal::SIGCONT)?;
            if self.chooses("killed as it wakes") {
                self.production.start_stewards()?;
            }
            self.pass_moment(true)?;
        }
        Ok(())
    }
}
