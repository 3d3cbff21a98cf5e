//! Members in pods of etcd-druid, and specs that name its images. Pure.

use std::sync::Arc;

use api::{
    conditions::member::READY,
    labels::annotation,
    takeover::IMAGES_AS_SPECIFIED,
    v1alpha1::{
        Condition, ConditionStatus, EtcdMember, EtcdMemberSpec, EtcdMemberStatus, EtcdSpec, MemberRole,
        MemberSnapshots, SnapshotInfo,
    },
};
use k8s_openapi::{api::coordination::v1::Lease, apimachinery::pkg::apis::meta::v1::Time};
use kube::{ResourceExt as _, core::DeserializeGuard};
use reason_codes::Reason;

use crate::heartbeats::renew_time;

/// A member's record, made of what etcd-backup-restore writes to Leases: the member's own, and those of the `full`
/// and `delta` snapshots. During a takeover the EtcdMember exists too, but is empty or outdated.
pub(crate) fn record_of(
    member: &str,
    own: Option<&Lease>,
    full: Option<&Lease>,
    delta: Option<&Lease>,
) -> Arc<DeserializeGuard<EtcdMember>> {
    let status = own.and_then(status_of);
    let mut record = EtcdMember::new(member, EtcdMemberSpec {});
    record.status = status.map(|status| EtcdMemberStatus {
        snapshots: MemberSnapshots {
            last_full: full.and_then(snapshot),
            last_delta: delta.and_then(snapshot),
            covered_until: full
                .into_iter()
                .chain(delta)
                .filter_map(renew_time)
                .max()
                .map(Time),
            ..MemberSnapshots::default()
        },
        ..status
    });
    Arc::new(DeserializeGuard(Ok(record)))
}

/// The holder is `<member>:<cluster>:<role>`, and before etcd-backup-restore 0.40 `<member>:<role>`.
fn status_of(lease: &Lease) -> Option<EtcdMemberStatus> {
    let (ids, role) = holder(lease)?.rsplit_once(':')?;
    let mut ids = ids.split(':').map(str::to_owned);
    Some(EtcdMemberStatus {
        id: ids.next(),
        cluster_id: ids.next(),
        role: Some(MemberRole::from(role)),
        peer_tls_enabled: lease
            .annotations()
            .get(annotation::PEER_TLS_ENABLED)
            .map(|enabled| enabled == "true"),
        conditions: vec![Condition::new(
            READY,
            ConditionStatus::True,
            Reason::LeaseSucceeded,
            "",
        )],
        ..EtcdMemberStatus::default()
    })
}

fn snapshot(lease: &Lease) -> Option<SnapshotInfo> {
    let revision = holder(lease)?.parse().ok()?;
    Some(SnapshotInfo {
        timestamp: Some(Time(renew_time(lease)?)),
        name: format!("(revision {revision})"),
        size: None,
        start_revision: 0,
        end_revision: revision,
    })
}

fn holder(lease: &Lease) -> Option<&str> {
    lease.spec.as_ref()?.holder_identity.as_deref()
}

/// `ImagesAsSpecified`, if the spec names an image that stands for Druid's default. That is no fault, so it is True.
pub(crate) fn replaced_images(spec: &EtcdSpec) -> Option<Condition> {
    let fields = [
        (spec.etcd.image.as_deref() != spec.etcd_image()).then_some("spec.etcd.image"),
        (spec.backup.image.as_deref() != spec.steward_image()).then_some("spec.backup.image"),
    ];
    let fields = fields.into_iter().flatten().collect::<Vec<_>>().join(" and ");
    (!fields.is_empty()).then(|| {
        let message =
            format!("the pods run Druid's default image instead of the etcd-druid image named in {fields}");
        Condition::new(
            IMAGES_AS_SPECIFIED,
            ConditionStatus::True,
            Reason::DefaultImagesUsed,
            message,
        )
    })
}
