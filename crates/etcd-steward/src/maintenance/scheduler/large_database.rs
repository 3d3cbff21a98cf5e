//! Decides whether the [scan](crate::maintenance::comparison) of a large database can be postponed. A scan stalls the
//! member's clients, so the scheduler compares the hashes that etcd computes during each compaction instead.
//!
//! # Invariants
//!
//! - A steward that has led for a whole period without any comparison scans. Otherwise a cluster that is never
//!   compacted would never be checked.
//! - No scan is postponed while a member is suspected of differing. A new leader takes that suspicion from the
//!   EtcdMember of the previous one.
//! - The hashes of a compaction only raise a suspicion. Scans decide whether a member is replaced.
//!
//! # Example
//!
//! The database has 1 GiB, the period is an hour, and etcd compacts every five minutes. At each compaction the three
//! hashes are equal, which postpones the scan to an hour later, so it never runs. At revision 8000, the hash of
//! `main-2` differs. The scheduler scans at once, and replaces `main-2` only if the scans confirm the difference.

use api::{
    conditions::member as condition,
    quantity,
    v1alpha1::{Condition, find_condition},
};
use etcd_backup::etcd::session::Session;
use jiff::Timestamp;
use tracing::debug;

use super::{
    MaintenanceScheduler,
    term::{Compactions, TermState},
};
use crate::maintenance::{
    MaintenanceError,
    compaction::{compact_revision, is_readable},
    comparison::{CompactionResult, Comparison},
};

/// From this many bytes in use, a scan takes long enough for clients to notice.
const LARGE_FROM_BYTES: u64 = 128 << 20;

impl MaintenanceScheduler {
    /// For a large database, compares the hashes of a new compaction, and postpones the next scan unless they differ.
    pub(super) async fn compare_without_scan(&self, term: &mut TermState, session: &Session) {
        let in_use = self
            .context
            .status
            .read(|status| quantity::bytes(status.db_size_in_use.as_ref()?).ok());
        let is_large = in_use.is_some_and(|bytes| bytes >= LARGE_FROM_BYTES);
        let may_postpone = is_large && !term.suspects_difference();
        let Some(period) = self.comparison_period.filter(|_| may_postpone) else {
            term.compactions = Compactions::Unseen;
            return;
        };
        if term.compactions == Compactions::Unseen && self.others_report_difference().await {
            term.has_difference = true;
            return;
        }
        match self.compare_new_compaction(&mut term.compactions, session).await {
            Ok(Some(comparison)) if !comparison.differing.is_empty() => {
                term.has_difference = true;
                term.next_comparison = Some(Timestamp::now());
                return;
            }
            Ok(Some(comparison)) if comparison.all_agree => {
                term.compared(Some(period), true);
                self.report_differences(&comparison).await;
            }
            Ok(_) => {}
            Err(error) => debug!(%error, "the members' compactions can't be compared"),
        }
        term.postpone_scan(period);
    }

    /// Whether an earlier leader still reports a member that differs. An EtcdMember that can't be read counts as such a
    /// report.
    async fn others_report_difference(&self) -> bool {
        let records = self.context.kubernetes.member_statuses().await;
        records.iter().any(|(_, record)| match record {
            Ok(Some(status)) => find_condition(&status.conditions, condition::DATA_CONSISTENT)
                .is_some_and(Condition::is_false),
            Ok(None) => false,
            Err(_) => true,
        })
    }

    /// Compares the hashes of the newest compaction. `None` if none has ended since the last call, or if there is no
    /// result for it.
    async fn compare_new_compaction(
        &self,
        compactions: &mut Compactions,
        session: &Session,
    ) -> Result<Option<Comparison>, MaintenanceError> {
        let oldest = match *compactions {
            Compactions::Unseen => 1,
            Compactions::SeenUntil(revision) => revision,
            Compactions::Ignored => return Ok(None),
        };
        if session
            .request(|mut client| async move { is_readable(&mut client, oldest).await })
            .await?
        {
            *compactions = Compactions::SeenUntil(oldest);
            return Ok(None);
        }
        let revision = compact_revision(&self.context.connector, oldest).await?;
        if *compactions == Compactions::Unseen {
            *compactions = Compactions::SeenUntil(revision);
            return Ok(None);
        }
        match self.maintenance.compare_compaction(revision).await? {
            CompactionResult::Running => {}
            CompactionResult::HashLost => *compactions = Compactions::Ignored,
            CompactionResult::Compared(comparison) => {
                *compactions = Compactions::SeenUntil(revision);
                return Ok(comparison);
            }
        }
        Ok(None)
    }
}
