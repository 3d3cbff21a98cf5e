//! Holds etcd stopped, so that no client can write during and after a final snapshot.

use std::{io, time::Duration};

use steward_proto::v1::{ClosedDatabase, HoldAction, HoldEtcdResponse};

use super::{Api, error::ApiError};

/// The cluster serves again after this time if the caller is gone.
const HOLD_TIME: Duration = Duration::from_mins(5);

impl Api {
    pub(super) fn change_hold(&self, action: HoldAction) -> Result<HoldEtcdResponse, ApiError> {
        let etcd = &self.context.etcd;
        match action {
            HoldAction::Hold => etcd.hold(HOLD_TIME),
            HoldAction::Release => etcd.release(),
            HoldAction::Unspecified => {}
        }
        let running = HoldEtcdResponse {
            held_seconds: etcd.held_for().as_secs(),
            store_obstacle: self.store_obstacle(),
            db_size_bytes: self.db_size_bytes(),
            ..HoldEtcdResponse::default()
        };
        if !etcd.is_held() || etcd.running().borrow().is_some() {
            return Ok(running);
        }
        let database = self.closed_database().map_err(|error| ApiError::Failed {
            reason: "DatabaseUnreadable".to_owned(),
            message: format!("read etcd's database: {error}"),
            retryable: true,
        })?;
        Ok(HoldEtcdResponse {
            stopped: true,
            database,
            ..running
        })
    }

    pub(super) fn closed_database(&self) -> io::Result<Option<ClosedDatabase>> {
        let Some(database) = self.context.closed_database()? else {
            return Ok(None);
        };
        let info = database.info()?;
        Ok(database
            .cluster_id
            .zip(info.voters)
            .map(|(cluster, voters)| ClosedDatabase {
                cluster_id: cluster.0,
                applied_index: info.consistent_index,
                voters: voters.try_into().unwrap_or(u32::MAX),
            }))
    }
}
