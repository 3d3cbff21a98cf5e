//! Makes the plan of a restore from the fates of all objects.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::{
    MAX_GENERATIONS, Obstacle,
    candidates::{Candidates, Cluster},
    fate::{Fate, Planner, service_of, volume_of},
    order::{self, Place},
};
use crate::{id::ObjectId, selector::Match};

#[derive(Debug, Default)]
pub struct Plan {
    /// By key, the objects that are compared with the cluster, and written if they are missing or to be overwritten.
    pub places: HashMap<Vec<u8>, Place>,
    /// A sentence for each object that can't come back as it was.
    pub problems: Vec<String>,
    /// These name no object.
    pub warnings: Vec<String>,
}

impl Candidates {
    /// The objects to look for in a cluster, whose `definitions` must be set.
    pub fn related(&self, cluster: &Cluster) -> BTreeSet<ObjectId> {
        let planner = Planner::new(self, cluster, false);
        let mut related = BTreeSet::new();
        for (id, object) in &self.objects {
            related.extend(id.containers().chain([id.clone()]).chain(service_of(id)));
            related.extend(
                planner
                    .owners(id)
                    .flat_map(|owner| planner.possible_ids(id, owner)),
            );
            related.extend(object.facts.as_ref().and_then(volume_of));
        }
        related
    }

    /// Whether a controller would create this object in an empty cluster that has the others.
    pub fn is_derived(&self, id: &ObjectId) -> bool {
        let is_implied = self
            .objects
            .get(id)
            .is_some_and(|object| object.by == Some(Match::Contained));
        is_implied
            && (id.comes_with_namespace() || Planner::new(self, &Cluster::default(), false).is_derived(id))
    }

    pub fn plan(&self, cluster: &Cluster, overwrites: bool) -> Result<Plan, Obstacle> {
        let planner = Planner::new(self, cluster, overwrites);
        let (mut plan, mut nodes, mut derived, mut unreadable) =
            (Plan::default(), BTreeMap::new(), Vec::new(), Vec::new());
        let mut problems = Vec::new();
        for (id, object) in &self.objects {
            match planner.fate(id, MAX_GENERATIONS) {
                Fate::Derived => derived.push(id),
                Fate::Unneeded => {}
                Fate::Blocked(cause) => problems.push((id, format!("{id} is left out: {cause}"))),
                fate @ (Fate::Written | Fate::LeftAlone) => {
                    if fate == Fate::Written {
                        planner.check_namespace(id)?;
                        unreadable.extend(object.facts.is_none().then_some(id));
                    }
                    problems.extend(planner.remark(id, object, &fate).map(|remark| (id, remark)));
                    nodes.insert(id, planner.node(id, object));
                }
            }
        }
        // A report may be cut off, so the losses of data come first.
        problems.sort_by_key(|(id, _)| !id.holds_data());
        let unmatched = self
            .unmatched()
            .into_iter()
            .map(|name| format!("{name} isn't among the objects to restore"));
        plan.problems = unmatched
            .chain(problems.into_iter().map(|(_, problem)| problem))
            .collect();
        let registry = self.selector.registry();
        plan.places = order::places(&nodes)
            .map(|(id, place)| (registry.key(id), place))
            .collect();
        let left_out = counts(&derived).map(|counts| {
            format!("these objects are left out, because controllers create them again: {counts}")
        });
        let unchecked = counts(&unreadable).map(|counts| {
            format!(
                "these objects are encrypted or unreadable, so they are written last, without checking whether \
                 their owners exist, their Service addresses are free, or they were terminating: {counts}"
            )
        });
        plan.warnings.extend(left_out.into_iter().chain(unchecked));
        Ok(plan)
    }
}

/// Such as `Pod 3, ReplicaSet 1`. `None` without objects.
fn counts(ids: &[&ObjectId]) -> Option<String> {
    let kinds = ids.chunk_by(|one, other| one.folder == other.folder);
    let counts: Vec<_> = kinds
        .map(|same| format!("{} {}", same[0].kind(), same.len()))
        .collect();
    (!counts.is_empty()).then(|| counts.join(", "))
}
