//! Plans a change of etcd's minor version. The template keeps the old image until the cluster is prepared for the new
//! version, because a pod may be created from it at any time, for example when its node is drained.

mod decision;

use api::{conditions::member_fault::IMAGE_NOT_PULLED, names::ETCD_CONTAINER, v1alpha1::Etcd};
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::PodSpec};

pub(crate) use self::decision::VersionStep;
use self::decision::{Situation, next_step};
use super::Action;
use crate::{
    model::{
        cluster::Layout,
        etcd_version::{EtcdVersion, MemberVersions, repository_and_tag},
        extra_options::convert,
        pending_update::{Due, next_window},
    },
    objects::{
        diagnose::pod::has_failed_to_pull,
        read::{pods::container, stateful_set::replicas},
        setup::{LastServed, is_template_unused},
    },
    observe::Observed,
    validate::version::check_change,
};

/// What has to succeed before new pods get `image`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct VersionChange {
    pub(crate) image: String,
    pub(crate) wanted: EtcdVersion,
    /// Whether a downgrade that isn't wanted any more is cancelled before the step.
    pub(crate) cancels_downgrade: bool,
    pub(crate) step: VersionStep,
}

/// If the image in `layout` needs preparations, plans those, and puts the image that the pods have in its place.
pub(super) fn change(seen: &Observed<'_>, layout: &mut Layout) -> Vec<Action> {
    let mut actions = Vec::new();
    let (Some(wanted), Some(members), Some(applied)) = (
        EtcdVersion::of_image(&layout.etcd_image),
        MemberVersions::of(&seen.formed_members),
        applied_image(seen),
    ) else {
        return actions;
    };
    let mut situation = Situation {
        raft_snapshots: seen.raft_snapshots,
        wanted,
        applied: EtcdVersion::of_image(&applied),
        can_change: check_change(&members, wanted).is_ok() && has_options_of(seen.etcd, wanted),
        members,
        has_pods: seen.set.as_ref().is_none_or(|set| replicas(set) > 0),
        wants_pods: seen.etcd.spec.replicas > 0,
        is_due: layout.update.has_etcd_image() || next_window(seen.etcd, seen.now) == Ok(Due::Now),
    };
    if seen.raft_snapshots.is_some() && !situation.needs_raft_snapshots() {
        actions.push(Action::ForgetRaftSnapshots);
    }
    let cancels_downgrade = next_step(&situation) == VersionStep::CancelDowngrade;
    if cancels_downgrade {
        // Members that are down keep reporting it.
        situation.members.downgrade_target = None;
    }
    let step = next_step(&situation);
    if cancels_downgrade || step != VersionStep::Apply {
        let kept = kept_image(seen, applied, layout);
        actions.push(Action::ChangeVersion(VersionChange {
            image: std::mem::replace(&mut layout.etcd_image, kept),
            wanted,
            cancels_downgrade,
            step,
        }));
    }
    actions
}

/// Whether a member has a later minor version of etcd than `image`. A pod that is starting counts, although it hasn't reported yet.
pub(super) fn is_any_ahead_of(seen: &Observed<'_>, image: &str) -> bool {
    let pods = seen.pods.iter().flatten();
    let of_pods = pods.filter_map(|pod| EtcdVersion::of_image(&etcd_image(pod.spec.as_ref()?)?));
    let reported = MemberVersions::of(&seen.formed_members).map(|members| members.highest);
    EtcdVersion::of_image(image).is_some_and(|version| {
        of_pods
            .chain(reported)
            .any(|other| other.release() > version.release())
    })
}

/// The image that the template keeps during the preparations for that of `layout`. Those need running members, and may need new
/// pods, as for a snapshot into another store. So an `applied` image that no pod has, or that can't be pulled, gives way to the
/// one of its version that has served. If none is known and the cluster is down, the requested repository may have that version.
fn kept_image(seen: &Observed<'_>, applied: String, layout: &Layout) -> String {
    let release = |image: &str| EtcdVersion::of_image(image).map(EtcdVersion::release);
    let wanted = &layout.etcd_image;
    if release(wanted) == release(&applied) {
        return wanted.clone();
    }
    let record = seen.config.as_ref().and_then(LastServed::of);
    let served = record
        .and_then(|record| etcd_image(record.setup.template.spec.as_ref()?))
        .filter(|served| release(served) == release(&applied));
    let mut errors = seen.etcd.status.iter().flat_map(|status| &status.last_errors);
    let is_unproven = seen.set.as_ref().is_some_and(is_template_unused)
        || errors.any(|error| error.code == IMAGE_NOT_PULLED);
    let mut pods = seen.pods.iter().flatten();
    let is_down = seen.is_unready() && pods.any(|pod| has_failed_to_pull(pod, &applied, seen.now));
    match served {
        Some(served) if is_unproven => served,
        None if is_down && layout.update.has_etcd_image() && release(&applied).is_some() => {
            in_repository_of(wanted, &applied).unwrap_or(applied)
        }
        _ => applied,
    }
}

/// The tag of `image` in the repository of `other`.
fn in_repository_of(other: &str, image: &str) -> Option<String> {
    let ((repository, _), (_, tag)) = (repository_and_tag(other)?, repository_and_tag(image)?);
    Some(format!("{repository}:{tag}"))
}

/// The image that new pods get. While the StatefulSet is created again, its pods have it.
fn applied_image(seen: &Observed<'_>) -> Option<String> {
    if let Some(set) = &seen.set {
        return template_image(set);
    }
    let pods = seen.pods.iter().flatten();
    let images = pods.filter_map(|pod| etcd_image(pod.spec.as_ref()?));
    images.max_by_key(|image| EtcdVersion::of_image(image))
}

pub(crate) fn template_image(set: &StatefulSet) -> Option<String> {
    etcd_image(set.spec.as_ref()?.template.spec.as_ref()?)
}

pub(crate) fn etcd_image(pod: &PodSpec) -> Option<String> {
    container(pod, ETCD_CONTAINER)?.image.clone()
}

/// Whether this version knows all options that the spec sets by their names.
fn has_options_of(etcd: &Etcd, version: EtcdVersion) -> bool {
    let mut options = etcd.spec.etcd.extra_options.iter();
    options.all(|(name, value)| convert(name, value, Some(version)).is_ok())
}
