//! An etcd with its stewards, and the record of the states that it has had.

use std::{collections::BTreeMap, thread::sleep, time::Duration};

use anyhow::{Context as _, Result};
use etcd_storage::checksum::Sha256Sum;
use jiff::Timestamp;
use serde_json::{Value, json};
use snapstore::retention::MIN_KEYS;
use testkit::{
    etcd_server::put_request,
    standalone::{LoneSteward, StockCluster, wait_for},
};

/// Longer than a steward may read an event late without saying so.
const TOLERANCE: Duration = Duration::from_millis(3200);

/// The keys with the SHA-256 of their values.
pub(super) type State = BTreeMap<String, String>;

pub(super) struct Moment {
    pub(super) time: Timestamp,
    pub(super) revision: i64,
    /// Whether the steward was absent or stalled then, or its clock has jumped.
    pub(super) may_be_unknown: bool,
}

/// What one etcd has served. Its name is part of its values, so no two histories have the same state after they part.
#[derive(Default)]
pub(super) struct History {
    pub(super) name: &'static str,
    pub(super) states: BTreeMap<i64, State>,
    pub(super) moments: Vec<Moment>,
    /// The timeline in which a revision was found. It changes if a twin has stored while this etcd had no steward.
    pub(super) timelines: BTreeMap<i64, String>,
}

impl History {
    pub(super) fn last(&self) -> (i64, State) {
        let last = self.states.last_key_value();
        last.map_or((1, State::new()), |(revision, state)| (*revision, state.clone()))
    }
}

pub(super) struct Site {
    pub(super) stewards: Vec<LoneSteward>,
    pub(super) cluster: StockCluster,
    pub(super) history: History,
    pub(super) compression: &'static str,
}

impl Site {
    pub(super) fn new(name: &'static str, cluster: StockCluster) -> Self {
        Self {
            stewards: Vec::new(),
            cluster,
            compression: "zstd",
            history: History {
                name,
                ..History::default()
            },
        }
    }

    /// The script that sets each etcd up: passwords of its own, enough for their loss to count, and always the same last event.
    pub(super) fn set_up(&mut self) {
        let passwords: Vec<_> = (0..MIN_KEYS + 20)
            .map(|user| format!("/password/{user}"))
            .collect();
        self.put(&passwords, self.history.name);
        self.put(&["/schema".to_owned()], "3");
    }

    pub(super) fn write(&mut self, count: u32) {
        for _ in 0..count {
            let (revision, _) = self.history.last();
            let value = format!("{} {revision}", self.history.name);
            self.put(&[format!("/key/{}", revision % 7)], &value);
        }
    }

    fn put(&mut self, keys: &[String], value: &str) {
        let request = |key: &String| json!({"request_put": put_request(key, value.as_bytes(), 0)});
        let revision = self
            .cluster
            .etcd()
            .txn(&keys.iter().map(request).collect::<Vec<_>>());
        let (_, mut state) = self.history.last();
        let hash = Sha256Sum::of(value.as_bytes()).to_string();
        state.extend(keys.iter().map(|key| (key.clone(), hash.clone())));
        self.history.states.insert(revision, state);
    }

    /// Starts a steward beside each member.
    pub(super) fn start_stewards(&mut self) -> Result<()> {
        self.stewards.clear();
        for address in &self.cluster.addresses {
            let flags = [
                "--endpoints",
                &address.client_url(),
                "--compression",
                self.compression,
            ];
            let mut steward = self.cluster.start_steward(&flags)?;
            steward.wait_until_started()?;
            self.stewards.push(steward);
        }
        Ok(())
    }

    /// Looks for the timeline that has the last state. Those of other etcds may have its revision too.
    pub(super) fn find_stored(&mut self) -> Result<()> {
        let (name, (revision, state)) = (self.history.name, self.history.last());
        let listed: Value = serde_json::from_str(&self.cluster.run(&["list", "-o=json"])?)?;
        let all = |field: &str| listed[field].as_array().into_iter().flatten();
        let is_listed = all("snapshots")
            .any(|snapshot| snapshot["lastRevision"] == revision && snapshot["manifest"] == true);
        let has_state = |timeline: &&str| {
            let flags = ["--timeline", timeline, "--revision", &revision.to_string()];
            is_listed
                && self
                    .cluster
                    .restored(&flags)
                    .is_ok_and(|restored| restored == state)
        };
        let found = all("timelines")
            .filter_map(|timeline| timeline["id"].as_str())
            .find(has_state);
        let found = found.with_context(|| format!("revision {revision} of {name} isn't stored"))?;
        self.history.timelines.insert(revision, found.to_owned());
        Ok(())
    }

    pub(super) fn wait_until_stored(&mut self) -> Result<()> {
        wait_for(|| self.find_stored())
    }

    /// Writes, and records a time between two writes. With `is_attended`, it waits for the steward after each.
    pub(super) fn pass_moment(&mut self, writes: u32, is_attended: bool) -> Result<()> {
        self.write(writes);
        if is_attended {
            self.wait_until_stored()?;
        }
        // The names of snapshots have whole seconds.
        sleep(if is_attended {
            Duration::from_secs(1)
        } else {
            TOLERANCE
        });
        self.history.moments.push(Moment {
            time: Timestamp::now(),
            revision: self.history.last().0,
            may_be_unknown: !is_attended,
        });
        sleep(Duration::from_millis(1200));
        self.write(1);
        if is_attended {
            self.wait_until_stored()
        } else {
            Ok(())
        }
    }
}
