//! Snapshots and their compaction while the store is down or hangs, and their steward or Job is killed.

use e2e::{
    store::Store,
    task_flows::store_faults::{disturb_compactions, disturb_snapshots},
};

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn snapshots_outlast_their_store_and_their_steward() -> anyhow::Result<()> {
    disturb_snapshots(Store::S3).await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn snapshot_compactions_outlast_their_store_and_their_pod() -> anyhow::Result<()> {
    disturb_compactions(Store::S3).await
}
