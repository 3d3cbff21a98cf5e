//! Spares a large database the [scans](crate::maintenance::comparison) that would stall its clients, by comparing the hashes of
//! its compactions.
//!
//! Invariants:
//! - A steward that has led for a whole period without a comparison scans.
//! - While the data is in doubt, no scan is postponed. A new leader inherits the doubt.
//! - Compactions only raise a doubt. The usual comparison decides whether a member is replaced.

use api::{
    conditions::member as condition,
    quantity,
    v1alpha1::{Condition, find_condition},
};
use jiff::Timestamp;
use tracing::debug;

use super::{
    MaintenanceScheduler,
    term::{Compactions, TermState},
};
use crate::{
    etcd::session::Session,
    maintenance::{
        MaintenanceError,
        compaction::{compact_revision, is_readable},
        comparison::{CompactionResult, Comparison},
    },
};

/// Bytes in use from which clients notice a scan.
const LARGE_FROM_BYTES: u64 = 128 << 20;

impl MaintenanceScheduler {
    pub(super) async fn spare_large_database(&self, term: &mut TermState, session: &Session) {
        let in_use = self
            .context
            .status
            .read(|status| quantity::bytes(status.db_size_in_use.as_ref()?).ok());
        let is_large = in_use.is_some_and(|bytes| bytes >= LARGE_FROM_BYTES);
        let Some(period) = self.comparison_period.filter(|_| is_large && !term.is_in_doubt()) else {
            term.compactions = Compactions::Unseen;
            return;
        };
        if term.compactions == Compactions::Unseen && self.may_others_doubt().await {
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

    /// Whether an earlier leader still reports a member that differs, or its record can't be read.
    async fn may_others_doubt(&self) -> bool {
        let Some(kubernetes) = &self.context.kubernetes else {
            return false;
        };
        let records = kubernetes.member_statuses().await;
        records.iter().any(|(_, record)| match record {
            Ok(Some(status)) => find_condition(&status.conditions, condition::DATA_CONSISTENT)
                .is_some_and(Condition::is_false),
            Ok(None) => false,
            Err(_) => true,
        })
    }

    /// `None` also if no compaction has ended since the last call.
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
