//! Decides for one object whether it can come back into the cluster as it is now.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::{
    MAX_GENERATIONS, Obstacle,
    candidates::{Candidate, Candidates, Cluster},
    facts::{Facts, Special},
    order::Node,
};
use crate::{
    id::{ObjectId, SERVICES},
    kinds,
    selector::Match,
    value::Owner,
};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Written,
    /// The cluster has an object of that name.
    LeftAlone,
    /// A controller creates it again.
    Derived,
    /// It isn't selected, and the cluster has it.
    Unneeded,
    Blocked(String),
}

/// What the cluster will have for a name after the restore.
enum Outcome<'a> {
    Missing,
    Unreadable,
    Object(&'a Facts),
}

pub(super) struct Planner<'a> {
    objects: &'a BTreeMap<ObjectId, Candidate>,
    cluster: &'a Cluster,
    /// The folders of each group of custom resources.
    folders: HashMap<&'a str, BTreeSet<String>>,
    overwrites: bool,
}

impl<'a> Planner<'a> {
    pub(super) fn new(candidates: &'a Candidates, cluster: &'a Cluster, overwrites: bool) -> Self {
        let mut folders: HashMap<_, BTreeSet<_>> = HashMap::new();
        let definitions = cluster.definitions.iter().chain(&candidates.needed_definitions);
        for (group, plural) in definitions.filter_map(ObjectId::defined) {
            folders
                .entry(group)
                .or_default()
                .insert(format!("{group}/{plural}"));
        }
        Self {
            objects: &candidates.objects,
            cluster,
            folders,
            overwrites,
        }
    }

    pub(super) fn fate(&self, id: &ObjectId, generations: u8) -> Fate {
        let (by, exists) = (self.objects[id].by, self.cluster.objects.contains_key(id));
        if by != Some(Match::Name) && (self.is_derived(id) || self.has_derived_owners(id)) {
            Fate::Derived
        } else if exists && by.is_none() {
            Fate::Unneeded
        } else if exists && !self.overwrites {
            Fate::LeftAlone
        } else {
            let obstacle = generations
                .checked_sub(1)
                .and_then(|rest| self.obstacle(id, rest));
            obstacle.map_or(Fate::Written, Fate::Blocked)
        }
    }

    pub(super) fn is_derived(&self, id: &ObjectId) -> bool {
        if !id.is_of_derived_kind() {
            return false;
        }
        if let Some(service) = service_of(id) {
            let live = || self.cluster.objects.get(&service)?.as_ref();
            let special = self.facts(&service).or_else(live).map(|facts| &facts.special);
            return !matches!(
                special,
                Some(Special::Service {
                    has_selector: false,
                    ..
                })
            );
        }
        let is_idle = |id: &ObjectId| {
            self.facts(id)
                .is_some_and(|facts| matches!(facts.special, Special::Idle))
        };
        let is_created_by =
            |owner: &Owner| owner.controller && !self.possible_ids(id, owner).iter().any(is_idle);
        self.facts(id).is_none() || (!is_idle(id) && self.owners(id).any(is_created_by))
    }

    /// Whether the object belongs to pods or the like, as the records of a network plugin do. A claim is worth a mention even then.
    fn has_derived_owners(&self, id: &ObjectId) -> bool {
        let is_derived = |other: &ObjectId| {
            self.objects
                .get(other)
                .is_some_and(|object| object.by != Some(Match::Name))
                && self.is_derived(other)
        };
        let mut owners = self.owners(id).peekable();
        !id.holds_data()
            && owners.peek().is_some()
            && owners.all(|owner| self.possible_ids(id, owner).iter().any(is_derived))
    }

    /// Whether overwriting a claim or a volume could release a volume that is in use now, which Kubernetes may then delete.
    fn may_release_volume(&self, id: &ObjectId) -> bool {
        let Some(live) = self.cluster.objects.get(id).filter(|_| id.holds_data()) else {
            return false;
        };
        let both = live.as_ref().zip(self.facts(id));
        both.is_none_or(|(live, stored)| {
            live.metadata.uid != stored.metadata.uid || live.special != stored.special
        })
    }

    /// What would make Kubernetes delete or ignore the object, or would harm another one.
    fn obstacle(&self, id: &ObjectId, generations: u8) -> Option<String> {
        if let Some(definition) = id.definition()
            && !self.outcome(&definition, generations).lasts()
        {
            return Some("its CustomResourceDefinition is missing or terminating".to_owned());
        }
        if self.may_release_volume(id) {
            return Some(
                "its volume binding may have changed, and overwriting it could delete a volume".to_owned(),
            );
        }
        let facts = self.facts(id)?;
        if facts.is_terminating() {
            return Some("it was already terminating at the point that is restored".to_owned());
        }
        let is_missing = |owner: &Owner| {
            let is_owner = |other: &ObjectId| match self.outcome(other, generations) {
                Outcome::Object(found) => found.metadata.uid == owner.uid && !found.is_terminating(),
                outcome => outcome.lasts(),
            };
            // The owner may be of an API that isn't stored here.
            let ids = self.possible_ids(id, owner);
            !ids.is_empty() && !ids.iter().any(is_owner)
        };
        if let Some(Owner { kind, name, .. }) = self.owners(id).next()
            && self.owners(id).all(is_missing)
        {
            return Some(format!(
                "its owner {kind} {name} is missing or has been created again, so the garbage collector would delete it"
            ));
        }
        facts.addresses().iter().find_map(|address| {
            let other = self.cluster.addresses.get(address).filter(|other| *other != id)?;
            Some(format!("{other} now uses its {address}"))
        })
    }

    /// What differs from before about an object that isn't left out.
    pub(super) fn remark(&self, id: &ObjectId, object: &Candidate, fate: &Fate) -> Option<String> {
        let facts = object.facts.as_ref()?;
        if let Some(live) = self.cluster.objects.get(id) {
            let live = live.as_ref()?;
            let state = match (live.metadata.uid == facts.metadata.uid, live.is_terminating()) {
                (false, _) => "has been created again",
                (true, true) => "is terminating",
                (true, false) => return None,
            };
            let result = if *fate == Fate::Written {
                "replaced"
            } else {
                "left alone"
            };
            return Some(format!("{id} {state}, and is {result}"));
        }
        if matches!(
            facts.special,
            Special::Volume {
                is_retained: false,
                ..
            }
        ) {
            return Some(format!(
                "{id} is restored, but its reclaim policy has probably deleted its storage"
            ));
        }
        let volume = volume_of(facts)?;
        let loss = match self.outcome(&volume, MAX_GENERATIONS) {
            outcome if !outcome.lasts() => "was deleted",
            Outcome::Object(Facts {
                special: Special::Volume {
                    claim_uid: Some(uid), ..
                },
                ..
            }) if *uid != facts.metadata.uid => "belongs to another claim now",
            _ => return self.has_grandparent(id).then(|| {
                format!(
                    "{id} is written a second after its owner, so the owner's controller may create an empty \
                     PersistentVolumeClaim of that name first: if you can, pause that controller during the \
                     restore"
                )
            }),
        };
        Some(format!("{id} is restored without its data: {volume} {loss}"))
    }

    fn has_grandparent(&self, id: &ObjectId) -> bool {
        let written_owners = |id: &ObjectId| -> Vec<_> {
            let owners = self.owners(id).flat_map(|owner| self.possible_ids(id, owner));
            owners
                .filter(|owner| self.objects.contains_key(owner) && !self.cluster.objects.contains_key(owner))
                .collect()
        };
        written_owners(id)
            .iter()
            .any(|owner| !written_owners(owner).is_empty())
    }

    pub(super) fn check_namespace(&self, id: &ObjectId) -> Result<(), Obstacle> {
        let Some(namespace) = id.namespace_object() else {
            return Ok(());
        };
        let is_selected =
            self.objects.contains_key(&namespace) && !self.cluster.objects.contains_key(&namespace);
        if is_selected && let Fate::Blocked(cause) = self.fate(&namespace, MAX_GENERATIONS) {
            let name = namespace.name;
            return Err(Obstacle::BlockedNamespace { name, cause });
        }
        match self.outcome(&namespace, MAX_GENERATIONS) {
            Outcome::Missing => Err(Obstacle::NoNamespace(namespace.name)),
            outcome if !outcome.lasts() => Err(Obstacle::TerminatingNamespace(namespace.name)),
            _ => Ok(()),
        }
    }

    fn outcome(&self, id: &ObjectId, generations: u8) -> Outcome<'a> {
        let written = self
            .objects
            .get(id)
            .filter(|_| self.fate(id, generations) == Fate::Written);
        match written
            .map(|object| &object.facts)
            .or_else(|| self.cluster.objects.get(id))
        {
            None => Outcome::Missing,
            Some(None) => Outcome::Unreadable,
            Some(Some(facts)) => Outcome::Object(facts),
        }
    }

    pub(super) fn node(&self, id: &ObjectId, object: &Candidate) -> Node {
        let owners = self.owners(id).flat_map(|owner| self.possible_ids(id, owner));
        let namespace = id.namespace_object().filter(|_| id.comes_with_namespace());
        Node {
            owners: owners.chain(namespace).collect(),
            is_readable: object.facts.is_some(),
            bytes: object.bytes,
        }
    }

    fn facts(&self, id: &ObjectId) -> Option<&'a Facts> {
        self.objects.get(id)?.facts.as_ref()
    }

    pub(super) fn owners(&self, id: &ObjectId) -> impl Iterator<Item = &'a Owner> + use<'a> {
        self.facts(id)
            .into_iter()
            .flat_map(|facts| &facts.metadata.owner_references)
    }

    /// A reference says neither whether the owner has a namespace, nor the plural of a custom kind.
    pub(super) fn possible_ids(&self, dependent: &ObjectId, owner: &Owner) -> Vec<ObjectId> {
        let group = kinds::group_of(&owner.api_version);
        let custom = self.folders.get(group).into_iter().flatten().map(String::as_str);
        let namespaces = BTreeSet::from([None, dependent.namespace.as_deref()]);
        let in_folder = |folder| {
            namespaces
                .iter()
                .map(move |namespace| ObjectId::new(folder, *namespace, &owner.name))
        };
        match kinds::folder_of(group, &owner.kind) {
            Some(folder) => in_folder(folder).collect(),
            None => custom.flat_map(in_folder).collect(),
        }
    }
}

impl Outcome<'_> {
    fn lasts(&self) -> bool {
        match self {
            Self::Missing => false,
            Self::Unreadable => true,
            Self::Object(facts) => !facts.is_terminating(),
        }
    }
}

/// Endpoints have no owner. They belong to the Service of the same name.
pub(super) fn service_of(id: &ObjectId) -> Option<ObjectId> {
    (id.folder == "services/endpoints").then(|| ObjectId::new(SERVICES, id.namespace.as_deref(), &id.name))
}

pub(super) fn volume_of(facts: &Facts) -> Option<ObjectId> {
    match &facts.special {
        Special::Claim { volume } => Some(ObjectId::new("persistentvolumes", None, volume)),
        _ => None,
    }
}
