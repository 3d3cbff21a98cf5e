//! The scenarios that use S3, with Google Cloud Storage.

use e2e::{
    store::Store,
    task_flows::{
        copies::resume_and_repair,
        lifecycle::run_and_expire,
        recovery::recover_from_backups,
        store_faults::{disturb_compactions, disturb_snapshots},
    },
};
use futures::{FutureExt as _, future::join_all};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a quiet machine and Druid in the dev cluster"]
async fn tasks_with_gcs() -> anyhow::Result<()> {
    let scenarios = [
        run_and_expire(Store::Gcs).boxed_local(),
        disturb_snapshots(Store::Gcs).boxed_local(),
        disturb_compactions(Store::Gcs).boxed_local(),
        resume_and_repair(Store::Gcs).boxed_local(),
        recover_from_backups(Store::Gcs).boxed_local(),
    ];
    join_all(scenarios).await.into_iter().collect()
}
