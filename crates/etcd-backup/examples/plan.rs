//! Prints the snapshots from which the newest state would be restored.

use std::sync::Arc;

use etcd_backup::{
    Backups,
    restore::{Purpose, Refusal, Rules},
};
use snapstore::{Provider, StoreConfig, manifest::Signing};

#[tokio::main]
#[expect(clippy::print_stdout, reason = "an example")]
async fn main() -> Result<(), Refusal> {
    let store = StoreConfig::new(Provider::Local, "backups", "shop/main").open(&Signing::default())?;
    let mut backups = Backups::open(&Arc::new(store), Rules::newest(Purpose::Restore, None)).await?;
    let plan = backups.plan().await?;
    println!("revision {} from {}", plan.revision, plan.names().join(", "));
    Ok(())
}
