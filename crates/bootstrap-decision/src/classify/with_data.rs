//! A member with intact data: whether that belongs to this Etcd's cluster, and whether its log fits the cluster.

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
    facts::{Asking, ClusterView, Facts, PeerVolume, VolumeContents},
};

/// `id` is that of the data's cluster.
pub(super) fn classify<'a>(
    facts: &'a Facts,
    data_dir: &DataDir,
    id: &str,
    inherited: Option<InheritedData>,
    notes: &mut Vec<String>,
) -> Asking<Classified<'a>> {
    let found = |data, cluster| Classified::new(own_input(facts, data), cluster);
    let members = facts.members()?;
    let mut recorded = members.records.clusters();
    if recorded.is_empty() {
        recorded.extend(facts.volume.recorded_cluster.clone());
    }
    let answers = answers(facts, &recorded, inherited.is_some())?;
    let own: Vec<_> = answers.iter().copied().filter(|view| view.id == id).collect();
    if !own.is_empty() {
        let (data, cluster) = in_running_cluster(facts, data_dir, &own, notes)?;
        return Ok(found(data, cluster));
    }
    if data_dir.has_only_founders && !recorded.contains(id) && !members.have_data_of(id) {
        let backups = data_to_begin_with(facts, &answers, notes)?;
        if let Some((data, why)) =
            founders::objection(facts.member.founding_id, data_dir, &members.volumes, backups)
        {
            notes.push(why.to_owned());
            return match data {
                DataState::Missing => without_data::classify(facts, data, notes),
                _ => Ok(found(data, None)),
            };
        }
    }
    let running = select_cluster(&answers, &recorded).unwrap_or_else(|others| {
        notes.push(others);
        None
    });
    if let Some(data) = objection(facts, id, inherited, running, &recorded, notes)? {
        return Ok(found(data, running));
    }
    let data = compare_log(facts, data_dir, None, notes)?;
    let Some(inherited) = inherited.filter(|_| data == DataState::Valid) else {
        return Ok(found(data, None));
    };
    if inherited == InheritedData::Uncompared || inherited_data::may_be_replaced(facts, id, notes)? {
        return Ok(found(DataState::Unconfirmed, None));
    }
    if let Some(newest) = outvoted_member(facts, data_dir) {
        notes.push(format!("{newest} has newer data, and has to be part of the first quorum; to go on without that data, delete its claim and its Lease"));
        return Ok(found(DataState::Unconfirmed, None));
    }
    if !facts.member.has_yielded && inherited_data::yields_election(data_dir, &members.volumes) {
        notes.push("the members with newer data elect the first leader".to_owned());
        return Ok(Classified {
            yields_election: true,
            ..found(DataState::Unconfirmed, None)
        });
    }
    Ok(found(data, None))
}

/// The answers of the other members or, if there are none, of foreign ones.
fn answers<'a>(
    facts: &'a Facts,
    recorded: &BTreeSet<String>,
    is_needed: bool,
) -> Asking<Vec<&'a ClusterView>> {
    let running = facts.running(false)?;
    if !running.is_empty() || recorded.is_empty() {
        return Ok(running.iter().collect());
    }
    let mut foreign = accept_foreign(facts.foreign(is_needed)?, recorded, &mut Vec::new());
    // A move ends with the removal of one side's members, which must not join again unless the spec asks for it.
    foreign.retain(|view| facts.member.intent.joins_existing || view.listed_as != ListedAs::NotListed);
    Ok(foreign)
}

/// `answers` are those of the data's own cluster. The member counts as removed only if a majority says so.
fn in_running_cluster<'a>(
    facts: &Facts,
    data_dir: &DataDir,
    answers: &[&'a ClusterView],
    notes: &mut Vec<String>,
) -> Asking<(DataState, Option<&'a ClusterView>)> {
    let own_id = data_dir.member_id.map(|id| id.0);
    let lists_member = |view: &&ClusterView| own_id.is_some_and(|id| view.members.contains_key(&id));
    let is_majority = answers.iter().all(|view| answers.len() >= majority(view.voters));
    match (answers.iter().copied().find(lists_member), answers.last()) {
        (None, Some(&view)) if is_majority && own_id.is_some() => {
            notes.push(format!("cluster {} doesn't list its member any more", view.id));
            Ok((DataState::MemberRemoved, Some(view)))
        }
        (cluster, _) => Ok((compare_log(facts, data_dir, cluster, notes)?, cluster)),
    }
}

/// What rules out an empty cluster.
fn data_to_begin_with(
    facts: &Facts,
    answers: &[&ClusterView],
    notes: &mut Vec<String>,
) -> Asking<StoredBackups> {
    let intent = facts.member.intent;
    if intent.source.is_some() || intent.joins_existing {
        Ok(StoredBackups::Present)
    } else if answers.is_empty() {
        stored_backups(facts, notes)
    } else {
        // A cluster that runs is joined, whatever the store has.
        Ok(StoredBackups::NoStore)
    }
}

/// The state of data whose cluster doesn't run, unless that is this Etcd's cluster. A lineage counts for more than any majority.
fn objection(
    facts: &Facts,
    id: &str,
    inherited: Option<InheritedData>,
    running: Option<&ClusterView>,
    recorded: &BTreeSet<String>,
    notes: &mut Vec<String>,
) -> Asking<Option<DataState>> {
    let (members, lineages) = (facts.members()?, facts.lineages_of_members());
    let own = Lineage::of(id, &lineages);
    let successor = lineages
        .iter()
        .find(|lineage| lineage.replaces(id))
        .and_then(Lineage::cluster);
    notes.extend(successor.map(|successor| format!("cluster {successor} has replaced cluster {id}")));
    let voters = facts.volume.data.intact().and_then(|data_dir| data_dir.voters);
    // Data that could serve alone heeds even abandoned volumes: their members may have started before they heard of it.
    let needs_others = voters.is_some_and(|voters| voters > members.volumes.len());
    let contents = |volume: &PeerVolume| match &volume.contents {
        VolumeContents::Intact(cluster) if needs_others && own.replaces(cluster) => VolumeContents::Outdated,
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
        _ if successor.is_some() || inherited == Some(InheritedData::Abandoned) => DataState::OtherCluster,
        DataOrigin::ThisEtcd => return Ok(None),
        DataOrigin::OtherCluster if running.is_some_and(|view| own.replaces(&view.id)) => DataState::Ahead,
        DataOrigin::OtherCluster => DataState::OtherCluster,
        DataOrigin::Unconfirmed => DataState::Unconfirmed,
    };
    notes.push(input.describe(&members.describe_volumes()));
    Ok(Some(data))
}
