//! A rewind, a hibernation and a takeover, each without faults.

use anyhow::{Result, ensure};
use api::{labels::annotation, v1alpha1::Etcd};
use e2e::{
    namespace::run, quiet::run_quietly, store::Store, takeover::stand_in::there_and_back, tasks::ABANDONED,
};
use kube::ResourceExt as _;

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_rewind_discards_only_the_later_writes() -> Result<()> {
    run_quietly("rewind-one", |ns| async move {
        ns.start_with_store(1, &ns.store(Store::S3, "s3").await?).await?;
        ns.put_keys("t1-0", "/kept/", 3).await?;
        ns.abandon_a_write("rewind").await?;
        ensure!(ns.count_keys("t1-0", "/kept/").await? == 3, "keys are missing");
        ensure!(
            ns.count_keys("t1-0", ABANDONED).await? == 0,
            "a later write is left"
        );
        ns.put_keys("t1-0", "/after/", 1).await
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn an_etcd_wakes_up_with_the_keys_of_its_final_snapshot() -> Result<()> {
    run_quietly("hibernate-one", |ns| async move {
        let awake = ns.start_with_store(1, &ns.store(Store::S3, "s3").await?).await?;
        ns.put_keys("t1-0", "/kept/", 3).await?;
        ns.hibernate().await?;
        // Gardener waits for the answer to each request, also during a hibernation.
        ns.request_operation("t1", "reconcile").await?;
        let is_answered = |etcd: &Etcd| !etcd.annotations().contains_key(annotation::OPERATION);
        ns.wait_until("t1", "lose its request", is_answered).await?;
        ns.check_restored_keys(Store::S3, "/kept/", 3).await?;
        ns.start_etcd(&awake).await?;
        ensure!(ns.count_keys("t1-0", "/kept/").await? == 3, "keys are missing");
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn an_only_member_moves_from_etcd_druid_and_back() -> Result<()> {
    run("takeover-one", |ns| there_and_back(ns, 1, false)).await
}
