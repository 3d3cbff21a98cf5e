//! Warns long before the store has more objects than a whole listing can have. Backups, restores and retention list
//! excerpts, and work beyond that limit. `list`, `explain` and copies don't.

use std::{convert::Infallible, future::pending, time::Duration};

use jiff::Timestamp;
use reason_codes::Reason;
use snapstore::{MAX_LISTED_OBJECTS, StoredSnapshot};
use tokio::time::sleep;

use super::context::BackupContext;

const WARN_AT: usize = MAX_LISTED_OBJECTS / 3 * 2;
/// The time between two estimates, and the least age of a chain that shows the rate of deltas.
const INTERVAL: Duration = Duration::from_mins(10);

/// Warns once.
pub(super) async fn run(context: &BackupContext) -> Infallible {
    loop {
        sleep(INTERVAL).await;
        if let Some(objects) = estimate(context).await.filter(|objects| *objects >= WARN_AT) {
            let note = format!(
                "at the present rate of deltas, the store will contain {objects} objects, and the commands \
                 `list` and `explain`, and copying the backups, fail with more than {MAX_LISTED_OBJECTS} \
                 objects: shorten spec.backup.deltaSnapshotRetentionPeriod, or lengthen \
                 spec.backup.deltaSnapshotPeriod"
            );
            context.report_warning(Reason::ManyBackups, &note).await;
            pending::<()>().await;
        }
    }
}

async fn estimate(context: &BackupContext) -> Option<usize> {
    let age = |time: Timestamp| Timestamp::now().duration_since(time).unsigned_abs();
    let chain = context.state().chain;
    let listing = context.listing.last(&context.store).await.ok()?;
    let oldest = listing.snapshots.iter().map(StoredSnapshot::taken_at).min()?;
    let reach = context.settings.retention.delta_reach(age(oldest));
    let objects = chain
        .deltas
        .iter()
        .map(|delta| 1 + usize::from(!delta.name.is_packed));
    extrapolate(objects.sum(), age(chain.full?.taken_at()), reach)
}

/// The deltas and manifests of the time `reach`, if a chain of this `age` has so many such `objects`.
fn extrapolate(objects: usize, age: Duration, reach: Duration) -> Option<usize> {
    let (age, reach) = (
        usize::try_from(age.as_secs()).ok()?,
        usize::try_from(reach.as_secs()).ok()?,
    );
    (age as u64 >= INTERVAL.as_secs()).then(|| objects.saturating_mul(reach) / age)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deltas_of_a_second_are_warned_of_before_a_week_is_over() {
        let after_days =
            |days: u64| extrapolate(3600, Duration::from_mins(30), Duration::from_hours(24 * days));
        assert!(after_days(5).is_some_and(|objects| objects < WARN_AT));
        assert!(after_days(6).is_some_and(|objects| (WARN_AT..MAX_LISTED_OBJECTS).contains(&objects)));
    }

    #[test]
    fn a_young_chain_shows_no_rate() {
        assert_eq!(
            extrapolate(9, Duration::from_secs(9), Duration::from_hours(999)),
            None
        );
    }
}
