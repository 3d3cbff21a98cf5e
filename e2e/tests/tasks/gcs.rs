//! The scenarios that use S3, with Google Cloud Storage.

use e2e::store::Store;
use futures::{FutureExt as _, future::join_all};

use crate::{copies, lifecycle, recovery, store_faults};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: just drill-cluster"]
async fn drill_tasks_with_gcs() -> anyhow::Result<()> {
    let scenarios = [
        lifecycle::run_and_expire(Store::Gcs).boxed_local(),
        store_faults::disturb_snapshots(Store::Gcs).boxed_local(),
        store_faults::disturb_compactions(Store::Gcs).boxed_local(),
        copies::resume_and_repair(Store::Gcs).boxed_local(),
        recovery::recover_from_backups(Store::Gcs).boxed_local(),
    ];
    join_all(scenarios).await.into_iter().collect()
}
