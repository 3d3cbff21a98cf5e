//! Passes the addresses of new pods on from the status of the Etcd to its members, whose stewards can't read the Etcd. See
//! docs/design/0049-addresses-of-new-pods.md.

use api::{MemberOrders, OrderChange, PodAddresses, names, v1alpha1::Etcd};
use jiff::Timestamp;
use kube::ResourceExt as _;
use service::error_chain;
use tracing::info;

use crate::{children::members::annotate_member, context::StepContext, observe::pods::container};

/// Annotates the members that lack an address. A failure holds nothing up: DNS has the addresses soon.
pub(crate) async fn pass_on_addresses(ctx: StepContext<'_>, etcd: &Etcd) {
    if !new_pods_follow_addresses(ctx, etcd) {
        return;
    }
    let (name, now) = (etcd.name_any(), Timestamp::now());
    let summaries = etcd.status.iter().flat_map(|status| &status.members);
    let wanted: PodAddresses = summaries
        .filter_map(|member| {
            let ordinal = names::ordinal(&name, etcd.spec.member_name_prefix.as_deref(), &member.name)?;
            let address = member.address.clone().filter(|address| now < address.expiry())?;
            Some((ordinal, address))
        })
        .collect();
    for member in ctx.caches.members_of(etcd) {
        let known = MemberOrders::of(&*member).addresses;
        if wanted
            .iter()
            .all(|(ordinal, address)| known.get(ordinal) == Some(address))
        {
            continue;
        }
        let (change, action) = (
            OrderChange::Addresses(wanted.clone()),
            "pass the addresses of new pods on to a member",
        );
        if let Err(error) = annotate_member(ctx, etcd, &member.name_any(), &change, action).await {
            info!(error = error_chain(&error), "a member has to wait for DNS");
        }
    }
}

/// Pods of etcd-druid or with a pinned steward may know only DNS. A rollout must not find such pods sooner than they find each
/// other, or it would replace the last member that connects them.
fn new_pods_follow_addresses(ctx: StepContext<'_>, etcd: &Etcd) -> bool {
    let set = ctx.caches.stateful_set(etcd);
    let pod = set.and_then(|set| set.spec?.template.spec);
    let image = |name: &str| container(pod.as_ref()?, name)?.image.clone();
    let steward = image("etcd-steward");
    steward.is_some() && steward == image("install")
}
