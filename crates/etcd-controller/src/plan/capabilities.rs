//! Holds a change back while a steward is too old to take part in it.

use api::{capability::Capability, v1alpha1::Etcd};
use kube::ResourceExt as _;

use crate::{context::StepContext, progress::Progress};

/// The progress of a `change` that has to wait for newer stewards. Pods are replaced meanwhile, which ends the wait unless
/// the image is pinned.
pub(super) fn wait_for(
    ctx: StepContext<'_>,
    etcd: &Etcd,
    capability: Capability,
    change: &str,
) -> Option<Progress> {
    let member = capability.lacked_by(&ctx.caches.formed_members(etcd))?.name_any();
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
