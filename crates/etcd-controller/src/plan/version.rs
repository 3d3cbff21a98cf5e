//! Changes the minor version of etcd. The template keeps the old image until the cluster is prepared for the new
//! version, because a pod may be created from it at any time, for example when its node is drained.

mod decision;
pub(crate) mod raft_snapshots;

use api::{capability::Capability, v1alpha1::Etcd};
use jiff::Timestamp;
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::PodSpec};
use kube::{Client, ResourceExt as _};
use operator::{RequestError, cache::decoded};
use steward_client::{
    backup_owner::SnapshotProgress,
    locator,
    members::{cancel_downgrade, enable_downgrade},
};

use self::{
    decision::{Situation, VersionStep, next_step},
    raft_snapshots::{RaftSnapshotProgress, RaftSnapshots},
};
use super::{
    capabilities,
    snapshot::{Purpose, attempts::SnapshotAttempts, require_snapshot, while_snapshot_runs},
};
use crate::{
    cluster::{Plan, ValidatedCluster},
    context::StepContext,
    etcd_version::{EtcdVersion, MemberVersions},
    extra_options::convert,
    observe::{pods::list_pods, stateful_set::replicas},
    pending_update::{Due, next_window},
    progress::Progress,
    validate::version::check_change,
};

/// The downgrade after which the members have stored snapshots of their raft logs.
const BEFORE_RAFT_SNAPSHOTS: EtcdVersion = EtcdVersion {
    major: 3,
    minor: 5,
    patch: None,
};

/// Prepares the change to the wanted version of etcd. Until that is done, `plan` gets the image that its pods
/// have. `is_requested`: see [`RequestedUpdate`](crate::pending_update::RequestedUpdate).
pub(crate) async fn change_version(
    ctx: StepContext<'_>,
    attempts: &SnapshotAttempts,
    raft_snapshots: &RaftSnapshotProgress,
    etcd: &Etcd,
    cluster: &ValidatedCluster,
    plan: &mut Plan,
    is_requested: bool,
) -> Result<Progress, RequestError> {
    let (Some(wanted), Some(members)) = (
        EtcdVersion::of_image(&cluster.images.etcd),
        MemberVersions::of(&ctx.caches.formed_members(etcd)),
    ) else {
        return Ok(Progress::Done);
    };
    let set = ctx.caches.stateful_set(etcd);
    let Some(image) = applied_image(ctx.client(), etcd, set.as_ref()).await? else {
        return Ok(Progress::Done);
    };
    let uid = etcd.uid().unwrap_or_default();
    let mut situation = Situation {
        raft_snapshots: raft_snapshots.get(&uid),
        wanted,
        applied: EtcdVersion::of_image(&image),
        can_change: check_change(&members, wanted).is_ok() && has_options_of(etcd, wanted),
        members,
        has_pods: set.as_ref().is_none_or(|set| replicas(set) > 0),
        wants_pods: cluster.wants_members(),
        is_due: is_requested || next_window(etcd, Timestamp::now()) == Ok(Due::Now),
    };
    if !situation.needs_raft_snapshots() {
        raft_snapshots.forget(&uid);
    }
    let mut step = next_step(&situation);
    if step == VersionStep::CancelDowngrade {
        let progress = cancel_conversion(ctx, etcd).await;
        if progress != Progress::Done {
            plan.etcd_image = image;
            return Ok(progress);
        }
        // Members that are down keep reporting it.
        situation.members.downgrade_target = None;
        step = next_step(&situation);
    }
    if step == VersionStep::Apply {
        return Ok(Progress::Done);
    }
    let progress = prepare(ctx, attempts, raft_snapshots, etcd, wanted, step).await;
    if progress == Progress::Done && step != VersionStep::Keep {
        let note = format!("the members change to etcd {wanted}, one after the other");
        let events = &ctx.operator.events;
        events.normal(etcd, "Update", "UpdatingEtcd", note).await;
    } else {
        plan.etcd_image = image;
    }
    Ok(progress)
}

/// The image that new pods get. While the StatefulSet is created again, its pods have it.
async fn applied_image(
    client: &Client,
    etcd: &Etcd,
    set: Option<&StatefulSet>,
) -> Result<Option<String>, RequestError> {
    if let Some(set) = set {
        let template = set.spec.as_ref().and_then(|spec| spec.template.spec.as_ref());
        return Ok(template.and_then(etcd_image));
    }
    let pods = list_pods(client, etcd).await?;
    let images = pods.iter().filter_map(|pod| etcd_image(pod.spec.as_ref()?));
    Ok(images.max_by_key(|image| EtcdVersion::of_image(image)))
}

async fn prepare(
    ctx: StepContext<'_>,
    attempts: &SnapshotAttempts,
    raft_snapshots: &RaftSnapshotProgress,
    etcd: &Etcd,
    wanted: EtcdVersion,
    step: VersionStep,
) -> Progress {
    match step {
        VersionStep::Apply | VersionStep::Keep | VersionStep::CancelDowngrade => Progress::Done,
        VersionStep::WakeUp => Progress::UnderWay(format!(
            "the members start with their old version first, to convert their data for etcd {wanted}"
        )),
        VersionStep::AwaitData => Progress::Preparing(format!(
            "before the members change to etcd {wanted}, the last update of etcd has to end"
        )),
        VersionStep::Update => take_snapshot_before(ctx, attempts, etcd, wanted).await,
        VersionStep::StoreRaftSnapshots => store_raft_snapshots(ctx, raft_snapshots, etcd, wanted).await,
        VersionStep::TakeBack => convert_data(ctx, etcd, wanted).await,
        VersionStep::Downgrade => match take_snapshot_before(ctx, attempts, etcd, wanted).await {
            Progress::Done => convert_data(ctx, etcd, wanted).await,
            unfinished => unfinished,
        },
    }
}

/// Starts or polls the full snapshot before a change of version. Done if it is stored, or none is required.
async fn take_snapshot_before(
    ctx: StepContext<'_>,
    attempts: &SnapshotAttempts,
    etcd: &Etcd,
    wanted: EtcdVersion,
) -> Progress {
    let not_changed = format!(
        "the members don't change to etcd {wanted} yet, because the snapshot before isn't stored. To go on without \
         one, set the annotation druid.gardener.cloud/skip-snapshot"
    );
    let purpose = Purpose::Version(wanted.release());
    match require_snapshot(ctx, attempts, etcd, purpose).await {
        Ok(None | Some(SnapshotProgress::Stored(_))) => Progress::Done,
        Ok(Some(SnapshotProgress::Running)) => {
            let description = format!("a full snapshot is taken before the members change to etcd {wanted}");
            while_snapshot_runs(attempts, etcd, description)
        }
        Ok(Some(SnapshotProgress::Failed(message))) => Progress::Blocked {
            code: "SnapshotBeforeUpdateFailed",
            description: format!("{not_changed}: {message}"),
        },
        Err(error) => Progress::blocked_by(&not_changed, &error),
    }
}

/// Enables etcd's downgrade to `wanted`. Done if the data of all members is converted.
async fn convert_data(ctx: StepContext<'_>, etcd: &Etcd, wanted: EtcdVersion) -> Progress {
    if let Some(waiting) =
        capabilities::wait_for(ctx, etcd, Capability::Downgrade, "a conversion of etcd's data")
    {
        return waiting;
    }
    let version = wanted.release().to_string();
    let stewards = locator::by_rank(etcd, &decoded(ctx.caches.members_of(etcd)));
    match enable_downgrade(ctx.stewards, &stewards, &version).await {
        Ok(unconverted) if unconverted.is_empty() => Progress::Done,
        Ok(unconverted) => Progress::Preparing(format!(
            "etcd converts the data of {} for etcd {version}",
            unconverted.join(", ")
        )),
        Err(error) => {
            Progress::blocked_by(&format!("the data can't be converted for etcd {version}"), &error)
        }
    }
}

/// Whether pods with the newest template can run on the members' data. Its version of etcd may be an earlier one, and
/// etcd gives up a downgrade when a member joins.
pub(crate) async fn can_run_template(ctx: StepContext<'_>, etcd: &Etcd) -> bool {
    let template = ctx
        .caches
        .stateful_set(etcd)
        .and_then(|set| set.spec?.template.spec);
    let wanted = template.as_ref().and_then(etcd_image);
    let wanted = wanted.and_then(|image| EtcdVersion::of_image(&image));
    let members = MemberVersions::of(&ctx.caches.formed_members(etcd));
    let (Some(wanted), Some(members)) = (wanted, members) else {
        return true;
    };
    members.highest.release() <= wanted.release() || convert_data(ctx, etcd, wanted).await == Progress::Done
}

/// Makes the members store snapshots of their raft logs. Never done: they convert their data again afterwards.
async fn store_raft_snapshots(
    ctx: StepContext<'_>,
    raft_snapshots: &RaftSnapshotProgress,
    etcd: &Etcd,
    wanted: EtcdVersion,
) -> Progress {
    let uid = etcd.uid().unwrap_or_default();
    raft_snapshots.set(&uid, RaftSnapshots::Begun);
    let mut progress = convert_data(ctx, etcd, BEFORE_RAFT_SNAPSHOTS).await;
    if progress == Progress::Done {
        progress = cancel_conversion(ctx, etcd).await;
    }
    match progress {
        Progress::Done => raft_snapshots.set(&uid, RaftSnapshots::Stored),
        Progress::Preparing(_) => {}
        failed => return failed,
    }
    Progress::Preparing(format!(
        "the members store snapshots of their raft logs, because etcd {wanted} can't read all entries"
    ))
}

async fn cancel_conversion(ctx: StepContext<'_>, etcd: &Etcd) -> Progress {
    let stewards = locator::by_rank(etcd, &decoded(ctx.caches.members_of(etcd)));
    match cancel_downgrade(ctx.stewards, &stewards).await {
        Ok(()) => Progress::Done,
        Err(error) => Progress::blocked_by("etcd's downgrade can't be cancelled", &error),
    }
}

fn etcd_image(pod: &PodSpec) -> Option<String> {
    let etcd = pod.containers.iter().find(|container| container.name == "etcd")?;
    etcd.image.clone()
}

/// Whether this version knows all options that the spec sets by their names.
fn has_options_of(etcd: &Etcd, version: EtcdVersion) -> bool {
    let mut options = etcd.spec.etcd.extra_options.iter();
    options.all(|(name, value)| convert(name, value, Some(version)).is_ok())
}
