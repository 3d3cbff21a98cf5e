//! Restores over a slow connection to the store.

use std::time::{Duration, Instant};

use anyhow::ensure;
use e2e::store::StoreServer;
use serde_json::json;
use testkit::{
    proxy::Proxy,
    rig::{Rig, Setup},
    steps::status,
};
use tokio::time::sleep;

/// With a slow store, the reported progress changes at least every ten seconds.
#[tokio::test]
#[ignore = "needs an object store"]
async fn progress_moves_with_a_slow_store() -> anyhow::Result<()> {
    const RATE: u64 = 96 << 10;
    let server = StoreServer::s3();
    let proxy = Proxy::start_for(0, server.address()?).await?;
    let mut setup = Setup::single();
    setup.backup["store"] = json!({
        "provider": "S3", "container": server.file("bucket")?, "prefix": format!("test/{:032x}/t1", rand::random::<u128>()),
        "endpointOverride": format!("http://127.0.0.1:{}", proxy.port),
    });
    let mut rig = Rig::new(setup)?;
    rig.members[0].set_env(
        "AWS_APPLICATION_CREDENTIALS",
        server.secret().to_string_lossy().into_owned(),
    );
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.fill("/large/", 10).await?;
    rig.take_full_snapshot().await?;
    let before = rig.hash().await?;
    rig.kill_all();
    rig.members[0].wipe_volume()?;
    rig.keep_revision_after_restore()?;
    proxy.limit_download(RATE);
    rig.start_all()?;
    let (mut changes, mut seen) = (0, String::new());
    let (begun, mut last) = (Instant::now(), Instant::now());
    loop {
        ensure!(
            begun.elapsed() < Duration::from_mins(3),
            "it takes too long: {seen}"
        );
        ensure!(
            last.elapsed() < Duration::from_secs(10),
            "no progress since {seen:?}"
        );
        if let Ok(reported) = status(&rig).await {
            if reported["lastRestoration"]["status"] == "Success" {
                break;
            }
            let message = reported["initialization"]["message"].as_str().unwrap_or_default();
            if message != seen {
                (changes, last) = (changes + 1, Instant::now());
                message.clone_into(&mut seen);
            }
        }
        sleep(Duration::from_millis(200)).await;
    }
    ensure!(
        begun.elapsed() > Duration::from_secs(20) && changes > 5,
        "{changes} changes"
    );
    proxy.limit_download(u64::MAX);
    rig.wait_until_ready().await?;
    ensure!(rig.hash().await? == before);
    Ok(())
}
