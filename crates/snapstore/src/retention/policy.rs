//! The settings of retention, and their defaults.

use std::time::Duration;

pub(super) const DEFAULT_MAX_BACKUPS: u32 = 7;
const DEFAULT_WINDOW: Duration = Duration::from_hours(24);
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
            KeepFulls::LimitBased | KeepFulls::Exponential => age.min(self.window()),
        }
    }

    /// How long a chain stays after the next full snapshot has superseded it.
    ///
    /// Times in names are rounded down to seconds, so a restore to the second of that full snapshot still needs the
    /// older chain. Hence the extra second.
    pub(super) fn window(&self) -> Duration {
        let wanted = self.delta_retention.unwrap_or(DEFAULT_WINDOW);
        if wanted.is_zero() {
            wanted
        } else {
            wanted.saturating_add(Duration::from_secs(1))
        }
    }

    /// Whether the retention window ends at the oldest full snapshot within the limit. That is so if the user has set
    /// the limit but not the window: the default window must not keep more than the user has asked for.
    pub(super) fn limit_cuts_window(&self) -> bool {
        self.fulls == KeepFulls::LimitBased && self.max_backups.is_some() && self.delta_retention.is_none()
    }
}
