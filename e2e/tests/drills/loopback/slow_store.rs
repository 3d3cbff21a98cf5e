//! How long writes lack a backup while the store is slow.

use std::time::Duration;

use anyhow::ensure;
use e2e::slow_store::{RATE, SIZE, SlowStore, short_history};
use testkit::{rig::Setup, writer::Writer};

/// Both with a full snapshot of a minute, and one in more parts than are uploaded at once: no write is without a backup
/// for more than two delta periods.
#[tokio::test]
#[ignore = "needs a quiet machine and an object store"]
async fn slow_store() -> anyhow::Result<()> {
    let run = async |what: &str, setup: Setup, times_larger: u64, after: Duration| {
        let mut slow = SlowStore::start(setup).await?;
        for part in 1..times_larger {
            let revision = slow.rig.fill(&format!("/larger/{part}/"), SIZE).await?;
            slow.wait_until_stored(revision).await?;
        }
        let writer = Writer::start(&slow.rig, Duration::from_millis(20)).await?;
        slow.proxy.limit_total_upload(times_larger * RATE / 3);
        let observed = slow.observe_during(&writer, slow.take_full(after)).await?;
        println!("{what}: {observed:?}");
        ensure!(
            observed.fulls == 1 && observed.uncovered <= Duration::from_secs(2),
            "{observed:?}"
        );
        slow.check(writer).await
    };
    tokio::try_join!(
        Box::pin(run("long history", Setup::single(), 1, Duration::from_secs(1))),
        Box::pin(run("short history", short_history(), 1, Duration::from_secs(100))),
        Box::pin(run("many parts", Setup::single(), 16, Duration::from_secs(1))),
    )
    .map(drop)
}
