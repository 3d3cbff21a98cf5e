//! Turns a listing and rules into a plan. Pure: it has no clock, and asks its caller for the manifests that it needs.

use etcd_storage::{chain::SnapshotRef, object::RestoreTarget};
use snapstore::{Listing, StoredSnapshot};

use super::{
    plan::{Plan, PlannedSnapshot},
    refusal::Refusal,
    rules::{OnDamage, Purpose, Rules},
};
use crate::{
    catalog::{Catalog, ChainError, ChosenChain, RestorePoint, Unread},
    snapshot::ReadManifest,
};

/// Plans a restore from `listing`. `recipients`: the public keys that the reader can decrypt for. `manifest_of` is called
/// at most once for each snapshot.
pub fn plan(
    listing: Listing,
    rules: &Rules,
    recipients: &[String],
    mut manifest_of: impl FnMut(&StoredSnapshot) -> ReadManifest,
) -> Result<Plan, Refusal> {
    let mut catalog = Catalog::new(listing);
    loop {
        match try_plan(&mut catalog, rules, || Ok(recipients.to_vec())) {
            Ok(planned) => return planned,
            Err(Unread(indices)) => {
                for index in indices {
                    let manifest = manifest_of(catalog.stored(index));
                    catalog.add_manifest(index, manifest);
                }
            }
        }
    }
}

/// Leaves out the snapshots that the rules don't allow, whether or not the others form a chain.
pub(super) fn select(catalog: &mut Catalog, rules: &Rules) -> Result<(), Unread> {
    let pinned = rules.pinned.as_ref().map(|pinned| pinned.full_snapshot.as_str());
    catalog.select(
        &rules.point,
        rules.etcd_uid.as_deref(),
        rules.running_cluster.as_deref(),
        pinned,
    )
}

pub(super) fn try_plan(
    catalog: &mut Catalog,
    rules: &Rules,
    recipients: impl FnOnce() -> snapstore::Result<Vec<String>>,
) -> Result<Result<Plan, Refusal>, Unread> {
    select(catalog, rules)?;
    let planned = choose(catalog, rules)?;
    let may_lack_writes = rules.purpose == Purpose::Restore && rules.pinned.is_none();
    if let Some(pending) = catalog.awaiting_manifest()
        && (planned.is_err() || may_lack_writes)
    {
        return Ok(Err(Refusal::ManifestPending(pending.clone())));
    }
    Ok(planned.and_then(|plan| {
        if rules.purpose != Purpose::Survey && plan.recipients().next().is_some() {
            require_keys(&plan, &recipients()?)?;
        }
        if let Some(destination) = &rules.destination {
            destination.admit(&plan)?;
        }
        Ok(plan)
    }))
}

fn choose(catalog: &mut Catalog, rules: &Rules) -> Result<Result<Plan, Refusal>, Unread> {
    let (mut chosen, mut gap) = (catalog.checked_chain(&rules.point, false)?, None);
    if let (Err(cause), OnDamage::FallBack { min_revision }) = (&chosen, rules.on_damage) {
        let fallback = catalog.checked_chain(&rules.point, true)?;
        if !fallback
            .as_ref()
            .is_ok_and(|fallback| fallback.chain.end < min_revision)
        {
            (gap, chosen) = (Some(cause.to_string()), fallback);
        }
    }
    let ChosenChain {
        chain,
        target,
        left_out,
        lost,
    } = match chosen {
        Ok(chosen) => chosen,
        Err(cause) => return Ok(Err(without_chain(catalog, rules, cause))),
    };
    if let (Some(damaged), OnDamage::Refuse) = (left_out.first(), rules.on_damage) {
        return Ok(Err(Refusal::Unusable(damaged.clone())));
    }
    let newest = catalog.newest_metadata()?;
    let mut passed_over = catalog.set_aside(chain.end);
    if rules.point == RestorePoint::Latest {
        passed_over.extend(catalog.rival_of(&chain)?);
    }
    let planned = |link: &SnapshotRef| PlannedSnapshot {
        stored: catalog.stored(link.index).clone(),
        manifest: catalog
            .manifest(link.index)
            .and_then(ReadManifest::accepted)
            .cloned(),
    };
    let signed = catalog.manifest(chain.base.index).and_then(ReadManifest::signed);
    // A time after the last snapshot of the running cluster means its newest state too.
    let last = chain.deltas.last().unwrap_or(&chain.base);
    let is_newest = match rules.point {
        RestorePoint::Latest => true,
        RestorePoint::Time(time) => {
            last.created_on < time.as_second()
                && chain.end >= catalog.last_revision()
                && newest
                    .first()
                    .is_some_and(|newest| newest.cluster_id == rules.running_cluster)
        }
        RestorePoint::Revision(_) | RestorePoint::Snapshot(_) => false,
    };
    let compared = rules.recorded.compare(is_newest.then_some(chain.end), signed);
    Ok(compared.map_err(Refusal::from).map(|mismatch| Plan {
        full: planned(&chain.base),
        deltas: chain.deltas.iter().map(planned).collect(),
        target,
        revision: match target {
            RestoreTarget::Revision(revision) => revision,
            RestoreTarget::Latest | RestoreTarget::Time(_) => chain.end,
        },
        newest_auth: newest.iter().filter_map(|metadata| metadata.auth_state).max(),
        left_out,
        lost,
        gap,
        passed_over,
        mismatch,
    }))
}

fn without_chain(catalog: &Catalog, rules: &Rules, cause: ChainError) -> Refusal {
    let is_damage = matches!(cause, ChainError::Damaged(_));
    if rules.pinned.is_some() && !is_damage {
        return Refusal::PlanChanged(cause.to_string());
    }
    let mut passed_over = catalog.set_aside(0);
    passed_over.extend(catalog.newest_of_other_clusters(&rules.point));
    let end = (rules.point == RestorePoint::Latest).then(|| catalog.last_revision());
    match rules.recorded.compare(end, None) {
        Err(behind) if !is_damage && passed_over.is_empty() => behind.into(),
        _ => Refusal::NoChain { cause, passed_over },
    }
}

fn require_keys(plan: &Plan, recipients: &[String]) -> snapstore::Result<()> {
    for snapshot in plan.snapshots() {
        if let Some(key) = snapshot
            .metadata()
            .and_then(|metadata| metadata.encryption.as_ref())
        {
            key.require_among(recipients, &snapshot.stored.name)?;
        }
    }
    Ok(())
}
