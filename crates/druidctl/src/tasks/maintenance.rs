//! `druidctl defrag` and `compact`.

use api::{quantity, v1alpha1::OnDemandMaintenanceConfig};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::json;

use super::TaskArgs;
use crate::{
    cluster::Connection,
    error::{Outcome, Result},
};

#[derive(Debug, clap::Args)]
pub(crate) struct DefragArgs {
    /// Compact etcd's history first. Clients that watch from a compacted revision have to list again.
    #[arg(long)]
    compact_history: bool,
    /// Skip members whose database would shrink by less than this, like 256Mi.
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| quantity::bytes(&Quantity(text.to_owned())))]
    min_reclaimable: Option<u64>,
    /// Defragment even if clients have to wait, as with a single member.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    task: TaskArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct CompactArgs {
    /// Compact etcd's history instead of the backups. Clients that watch from a compacted revision have to list again.
    #[arg(long)]
    history: bool,
    #[command(flatten)]
    task: TaskArgs,
}

pub(crate) async fn defrag(connection: &Connection, args: &DefragArgs) -> Result<Outcome> {
    let config = OnDemandMaintenanceConfig {
        etcd_defragmentation: Some(true),
        etcd_compaction: args.compact_history.then_some(true),
        min_reclaimable: args.min_reclaimable.map(quantity::from_bytes),
        force: args.force.then_some(true),
        ..OnDemandMaintenanceConfig::default()
    };
    let target = connection.etcd(&args.task.name).await?;
    args.task
        .run(&target, "defrag", &json!({"onDemandMaintenance": config}))
        .await
}

pub(crate) async fn compact(connection: &Connection, args: &CompactArgs) -> Result<Outcome> {
    let config = if args.history {
        json!({"onDemandMaintenance": {"etcdCompaction": true}})
    } else {
        json!({"onDemandSnapshotCompaction": {}})
    };
    let target = connection.etcd(&args.task.name).await?;
    args.task.run(&target, "compact", &config).await
}
