//! The settings of retention, and their defaults.

use std::time::Duration;

use backup_basics::defaults;
use jiff::{SignedDuration, Timestamp};

pub(super) const DEFAULT_MAX_BACKUPS: u32 = 7;
/// How long one full snapshot of each day stays by default.
const DAILY_REACH: Duration = Duration::from_hours(30 * 24);
/// A store without room shortens the defaults down to this.
const MIN_REACH: Duration = Duration::from_hours(24);
const DAY: SignedDuration = SignedDuration::from_hours(24);
/// Age at which the remains of unfinished uploads are deleted.
pub(super) const LEFTOVER_AGE: Duration = Duration::from_hours(24);

/// The policy, and whose snapshots it applies to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rules {
    pub policy: Policy,
    /// ID of the Etcd's present cluster. With `None`, all snapshots form one timeline, as in a store without manifests.
    pub cluster: Option<String>,
    /// In a second store, only snapshots whose manifests name the Etcd are deleted, because no backup owner checks
    /// whether another cluster writes there.
    pub is_second_store: bool,
    /// The defaults don't reach back beyond this time, because the store has run out of room. Settings that the user has named
    /// still apply.
    pub given_up_before: Option<Timestamp>,
}

impl Rules {
    /// Gives up the oldest day that is left, which is that of the `oldest` full snapshot at the earliest. Returns false if nothing
    /// more can be given up.
    pub fn give_up_a_day(&mut self, oldest: Option<Timestamp>, now: Timestamp) -> bool {
        let reach = self
            .daily_reach(now)
            .unwrap_or_else(|| self.reach(defaults::RETENTION_WINDOW, now));
        if !self.policy.has_default_window() || reach <= MIN_REACH {
            return false;
        }
        let start = now.saturating_sub(reach).ok().max(oldest).unwrap_or(now);
        let next_midnight = (day_of(start) + 1) * DAY.as_secs();
        self.given_up_before = Some(Timestamp::from_second(next_midnight).unwrap_or(now));
        true
    }

    /// The earliest time for which the deltas are kept.
    pub fn window_start(&self, now: Timestamp) -> Timestamp {
        now.saturating_sub(self.window(now)).unwrap_or(Timestamp::MIN)
    }

    /// How long a chain stays after the next full snapshot has superseded it.
    ///
    /// Times in names are rounded down to seconds, so a restore to the second of that full snapshot still needs the
    /// older chain. Hence the extra second.
    pub(super) fn window(&self, now: Timestamp) -> Duration {
        let default = self.reach(defaults::RETENTION_WINDOW, now);
        let wanted = self.policy.delta_retention.unwrap_or(default);
        if wanted.is_zero() {
            wanted
        } else {
            wanted.saturating_add(Duration::from_secs(1))
        }
    }

    /// How long one full snapshot of each day stays. Only a policy without any setting keeps those.
    pub(super) fn daily_reach(&self, now: Timestamp) -> Option<Duration> {
        (self.policy == Policy::default()).then(|| self.reach(DAILY_REACH, now))
    }

    /// What is left of a `default` reach.
    fn reach(&self, default: Duration, now: Timestamp) -> Duration {
        self.given_up_before.map_or(default, |start| {
            let left = Duration::try_from(now.duration_since(start)).unwrap_or_default();
            left.clamp(MIN_REACH, default)
        })
    }
}

/// The number of a time's day in UTC.
pub(super) fn day_of(time: Timestamp) -> i64 {
    time.as_second().div_euclid(DAY.as_secs())
}

/// The retention settings as the user has given them. The default is that of an Etcd that sets none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Policy {
    pub fulls: KeepFulls,
    /// The limit of [`KeepFulls::LimitBased`].
    pub max_backups: Option<u32>,
    /// The retention window: how far back any second can be restored.
    pub delta_retention: Option<Duration>,
}

/// Which full snapshots to keep besides those that a restore to a time needs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum KeepFulls {
    /// A fixed number, which includes the newest.
    #[default]
    LimitBased,
    /// All of the current hour, the last of each hour of today, the last of each of the previous 7 days, and
    /// the last of each calendar week in the 28 days before these. Hours, days and weeks (from Monday) are in
    /// UTC.
    Exponential,
    /// Retention is off, and deletes no object.
    All,
}

impl Policy {
    /// For how much of a history of this `age` the deltas are kept.
    pub fn delta_reach(&self, age: Duration) -> Duration {
        match self.fulls {
            KeepFulls::All => age,
            KeepFulls::LimitBased | KeepFulls::Exponential => {
                age.min(self.delta_retention.unwrap_or(defaults::RETENTION_WINDOW))
            }
        }
    }

    /// Whether the user has left the window to Druid, which may then thin out its full snapshots, and shorten it.
    pub(super) fn has_default_window(&self) -> bool {
        self.fulls != KeepFulls::All && self.delta_retention.is_none()
    }

    /// Whether the retention window ends at the oldest full snapshot within the limit. That is so if the user has set
    /// the limit but not the window: the default window must not keep more than the user has asked for.
    pub(super) fn limit_cuts_window(&self) -> bool {
        self.fulls == KeepFulls::LimitBased && self.max_backups.is_some() && self.delta_retention.is_none()
    }
}
