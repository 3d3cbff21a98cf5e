//! Defers a change while a steward is too old to take part in it.

use std::sync::Arc;

use api::{
    capability::Capability,
    v1alpha1::{Etcd, EtcdMember},
};
use kube::ResourceExt as _;

use crate::model::progress::Progress;

/// The progress of a `change` that has to wait for newer stewards; `None` if all have the `capability`.
///
/// The rollout goes on meanwhile, and brings newer stewards. If the spec pins their image, it can't, and the change is
/// blocked.
pub(crate) fn wait_for(
    etcd: &Etcd,
    members: &[Arc<EtcdMember>],
    capability: Capability,
    change: &str,
) -> Option<Progress> {
    let member = capability.lacked_by(members)?.name_any();
    let cause = format!("the steward of {member} is too old for {change}");
    Some(if etcd.spec.steward_image().is_some() {
        Progress::Blocked {
            code: "StewardOutdated",
            description: format!("{cause}: remove spec.backup.image, or name a newer one"),
        }
    } else {
        Progress::WaitingForMembers(format!("{cause}, so the pods are replaced first"))
    })
}
