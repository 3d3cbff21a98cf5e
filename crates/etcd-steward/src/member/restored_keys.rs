//! Counts the keys of a cluster that was just restored, so that users can compare them with what they expect.

use api::v1alpha1::{EtcdMemberStatus, RestorationStatus, RestorationType};
use etcd_backup::etcd::session::Session;
use jiff::{SignedDuration, Timestamp};
use tracing::debug;

use super::status::Status;
use crate::etcd::Connector;

/// How long after a restore the count is tried. etcd may need minutes to load a large database, but much later the
/// restored revision is compacted, and can't be read.
const COUNT_TIMEOUT: SignedDuration = SignedDuration::from_mins(30);

/// Counts the keys at the restored revision once, as soon as etcd answers.
pub(super) async fn count(connector: &Connector, status: &Status) {
    let Some(revision) = status.read(uncounted_revision) else {
        return;
    };
    match Session::new(connector).count_keys(revision).await {
        Ok(keys) => status.update(|member| {
            if let Some(restoration) = &mut member.last_restoration {
                restoration.keys = Some(keys);
            }
        }),
        Err(error) => debug!(%error, "failed to count the restored keys"),
    }
}

/// The revision to count at, if a restore has succeeded recently and its keys haven't been counted.
fn uncounted_revision(member: &EtcdMemberStatus) -> Option<i64> {
    let restoration = member.last_restoration.as_ref()?;
    let is_recent = restoration
        .end_time
        .as_ref()
        .is_some_and(|end| Timestamp::now().duration_since(end.0) < COUNT_TIMEOUT);
    let is_restored = restoration.status == RestorationStatus::Success
        && restoration.type_ == RestorationType::FromSnapshot;
    // If the revision was raised, everything below is compacted, and the state at the raised one is what was
    // restored.
    restoration
        .raised_to
        .or(restoration.revision)
        .filter(|_| is_recent && is_restored && restoration.keys.is_none())
}
