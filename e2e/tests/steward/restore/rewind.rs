//! A rewind runs the plan of its rehearsal. The tests write the order, as the etcd-controller does.

use std::fs;

use anyhow::{Context as _, ensure};
use api::labels::annotation;
use serde_json::json;
use steward_proto::v1::{
    GetRecoveryStateRequest, RestorePlan, RestorePoint, members_service_client::MembersServiceClient,
};
use testkit::rig::{Rig, Setup};

/// Rehearses a state with five keys. After that a full snapshot of it is stored, which a new plan would prefer, and
/// three more keys are written.
async fn rehearsed() -> anyhow::Result<(Rig, RestorePlan)> {
    let mut setup = Setup::single();
    setup.backup["deltaSnapshotRetentionPeriod"] = json!("1h");
    let mut rig = Rig::new(setup)?;
    rig.start_all()?;
    rig.wait_until_reported(1).await?;
    let revision = rig.put("/kept/", 5).await?;
    rig.wait_until_reported(revision).await?;
    let rehearse = async || {
        let request = GetRecoveryStateRequest {
            rehearse: Some(RestorePoint {
                revision: Some(revision),
                ..RestorePoint::default()
            }),
            ..GetRecoveryStateRequest::default()
        };
        let mut steward = MembersServiceClient::connect(rig.members[0].api_url()).await?;
        let state = steward.get_recovery_state(request).await?.into_inner();
        let check = state.backups_check.context("a check")?;
        check.plan.clone().with_context(|| format!("{check:?}"))
    };
    let plan = rig.wait_until("the rehearsal has a plan", rehearse).await?;
    ensure!((plan.revision, plan.keys) == (revision, Some(5)), "{plan:?}");
    rig.take_full_snapshot().await?;
    rig.wait_until_reported(rig.put("/abandoned/", 3).await?).await?;
    rig.members[0].stop_launcher()?;
    rig.kill_all();
    let order = json!({
        "task": "t", "uid": "u", "phase": "Restoring", "members": ["t1-0"], "restoringMember": "t1-0",
        "source": "Backup", "sourceClusterID": "", "minRevision": revision, "highestRevision": revision + 3,
        "rewindTo": {"revision": revision},
        "plan": {"fullSnapshot": plan.full_snapshot, "sha256": plan.sha256, "keys": plan.keys},
    });
    rig.api
        .annotate("t1-0", &json!({annotation::RECOVERY: order.to_string()}))?;
    Ok((rig, plan))
}

#[tokio::test]
async fn a_rewind_restores_the_snapshots_of_its_rehearsal() -> anyhow::Result<()> {
    let (mut rig, plan) = rehearsed().await?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    ensure!(rig.members[0].count_keys("/").await? == 5);
    let restored = async || {
        rig.api
            .member("t1-0")
            .and_then(|member| member.status?.last_restoration?.snapshot)
            .context("a report")
    };
    let full = rig.wait_until("the restore is reported", restored).await?;
    ensure!(full == plan.full_snapshot, "{full} instead of {plan:?}");
    Ok(())
}

#[tokio::test]
async fn a_rewind_whose_snapshots_are_gone_keeps_the_old_data() -> anyhow::Result<()> {
    let (mut rig, plan) = rehearsed().await?;
    fs::remove_file(rig.store().join("v2").join(&plan.full_snapshot))?;
    rig.start_all()?;
    rig.wait_for_condition("Initialized", "no longer match the preview that was approved")
        .await?;
    rig.api.annotate("t1-0", &json!({annotation::RECOVERY: null}))?;
    rig.wait_until_ready().await?;
    ensure!(rig.members[0].count_keys("/").await? == 8);
    Ok(())
}

#[tokio::test]
async fn the_abandoned_history_does_not_come_back_by_itself() -> anyhow::Result<()> {
    let (mut rig, _) = rehearsed().await?;
    let stored = |rig: &Rig| -> anyhow::Result<Vec<_>> {
        let entries = fs::read_dir(rig.store().join("v2"))?;
        Ok(entries.flatten().map(|entry| entry.path()).collect())
    };
    let before = stored(&rig)?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.kill_all();
    rig.api.annotate("t1-0", &json!({annotation::RECOVERY: null}))?;
    // The rewound cluster is lost before it has stored anything.
    for path in stored(&rig)?.iter().filter(|path| !before.contains(path)) {
        fs::remove_file(path)?;
    }
    rig.members[0].wipe_volume()?;
    // The refusal outlasts the report of the attempt that has failed.
    for _ in 0..2 {
        rig.start_all()?;
        rig.wait_for_condition("Initialized", "discarded everything after revision")
            .await?;
        ensure!(rig.members[0].etcd_pid().is_none(), "etcd runs");
        rig.kill_all();
    }
    Ok(())
}
