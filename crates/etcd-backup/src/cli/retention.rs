//! The flags that describe a retention policy.

use std::time::Duration;

use jiff::SignedDuration;
use snapstore::retention::{KeepFulls, Policy};

#[derive(Debug, clap::Args)]
pub(super) struct RetentionArgs {
    /// Which full snapshots are kept.
    #[arg(long, value_enum, default_value_t = PolicyName::LimitBased)]
    garbage_collection_policy: PolicyName,
    /// How many full snapshots LimitBased keeps.
    #[arg(long, value_name = "N", default_value_t = 7)]
    max_backups: u32,
    /// How long the deltas of older full snapshots are kept, for example 12h.
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = go_duration::parse)]
    delta_snapshot_retention_period: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum PolicyName {
    #[value(name = "Exponential", alias = "exponential")]
    Exponential,
    #[value(name = "LimitBased", alias = "limitbased")]
    LimitBased,
}

impl RetentionArgs {
    pub(super) fn policy(&self) -> Policy {
        Policy {
            fulls: match self.garbage_collection_policy {
                PolicyName::Exponential => KeepFulls::Exponential,
                PolicyName::LimitBased => KeepFulls::LimitBased {
                    max_backups: self.max_backups,
                },
            },
            delta_retention: SignedDuration::try_from(self.delta_snapshot_retention_period)
                .unwrap_or(SignedDuration::MAX),
            ..Policy::default()
        }
    }
}
