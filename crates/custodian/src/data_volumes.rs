//! Decides the condition `DataVolumesReady`: whether each member has its own, usable volume. Pure.
//!
//! # Invariants
//!
//! - What a member's record says wins over its claim. A claim is still `Bound` if its volume is another member's, or is
//!   out of reach.
//! - The condition stays True for what needs no repair yet, such as a resize in progress or a planned replacement.
//! - The most urgent finding gives the reason, and the message has the findings of the other members too.
//!
//! # Example
//!
//! `storageCapacity` is raised at 10:00. The claim of `main-0` grows at once, and that of `main-1` doesn't. The
//! condition stays True and reports the resize. At 10:05 it becomes False, because the resize has stalled.

use std::{collections::BTreeSet, time::Duration};

use api::{
    conditions::{DATA_VOLUMES_READY, member as member_condition},
    labels::annotation,
    quantity,
    v1alpha1::{Cause, Condition, ConditionStatus, Etcd, EtcdSpec, EtcdStatus, VolumesSummary},
};
use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition},
    apimachinery::pkg::api::resource::Quantity,
};
use kube::ResourceExt as _;
use reason_codes::Reason;

use crate::{
    cluster::ObservedCluster,
    member::{AssessedMember, saturating_add},
};

/// How long the storage may take to enlarge a volume.
const RESIZE_TIME: Duration = Duration::from_mins(5);
/// How long the kubelet may take to enlarge a mounted file system. It tries with each sync of the pod.
const ONLINE_RESIZE_TIME: Duration = Duration::from_mins(3);

/// Something to report about a volume. The variants are in the order of their urgency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Finding {
    Outgrown,
    Different,
    Resizing,
    RestartRequired,
    ClaimNotFound,
    Pending,
    ResizeStalled,
    ResizeFailed,
    Terminating,
    Wrong,
    Lost,
}

impl Finding {
    fn reason(self) -> Reason {
        match self {
            Self::Outgrown => Reason::VolumeOutgrown,
            Self::Different => Reason::VolumesDifferFromSpec,
            Self::Resizing => Reason::VolumesResizing,
            Self::RestartRequired => Reason::VolumeResizeNeedsRestart,
            Self::ResizeStalled => Reason::VolumeResizeStalled,
            Self::ClaimNotFound => Reason::VolumeClaimNotFound,
            Self::Pending => Reason::VolumePending,
            Self::ResizeFailed => Reason::VolumeResizeFailed,
            Self::Terminating => Reason::VolumeTerminating,
            Self::Wrong => Reason::WrongVolume,
            Self::Lost => Reason::VolumeLost,
        }
    }

    fn status(self) -> ConditionStatus {
        match self {
            Self::Outgrown | Self::Different | Self::Resizing | Self::RestartRequired => {
                ConditionStatus::True
            }
            Self::ClaimNotFound => ConditionStatus::Unknown,
            _ => ConditionStatus::False,
        }
    }
}

/// `DataVolumesReady`, with the reason of the most urgent finding. The message names all members whose volumes need
/// attention.
pub(crate) fn data_volumes_ready(
    cluster: &ObservedCluster,
    members: &[AssessedMember<'_>],
    now: Timestamp,
) -> Condition {
    let wanted = cluster.wanted_members();
    let mut findings: Vec<_> = cluster
        .members
        .iter()
        .filter(|member| member.ordinal < wanted)
        .filter_map(|observed| {
            let assessed = members.iter().find(|member| member.name() == observed.name);
            let (finding, detail) = assessed.and_then(reported).or_else(|| match &observed.claim {
                Some(claim) => assess(claim, now).or_else(|| difference(claim, &cluster.etcd.spec)),
                None => Some((
                    Finding::ClaimNotFound,
                    "it has no PersistentVolumeClaim with the labels of the Etcd".to_owned(),
                )),
            })?;
            Some((finding, observed.name.as_str(), detail))
        })
        .collect();
    let mut intended = members.iter().filter(|member| member.observed.ordinal < wanted);
    let outgrown = intended
        .find_map(|member| Some((Finding::Outgrown, member.name(), outgrown(member, &cluster.etcd)?)));
    findings.extend(outgrown);
    let Some(worst) = findings.iter().map(|(finding, ..)| *finding).max() else {
        let message = "each member's volume is bound";
        return Condition::new(
            DATA_VOLUMES_READY,
            ConditionStatus::True,
            Reason::VolumesBound,
            message,
        );
    };
    let details: Vec<_> = findings
        .iter()
        .map(|(_, member, detail)| format!("{member}: {detail}"))
        .collect();
    let affected = findings.iter().filter(|(finding, ..)| *finding == worst);
    Condition::new(
        DATA_VOLUMES_READY,
        worst.status(),
        worst.reason(),
        details.join("; "),
    )
    .because(Cause::of_members(affected.map(|(_, member, _)| *member)))
}

/// Whether the volume would lack room for a second copy of the data, if the database grew by another quarter.
///
/// The text leaves out the size of the database, which would change the status with each report.
fn outgrown(member: &AssessedMember<'_>, etcd: &Etcd) -> Option<String> {
    let (claim, reported) = (member.observed.claim.as_ref()?.status.as_ref()?, member.reported?);
    // A volume that is too small even for the WAL is skipped. The etcd-controller warns of it, and it is most likely
    // larger than its claim says.
    let capacity =
        size(claim.capacity.as_ref()?.get("storage")?).filter(|bytes| *bytes > EtcdSpec::LOG_SIZE)?;
    let database = size(reported.db_size.as_ref()?)?;
    let in_use = size(reported.db_size_in_use.as_ref()?)?;
    // The database can be larger than the quota if that was lowered, or is 0 for etcd's own default.
    let limit = etcd.quota().ok()?.max(database);
    let grown = |bytes: u64| bytes.saturating_add(bytes / 4).min(limit);
    (grown(database).saturating_add(grown(in_use)) > capacity - EtcdSpec::LOG_SIZE).then(|| {
        format!(
            "its database is outgrowing its {} volume, which also needs room for a second copy during a \
             defragmentation or restore: raise spec.storageCapacity (at most {} is needed), or delete keys and \
             defragment",
            quantity::from_bytes(capacity).0,
            quantity::from_bytes(EtcdSpec::advised_storage_capacity(limit)).0,
        )
    })
}

/// The finding from the member's record, which the claim's status doesn't show: the volume is another member's, is out
/// of reach, or is being replaced on purpose.
fn reported(member: &AssessedMember<'_>) -> Option<(Finding, String)> {
    let claim = member.observed.claim.as_ref();
    // The member is told to join again while its old claim still terminates.
    let is_replaced = |claim: &PersistentVolumeClaim| {
        let is_deleted = member.joins_as_learner() && claim.metadata.deletion_timestamp.is_some();
        claim.annotations().contains_key(annotation::REPLACEMENT) && (member.is_leaving() || is_deleted)
    };
    if claim.is_some_and(|claim| is_replaced(claim)) {
        return Some((Finding::Different, "its volume is being replaced".to_owned()));
    }
    let initialized = member.condition(member_condition::INITIALIZED);
    if let Some(initialized) = initialized.filter(|initialized| initialized.is_false()) {
        match Reason::parse(&initialized.reason) {
            Some(Reason::WrongVolume) => return Some((Finding::Wrong, initialized.message.clone())),
            Some(Reason::VolumeReadOnly) => {
                return Some((Finding::Lost, "its volume is mounted read-only".to_owned()));
            }
            _ => {}
        }
    }
    let since = member.orders().volume_lost_since?;
    (!member.is_ready()).then(|| (Finding::Lost, format!("its volume has been lost since {since}")))
}

/// The finding from the claim's own status, if there is one.
fn assess(claim: &PersistentVolumeClaim, now: Timestamp) -> Option<(Finding, String)> {
    let name = claim.name_any();
    let status = claim.status.as_ref();
    let phase = status.and_then(|status| status.phase.as_deref());
    if phase == Some("Lost") {
        let detail = format!("the volume of PersistentVolumeClaim {name} doesn't exist any more");
        return Some((Finding::Lost, detail));
    }
    if claim.metadata.deletion_timestamp.is_some() {
        let detail = format!(
            "PersistentVolumeClaim {name} was deleted, and will be removed with its volume as soon as the pod stops"
        );
        return Some((Finding::Terminating, detail));
    }
    if phase != Some("Bound") {
        let detail = format!("PersistentVolumeClaim {name} isn't bound to a volume yet");
        return Some((Finding::Pending, detail));
    }
    let requests = claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?;
    let (wanted, current) = (
        requests.get("storage")?,
        status?.capacity.as_ref()?.get("storage")?,
    );
    let is_smaller = size(current)? < size(wanted)?;
    is_smaller.then(|| {
        let detail = format!("PersistentVolumeClaim {name} provides only {} of the requested {}", current.0, wanted.0);
        match resize_error(claim) {
            Some(error) => (
                Finding::ResizeFailed,
                format!("{detail}: {}", error.message.as_deref().unwrap_or(&error.type_)),
            ),
            None => match resize_deadline(claim).filter(|(deadline, _)| *deadline <= now) {
                None => (Finding::Resizing, detail),
                Some((_, finding @ Finding::RestartRequired)) => (finding, format!("{detail}, and its file system will grow when the pod is replaced")),
                Some((_, finding)) => (finding, format!(
                    "{detail}, and isn't growing: see the claim's Events. Revert spec.storageCapacity, or, if the \
                     storage can only expand detached volumes, hibernate the Etcd (set spec.replicas to 0) until \
                     the volumes have grown"
                )),
            },
        }
    })
}

/// When a resize that makes no progress is reported, and as what.
fn resize_deadline(claim: &PersistentVolumeClaim) -> Option<(Timestamp, Finding)> {
    let since = |type_: &str| {
        let mut conditions = claim.status.as_ref()?.conditions.iter().flatten();
        Some(
            conditions
                .find(|condition| condition.type_ == type_)?
                .last_transition_time
                .as_ref()?
                .0,
        )
    };
    if let Some(since) = since("FileSystemResizePending") {
        return Some((
            saturating_add(since, ONLINE_RESIZE_TIME),
            Finding::RestartRequired,
        ));
    }
    let requested = claim
        .annotations()
        .get(annotation::RESIZED_AT)
        .and_then(|time| time.parse().ok());
    Some((
        saturating_add(since("Resizing").max(requested)?, RESIZE_TIME),
        Finding::ResizeStalled,
    ))
}

/// When the condition may change if no object does.
pub(crate) fn valid_until(cluster: &ObservedCluster, now: Timestamp) -> Option<Timestamp> {
    let deadlines = cluster
        .members
        .iter()
        .filter_map(|member| Some(resize_deadline(member.claim.as_ref()?)?.0));
    deadlines.filter(|deadline| *deadline > now).min()
}

/// `status.volumes`. It keeps its `previous` value during a hibernation, in which no claims are gathered.
pub(crate) fn summary(
    cluster: &ObservedCluster,
    previous: &EtcdStatus,
    has_cluster_id: bool,
) -> Option<VolumesSummary> {
    if cluster.wanted_members() == 0 {
        return previous.volumes.clone();
    }
    // A claim that lacks the Etcd's labels isn't in the cache, and may have data.
    if has_cluster_id && cluster.members.iter().any(|member| member.claim.is_none()) {
        return None;
    }
    let (mut classes, mut largest) = (BTreeSet::new(), 0);
    for claim in cluster
        .members
        .iter()
        .filter_map(|member| member.claim.as_deref())
    {
        let (spec, status) = (claim.spec.as_ref()?, claim.status.as_ref()?);
        if status.phase.as_deref() == Some("Pending") {
            continue;
        }
        let class = spec
            .storage_class_name
            .as_deref()
            .filter(|class| !class.is_empty());
        classes.insert(class.unwrap_or(EtcdSpec::NO_STORAGE_CLASS).to_owned());
        let sizes = [&spec.resources.as_ref()?.requests, &status.capacity];
        let sizes = sizes
            .into_iter()
            .filter_map(|sizes| size(sizes.as_ref()?.get("storage")?));
        largest = largest.max(sizes.min()?);
    }
    Some(VolumesSummary {
        storage_classes: classes.into_iter().collect(),
        largest_size: i64::try_from(largest).ok()?,
    })
}

/// How a claim differs from the spec. Claims outlive their Etcd, and the next one may have another spec.
fn difference(claim: &PersistentVolumeClaim, wanted: &EtcdSpec) -> Option<(Finding, String)> {
    let actual = claim.spec.as_ref()?;
    let requested = actual.resources.as_ref()?.requests.as_ref()?.get("storage")?;
    let capacity = wanted.storage_capacity().ok()?;
    let difference = if size(requested)? == capacity {
        let class = actual.storage_class_name.as_deref().unwrap_or_default();
        let wanted = wanted.claim_class().filter(|wanted| *wanted != class)?;
        format!("storage class {class:?} instead of {wanted:?}")
    } else {
        format!("{} instead of {}", requested.0, quantity::from_bytes(capacity).0)
    };
    Some((
        Finding::Different,
        format!("PersistentVolumeClaim {} requests {difference}", claim.name_any()),
    ))
}

fn size(quantity: &Quantity) -> Option<u64> {
    quantity::bytes(quantity).ok()
}

fn resize_error(claim: &PersistentVolumeClaim) -> Option<&PersistentVolumeClaimCondition> {
    let mut conditions = claim.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|condition| {
        let is_error = matches!(
            condition.type_.as_str(),
            "ControllerResizeError" | "NodeResizeError"
        );
        is_error && condition.status == "True"
    })
}
