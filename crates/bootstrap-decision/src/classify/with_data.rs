//! Decides whether a member with intact data may start on it.
//!
//! If the data's own cluster answers with a quorum, starting can't make a second cluster. Then it only remains to check
//! that the member wasn't removed, and that its log is complete. Otherwise the data has to pass these checks in order:
//!
//! 1. If the data's cluster has never formed, it may still form ([`founders`]).
//! 2. The data belongs to this Etcd's cluster ([`check_cluster_identity`]).
//! 3. The log has all entries that the member has acknowledged ([`compare_log`]).
//! 4. If the data is inherited, neither another volume nor the store may have better data ([`inherited_data`]).
//!
//! # Invariants
//!
//! - A lineage outweighs any majority of volumes. After a restore, the old volumes may well be the majority, and
//!   starting them would bring back a replaced cluster beside its successor.
//! - A member doesn't give up its data for a cluster that its own has replaced, because it may have the only copy. The
//!   exception is data whose cluster seems to have been replaced in turn.
//!
//! # Example
//!
//! Cluster `b` was restored to replace `a`. Later, `main-1` and `main-2` get their old volumes of `a` back, while
//! `main-0` has `b`. The two are a quorum of `a`, but the lineage in the records says that `b` has replaced `a`. So
//! their data is `OtherCluster`, and they don't start on it.

use std::collections::BTreeSet;

use api::quorum::majority;
use etcd_storage::validate::DataDir;
use snapstore::lineage::Lineage;

use super::{
    Classified,
    clusters::{accept_foreign, select_cluster},
    data_origin::{DataOrigin, OriginInput},
    founders,
    inherited_data::{self, InheritedData},
    log_position::{compare_log, outvoted_member},
    own_input,
    without_data::{self, stored_backups},
};
use crate::{
    decision::input::{DataState, ListedAs, StoredBackups},
    facts::{ClusterView, Facts, NeedsInput, PeerVolume, VolumeContents},
};

/// Classifies the intact data in `data_dir`, whose cluster has the ID `id`. `inherited` says how inherited data
/// compares with the backups.
pub(super) fn classify<'a>(
    facts: &'a Facts,
    data_dir: &DataDir,
    id: &str,
    inherited: Option<InheritedData>,
    notes: &mut Vec<String>,
) -> NeedsInput<Classified<'a>> {
    let found = |data, cluster| Classified::new(own_input(facts, data), cluster);
    let members = facts.members()?;
    let mut recorded = members.records.clusters();
    if recorded.is_empty() {
        recorded.extend(facts.volume.recorded_cluster.clone());
    }
    let answers = cluster_views(facts, &recorded, inherited.is_some())?;
    let own_views: Vec<_> = answers.iter().copied().filter(|view| view.id == id).collect();
    if !own_views.is_empty() {
        let (data, cluster) = check_in_running_cluster(facts, data_dir, &own_views, notes)?;
        return Ok(found(data, cluster));
    }
    // Neither a record nor another volume shows that this cluster has formed, so a start would form it.
    if data_dir.has_only_founders && !recorded.contains(id) && !members.have_data_of(id) {
        let backups = backups_for_founders(facts, &answers, notes)?;
        if let Some((data, why)) =
            founders::check(facts.member.founding_id, data_dir, &members.volumes, backups)
        {
            notes.push(why.to_owned());
            return match data {
                DataState::Missing => without_data::classify(facts, data, notes),
                _ => Ok(found(data, None)),
            };
        }
    }
    // Answers of unrelated or ambiguous clusters prove nothing about this data, so they count as no answer.
    let running = select_cluster(&answers, &recorded).unwrap_or_else(|others| {
        notes.push(others);
        None
    });
    if let Some(data) = check_cluster_identity(facts, id, inherited, running, &recorded, notes)? {
        return Ok(found(data, running));
    }
    let data = compare_log(facts, data_dir, None, notes)?;
    let Some(inherited) = inherited.filter(|_| data == DataState::Valid) else {
        return Ok(found(data, None));
    };
    // No record vouches for inherited data, so it has to be compared with the store and the other volumes.
    if inherited == InheritedData::StoreUnreadable || inherited_data::may_be_replaced(facts, id, notes)? {
        return Ok(found(DataState::Unconfirmed, None));
    }
    if let Some(newest) = outvoted_member(facts, data_dir) {
        notes.push(format!(
            "member {newest} has newer data, and has to be part of the first quorum; to continue without \
             the newer data, delete that member's PersistentVolumeClaim and Lease"
        ));
        return Ok(found(DataState::Unconfirmed, None));
    }
    if !facts.member.yield_timed_out && inherited_data::yields_election(data_dir, &members.volumes) {
        notes.push("waiting for the members with newer data to elect the first leader".to_owned());
        return Ok(Classified {
            yields_election: true,
            ..found(DataState::Unconfirmed, None)
        });
    }
    Ok(found(data, None))
}

/// The clusters that the other members run. If none of them answers and a cluster is recorded, the foreign voters are
/// asked for that cluster. `is_needed` applies to that second question.
fn cluster_views<'a>(
    facts: &'a Facts,
    recorded: &BTreeSet<String>,
    is_needed: bool,
) -> NeedsInput<Vec<&'a ClusterView>> {
    let running = facts.running(false)?;
    if !running.is_empty() || recorded.is_empty() {
        return Ok(running.iter().collect());
    }
    let mut foreign = accept_foreign(facts.foreign(is_needed)?, recorded, &mut Vec::new());
    // If the foreign voters have removed this member, they may be taking this Etcd's place. Ignoring their answer keeps
    // the member from joining again, unless the spec asks for a join.
    foreign.retain(|view| facts.member.intent.joins_existing || view.listed_as != ListedAs::NotListed);
    Ok(foreign)
}

/// Classifies data whose own cluster runs. `answers` are the views of that cluster. The member counts as removed, and
/// gives up its data, only if a majority of the voters has answered and none of them lists its ID.
fn check_in_running_cluster<'a>(
    facts: &Facts,
    data_dir: &DataDir,
    answers: &[&'a ClusterView],
    notes: &mut Vec<String>,
) -> NeedsInput<(DataState, Option<&'a ClusterView>)> {
    let own_id = data_dir.member_id.map(|id| id.0);
    let lists_member = |view: &&ClusterView| own_id.is_some_and(|id| view.members.contains_key(&id));
    let is_majority = answers.iter().all(|view| answers.len() >= majority(view.voters));
    match (answers.iter().copied().find(lists_member), answers.last()) {
        (None, Some(&view)) if is_majority && own_id.is_some() => {
            notes.push(format!(
                "cluster {} no longer lists the member that this data belongs to",
                view.id
            ));
            Ok((DataState::MemberRemoved, Some(view)))
        }
        (cluster, _) => Ok((compare_log(facts, data_dir, cluster, notes)?, cluster)),
    }
}

/// Whether there is data that the Etcd should begin with, instead of forming an empty cluster. A restore source, or a
/// cluster that the spec joins, counts like backups.
fn backups_for_founders(
    facts: &Facts,
    answers: &[&ClusterView],
    notes: &mut Vec<String>,
) -> NeedsInput<StoredBackups> {
    let intent = facts.member.intent;
    if intent.source.is_some() || intent.joins_existing {
        Ok(StoredBackups::Present)
    } else if answers.is_empty() {
        stored_backups(facts, notes)
    } else {
        // Another cluster runs, so the store doesn't matter: the check of the cluster's identity decides.
        Ok(StoredBackups::NoStore)
    }
}

/// Checks that the data's cluster `id`, which doesn't answer, is this Etcd's cluster. Returns `None` if it is, and
/// otherwise the state of the data. `running` is the other cluster that this Etcd's members run, if any.
fn check_cluster_identity(
    facts: &Facts,
    id: &str,
    inherited: Option<InheritedData>,
    running: Option<&ClusterView>,
    recorded: &BTreeSet<String>,
    notes: &mut Vec<String>,
) -> NeedsInput<Option<DataState>> {
    let (members, lineages) = (facts.members()?, facts.lineages_of_members());
    let own_lineage = Lineage::of(id, &lineages);
    let successor = lineages
        .iter()
        .find(|lineage| lineage.replaces(id))
        .and_then(Lineage::cluster);
    notes.extend(successor.map(|successor| format!("cluster {successor} has replaced cluster {id}")));
    let voters = facts.volume.data.intact().and_then(|data_dir| data_dir.voters);
    // Volumes of a cluster that this one has replaced must not outvote it, so they are treated as outdated. But that
    // applies only if this data has as many voters as there are wanted members, and so can't serve without a majority.
    // With fewer voters, as after a restore, it may have a quorum by itself. The members of the replaced cluster may
    // have started before they learned of the restore, so ignoring them would risk split brain.
    let has_all_voters = voters.is_some_and(|voters| voters > members.volumes.len());
    let contents = |volume: &PeerVolume| match &volume.contents {
        VolumeContents::Intact(cluster) if has_all_voters && own_lineage.replaces(cluster) => {
            VolumeContents::Outdated
        }
        other => other.clone(),
    };
    let volumes: Vec<_> = members.volumes.iter().map(contents).collect();
    let input = OriginInput {
        data_cluster: id,
        voters,
        running_cluster: running.map(|view| view.id.as_str()),
        recorded_clusters: recorded,
        has_all_records: members.records.is_complete && !members.records.clusters().is_empty(),
        peer_volumes: volumes.iter().collect(),
    };
    let data = match input.decide() {
        // A replaced cluster isn't started, whatever the records and the majority of the volumes say.
        _ if successor.is_some() || inherited == Some(InheritedData::PossiblyReplaced) => {
            DataState::OtherCluster
        }
        DataOrigin::ThisEtcd => return Ok(None),
        // The others run a cluster that this one has replaced. Joining them would discard the newer data.
        DataOrigin::OtherCluster if running.is_some_and(|view| own_lineage.replaces(&view.id)) => {
            DataState::Ahead
        }
        DataOrigin::OtherCluster => DataState::OtherCluster,
        DataOrigin::Unconfirmed => DataState::Unconfirmed,
    };
    notes.push(input.describe(&members.describe_volumes()));
    Ok(Some(data))
}
