//! Whether members serve clients with or without TLS as the spec wants it. After a change of the spec the
//! members restart one after the other. If something prevents that, clients that are configured by the spec
//! can't connect. Pure.

use crate::{cluster::ObservedCluster, member::AssessedMember};

/// Describes the mismatch if serving members differ from the spec, and something keeps them from changing.
pub fn describe_mismatch(cluster: &ObservedCluster, members: &[AssessedMember<'_>]) -> Option<String> {
    let wants_tls = cluster.etcd.spec.etcd.client_url_tls.is_some();
    let differs = |member: &&AssessedMember<'_>| {
        let serves_tls = member.reported.and_then(|status| status.client_tls_enabled);
        member.is_ready() && serves_tls == Some(!wants_tls)
    };
    let names: Vec<_> = members.iter().filter(differs).map(AssessedMember::name).collect();
    if names.is_empty() {
        return None;
    }
    let cause = reconcile_error(cluster).or_else(|| members.iter().find_map(configuration_refusal))?;
    let (actual, wanted) = if wants_tls {
        ("without", "with")
    } else {
        ("with", "without")
    };
    Some(format!(
        "clients are still served {actual} TLS by {}, although the spec says that the members must serve them \
         {wanted} TLS: {cause}",
        names.join(", ")
    ))
}

/// Why the etcd-controller failed to reconcile the newest spec.
fn reconcile_error(cluster: &ObservedCluster) -> Option<String> {
    let error = cluster
        .reconcile_error()
        .filter(|_| !cluster.is_spec_reconciled())?;
    Some(format!(
        "the newest spec can't be reconciled: {}",
        error.description
    ))
}

fn configuration_refusal(member: &AssessedMember<'_>) -> Option<String> {
    let refusal = member.configuration_refusal()?;
    Some(format!("{}: {refusal}", member.name()))
}
