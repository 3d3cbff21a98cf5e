//! The flags of a policy of retention, and all that `explain` and `prune` read before they decide.

use std::{sync::Arc, time::Duration};

use etcd_backup::{
    key_counts::{KeyCountReader, KeyCountVerdict},
    restore::{Interface, Refusal},
};
use jiff::Timestamp;
use snapstore::{
    Listing, ManifestIndex, SnapshotStore, StoredSnapshot,
    retention::{self, Decision, KeepFulls, Policy, RetentionSummary, Rules, Sweep},
};
use user_input::time_flags;

#[derive(Debug, clap::Args)]
pub(crate) struct RetentionArgs {
    /// The retention policy, which decides which full snapshots are kept.
    #[arg(long, value_enum, default_value_t = PolicyName::LimitBased)]
    garbage_collection_policy: PolicyName,
    /// How many scheduled full snapshots LimitBased keeps. Default: 7, and one of each day for 30 days unless
    /// --delta-snapshot-retention-period is given.
    #[arg(long, value_name = "N")]
    max_backups: Option<u32>,
    /// How far back you can restore to any second, for example 12h. Default: 168h, but if --max-backups is given, no
    /// further back than the oldest full snapshot that it keeps.
    #[arg(long, value_name = "DURATION", value_parser = time_flags::duration)]
    delta_snapshot_retention_period: Option<Duration>,
    /// Keep all objects, like an Etcd whose garbageCollectionPeriod is 0s.
    #[arg(long)]
    keep_all: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum PolicyName {
    #[value(name = "Exponential", alias = "exponential")]
    Exponential,
    #[value(name = "LimitBased", alias = "limitbased")]
    LimitBased,
}

impl RetentionArgs {
    pub(crate) fn policy(&self) -> Policy {
        Policy {
            fulls: match self.garbage_collection_policy {
                _ if self.keep_all => KeepFulls::All,
                PolicyName::Exponential => KeepFulls::Exponential,
                PolicyName::LimitBased => KeepFulls::LimitBased,
            },
            max_backups: self.max_backups,
            delta_retention: self.delta_snapshot_retention_period,
        }
    }
}

/// A store as retention sees it.
pub(super) struct Survey {
    listing: Listing,
    manifests: ManifestIndex,
    rules: Rules,
    /// False if an Etcd is named that has stored nothing here.
    has_backups: bool,
}

impl Survey {
    pub(super) async fn read(
        store: &SnapshotStore,
        listing: Listing,
        args: &RetentionArgs,
        timeline: Option<&str>,
        etcd_uid: Option<&str>,
    ) -> Result<Self, Refusal> {
        let listing = listing.with_all_fulls();
        let mut manifests = ManifestIndex::default();
        manifests.refresh(store, &listing).await?;
        let cluster = manifests.newest_timeline(&listing, timeline, etcd_uid);
        let cluster =
            cluster.map_err(|undecided| Refusal::Undecided(Box::new(undecided), Interface::Flags))?;
        Ok(Self {
            listing,
            manifests,
            has_backups: cluster.is_some() || etcd_uid.is_none(),
            rules: Rules {
                policy: args.policy(),
                cluster,
                ..Rules::default()
            },
        })
    }

    /// The UID of the Etcd whose timeline is pruned. `None` if no Etcd has stored it.
    pub(super) fn etcd_uid(&self) -> Option<String> {
        let mut timelines = self.manifests.timelines(&self.listing).into_iter();
        let own = timelines.find(|timeline| Some(&timeline.id) == self.rules.cluster.as_ref());
        own?.etcd_uid
    }

    /// The newest full snapshot that may replace those before it, if it is intact.
    pub(super) async fn base(
        &self,
        store: &Arc<SnapshotStore>,
    ) -> snapstore::Result<Option<&StoredSnapshot>> {
        if !self.has_backups {
            return Ok(None);
        }
        let mut reader = KeyCountReader::default();
        let compared = reader
            .compare(store, &self.listing, &self.manifests, &self.rules)
            .await?;
        let newest = compared.iter().rfind(|(full, verdict)| {
            *verdict == KeyCountVerdict::Plausible
                && self.manifests.cluster_of(&full.name) == self.rules.cluster.as_deref()
        });
        Ok(newest.and_then(|(full, _)| {
            self.listing
                .snapshots
                .iter()
                .find(|stored| stored.name == full.name)
        }))
    }

    /// Deletes what is due, given that `base` is intact.
    pub(super) async fn sweep(
        &self,
        store: &SnapshotStore,
        base: &StoredSnapshot,
    ) -> snapstore::Result<RetentionSummary> {
        let (listing, mut manifests) = (self.listing.clone(), self.manifests.clone());
        Sweep::new(store, &self.rules)
            .run(listing, &mut manifests, |full| full == base, store.objects())
            .await
    }

    pub(super) fn plan(&self, base: Option<&StoredSnapshot>) -> Vec<Decision<'_>> {
        retention::plan(
            &self.listing,
            &self.manifests,
            &self.rules,
            |full| Some(full) == base,
            Timestamp::now(),
        )
    }
}
