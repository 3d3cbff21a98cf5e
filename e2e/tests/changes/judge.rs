//! What Druid owes the user in each second of a life, and at its end.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use api::{
    conditions::{ALL_MEMBERS_READY, ALL_MEMBERS_UPDATED, READY},
    labels::{POD_REVISION, annotation::OPERATION},
};
use jiff::SignedDuration;
use process_basics::clock;
use serde_json::Value;
use testkit::kube_objects::{CLAIMS, PODS, is_terminating, items, text};

use crate::{
    edits::{MAX_MEMBERS, MISSPELLED, OTHER_ACCOUNT, REFUSED_SNAPSHOT_COUNT, Sizes, Spec, Step},
    kubernetes::{claim_name, member_name, ordinal},
    world::World,
};

/// The longest limit of a planned stop, and the time to come back.
const MAX_STOP_SECONDS: u32 = 11 * 60;
/// How long a controller may take to notice a change. Its cache may lag.
const MAX_NOTICE_SECONDS: u32 = 12;
/// How long a member may take to serve in a pod whose setup works.
const MAX_RESTART_SECONDS: u32 = 30;
/// How long the announcement that a pod is replaced counts.
const ANNOUNCEMENT_VALIDITY: SignedDuration = SignedDuration::from_mins(1);

/// What has happened in a life. Enough lives have to show each of these, or the model tests less than it says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Seen {
    AtSpec,
    Refusal,
    Rollback,
    AnnouncedStop,
    Hibernation,
    SpareMember,
    Rewind,
    QuietChange,
    EvictionWhileBlocked,
    RefusedPod,
    SecondStore,
}

impl Seen {
    pub(crate) const ALL: [Self; 11] = [
        Self::AtSpec,
        Self::Refusal,
        Self::Rollback,
        Self::AnnouncedStop,
        Self::Hibernation,
        Self::SpareMember,
        Self::Rewind,
        Self::QuietChange,
        Self::EvictionWhileBlocked,
        Self::RefusedPod,
        Self::SecondStore,
    ];
}

#[derive(Clone, Copy, Default)]
enum Service {
    #[default]
    Up,
    /// Since this second, in a stop that Druid has announced.
    Stopped(u32),
    /// The user has asked for a hibernation, which has no limit.
    Hibernating,
}

#[derive(Default)]
pub(crate) struct Judge {
    service: Service,
    may_warn: bool,
    /// For how many seconds a task has waited for the members, while one of them was a spare one.
    seconds_beside_spare: u32,
    /// Whether a spec has had a mistake, or a member lacks the store.
    had_fault: bool,
    /// The prefixes of the backups with which the members may have served since the Etcd was last healthy.
    served_prefixes: BTreeSet<&'static str>,
    /// Whether a member was held a second ago. Its etcd stops in this one, even if the hold has ended meanwhile.
    was_held: bool,
    /// When a pod was last evicted.
    evicted_at: Option<u32>,
    /// Since when the status has said that the members keep their pods, with no step of the user since.
    blocked_since: Option<u32>,
    /// Whether an edit has met a cluster without a quorum since it was last healthy. Druid keeps no way back then.
    may_lack_way_back: bool,
    /// A member that was evicted while the edit was known to fail, and the second by which it has to serve again.
    due: Option<(u32, u32)>,
    pub(crate) seen: BTreeSet<Seen>,
}

impl Judge {
    pub(crate) fn each_second(&mut self, world: &World, spec: &Spec) -> Result<()> {
        for (ordinal, pod) in &world.members.pods {
            ensure!(
                pod.mounts_key || !pod.files.options.needs_key,
                "options don't fit their pod: member {ordinal}"
            );
            let has_second_store = pod
                .files
                .store
                .as_ref()
                .is_some_and(|store| store.contains(OTHER_ACCOUNT));
            ensure!(
                has_second_store == pod.files.keeps_few,
                "a store has the retention of another: member {ordinal}"
            );
            self.seen.extend(has_second_store.then_some(Seen::SecondStore));
        }
        for (ordinal, listed) in &world.members.listed {
            let claim = world.objects.get(CLAIMS, &claim_name(*ordinal));
            let has_volume = claim
                .is_some_and(|claim| claim["metadata"]["uid"] == listed.volume && !is_terminating(claim));
            ensure!(
                has_volume || listed.is_learner,
                "a voter has lost its volume: member {ordinal}"
            );
        }
        if (is_healthy(world.etcd()) || satisfies_etcd_druid_clients(world.etcd()))
            && spec.replicas > 0
            && let Some(difference) = difference(world, spec)
        {
            bail!("healthy, but not as the spec says: {difference}");
        }
        if is_healthy(world.etcd()) {
            self.note_healthy(spec);
        } else if matches!(self.service, Service::Up) {
            self.served_prefixes.insert(spec.prefix);
        }
        self.check_tasks(world)?;
        self.check_evictions(world)?;
        self.note(world);
        self.follow_service(world)
    }

    pub(crate) fn note_healthy(&mut self, spec: &Spec) {
        self.served_prefixes = [spec.prefix].into();
        self.may_lack_way_back = false;
    }

    pub(crate) fn note_eviction(&mut self, world: &World, ordinal: u32) {
        (self.evicted_at, self.may_warn) = (Some(world.second), true);
        let is_known = self
            .blocked_since
            .is_some_and(|since| world.second - since > MAX_NOTICE_SECONDS);
        if is_known
            && !self.may_lack_way_back
            && world.members.serves(ordinal)
            && unfinished_task(world).is_none()
        {
            self.due = Some((ordinal, world.second + MAX_RESTART_SECONDS));
            self.seen.insert(Seen::EvictionWhileBlocked);
        }
    }

    /// An edit that has failed its preflight costs an evicted member nothing.
    fn check_evictions(&mut self, world: &World) -> Result<()> {
        let error = text(world.etcd(), "/status/lastErrors/0/description");
        let is_blocked = error.contains("old pod") || error.starts_with("outdated pods stay");
        let has_one_template = world.objects.all(PODS).filter_map(|pod| {
            ordinal(text(pod, "/metadata/name")).map(|_| &pod["metadata"]["labels"][POD_REVISION])
        });
        let has_one_template = has_one_template
            .map(Value::to_string)
            .collect::<BTreeSet<_>>()
            .len()
            == 1;
        self.blocked_since =
            (is_blocked && has_one_template).then(|| self.blocked_since.unwrap_or(world.second));
        if let Some((ordinal, _)) = self.due.take_if(|(_, due)| *due <= world.second) {
            ensure!(
                world.members.serves(ordinal)
                    || self
                        .evicted_at
                        .is_some_and(|at| world.second - at < MAX_RESTART_SECONDS),
                "an edit that has failed its preflight keeps a member down: member {ordinal}"
            );
        }
        Ok(())
    }

    /// A spare member may stay for hours, so a task that can't work beside it has to say so, and end.
    fn check_tasks(&mut self, world: &World) -> Result<()> {
        let waits = |task: &Value| {
            text(task, "/status/lastOperation/description").contains("all members have to serve")
        };
        let is_held_up = has_spare(world) && unfinished_task(world).is_some_and(waits);
        self.seconds_beside_spare = if is_held_up {
            self.seconds_beside_spare + 1
        } else {
            0
        };
        ensure!(
            self.seconds_beside_spare <= MAX_NOTICE_SECONDS,
            "a task waits for a spare member"
        );
        Ok(())
    }

    fn note(&mut self, world: &World) {
        let status = &world.etcd()["status"];
        let happenings = [
            (Seen::Rollback, status["rollback"]["state"] == "RolledBack"),
            (Seen::RefusedPod, status["lastErrors"][0]["code"] == "PodRefused"),
            (Seen::SpareMember, has_spare(world)),
            (Seen::Rewind, world.members.rewound_by.is_some()),
        ];
        self.seen.extend(
            happenings
                .into_iter()
                .filter_map(|(seen, is_so)| is_so.then_some(seen)),
        );
    }

    /// Judges each loss of the quorum.
    fn follow_service(&mut self, world: &World) -> Result<()> {
        let members = &world.members;
        let set = world.objects.get("statefulsets", crate::world::ETCD);
        let is_held = is_held(world);
        let was_held = std::mem::replace(&mut self.was_held, is_held);
        let hibernates = set.is_some_and(|set| set["spec"]["replicas"] == 0) || is_held || was_held;
        self.service = match self.service {
            _ if members.has_quorum() => Service::Up,
            _ if hibernates => {
                self.seen.insert(Seen::Hibernation);
                Service::Hibernating
            }
            Service::Up => {
                // An eviction is the doing of others, and can race with a stop of Druid's.
                let is_evicted = self
                    .evicted_at
                    .is_some_and(|at| world.second - at <= MAX_NOTICE_SECONDS);
                ensure!(
                    is_evicted || is_announced(world),
                    "the quorum is lost without an announcement: {:?}",
                    members.listed
                );
                self.seen.insert(Seen::AnnouncedStop);
                Service::Stopped(world.second)
            }
            Service::Stopped(since) if world.second - since > MAX_STOP_SECONDS => {
                bail!("a stop outlasts its limit: since second {since}")
            }
            service => service,
        };
        Ok(())
    }

    /// Notes the next step of a user. After a mistake, a Warning is due. A task may be refused for the state of the Etcd, and
    /// a controller whose cache lags reports what it sees.
    pub(crate) fn note_step(&mut self, world: &World, step: &Step) {
        self.had_fault |= world.members.without_store.is_some()
            || matches!(step, Step::Edit(spec) if has_mistake(world, spec));
        if !matches!(step, Step::Evict(_)) {
            (self.blocked_since, self.due) = (None, None);
        }
        self.may_lack_way_back |= matches!(step, Step::Edit(_)) && !world.members.has_quorum();
        // An edit during a stop may be its repair, so Druid gives it the whole limit.
        if let (Step::Edit(_), Service::Stopped(since)) = (step, &mut self.service) {
            *since = world.second;
        }
        self.may_warn |= self.had_fault
            || match step {
                // The custodian can't tell why members stop whose hibernation was taken back in that very second.
                Step::Edit(spec) => spec.replicas > 0 && is_held(world),
                Step::Snapshot | Step::Rewind | Step::Lag { .. } => true,
                Step::CreateSecret | Step::Kill { .. } | Step::Evict(_) => false,
            };
    }

    /// Edits without a mistake are quiet, also those in the middle of others. An even size has its one Warning.
    pub(crate) fn check_quiet(&mut self, world: &World) -> Result<()> {
        if !self.may_warn {
            let is_unexpected = |warning: &&String| !warning.contains("UnwiseSetting: spec.replicas");
            if let Some(warning) = world.warnings.iter().find(is_unexpected) {
                bail!("a good change isn't quiet: {warning}");
            }
            self.seen.insert(Seen::QuietChange);
        }
        Ok(())
    }

    /// Whether the life may end here, if the controllers have nothing more to write.
    pub(crate) fn at_the_end(&mut self, world: &World, spec: &Spec) -> Result<()> {
        if let Some(task) = unfinished_task(world) {
            bail!("a task doesn't end: {}", task["status"]);
        }
        let has_timed_out = |warning: &&String| warning.contains("didn't finish within");
        if let Some(warning) = world
            .warnings
            .iter()
            .find(has_timed_out)
            .filter(|_| !self.had_fault && !self.seen.contains(&Seen::Hibernation))
        {
            bail!("a task times out without a cause: {warning}");
        }
        let (status, error) = (
            &world.etcd()["status"],
            text(world.etcd(), "/status/lastErrors/0/description"),
        );
        // A wake-up isn't rolled back to a store that the spec has left.
        let has_left_store = matches!(self.service, Service::Hibernating)
            && self.served_prefixes.iter().any(|served| *served != spec.prefix);
        if has_left_store && spec.replicas > 0 && has_mistake(world, spec) {
            return Ok(());
        }
        let hibernates = spec.replicas == 0 && matches!(self.service, Service::Hibernating);
        ensure!(
            hibernates || world.members.has_quorum(),
            "the members don't come back: {error}"
        );
        if error.is_empty() {
            let operation = text(status, "/lastOperation/description");
            if let Some(difference) = difference(world, spec) {
                bail!("neither at the spec nor refused: {difference}; {operation}");
            }
            ensure!(
                spec.replicas == 0 || is_healthy(world.etcd()),
                "at the spec, but not healthy: {status}"
            );
            ensure!(
                status["lastOperation"]["state"] == "Succeeded",
                "at the spec, but not done: {operation}"
            );
            ensure!(
                world.etcd()["metadata"]["annotations"][OPERATION].is_null(),
                "at the spec, but the request stays"
            );
            let budget = world.objects.get("poddisruptionbudgets", crate::world::ETCD);
            let needed = budget.and_then(|budget| budget["spec"]["minAvailable"].as_u64());
            ensure!(
                needed == (spec.replicas > 1).then_some(u64::from(spec.replicas / 2 + 1)),
                "at the spec, but the disruption budget keeps {needed:?} pods"
            );
            let deletes_claims = spec.sizes == Sizes::AsUnderGardener && spec.replicas > 0;
            let left = (spec.replicas..MAX_MEMBERS)
                .find(|ordinal| world.objects.get(CLAIMS, &claim_name(*ordinal)).is_some());
            ensure!(
                !deletes_claims || left.is_none(),
                "at the spec, but a claim is left: {left:?}"
            );
            self.seen.insert(Seen::AtSpec);
        } else {
            ensure!(has_mistake(world, spec), "a good spec is refused: {error}");
            self.seen.insert(Seen::Refusal);
        }
        Ok(())
    }
}

fn has_spare(world: &World) -> bool {
    world.etcd()["status"]["intendedMembers"][1]["role"] == "Spare"
}

fn is_held(world: &World) -> bool {
    world.members.pods.values().any(|pod| pod.held_since.is_some())
}

pub(crate) fn unfinished_task(world: &World) -> Option<&Value> {
    let mut tasks = world.objects.all("etcdopstasks");
    tasks.find(|task| !["Succeeded", "Failed", "Rejected"].contains(&text(task, "/status/state")))
}

/// A rewind stops all members. Otherwise only a cluster that has no voter to spare may stop, for the restart of one of them.
fn is_announced(world: &World) -> bool {
    let members = &world.members;
    let is_restarted = |ordinal: u32| {
        let record = world.objects.get("etcdmembers", &member_name(ordinal));
        let replaced_at = record.and_then(|record| {
            record["metadata"]["annotations"][api::labels::annotation::POD_REPLACED_AT].as_str()
        });
        replaced_at.is_some_and(|at| clock::now().duration_since(at.parse().unwrap()) < ANNOUNCEMENT_VALIDITY)
            || members
                .pods
                .get(&ordinal)
                .is_some_and(|pod| pod.restarts_since.is_some())
    };
    let mut stopped = members.voters().filter(|voter| !members.runs(*voter));
    members
        .pods
        .values()
        .any(|pod| pod.orders.recovery.given().is_some())
        || (members.voters().count() <= 2 && stopped.all(is_restarted))
}

fn condition<'a>(etcd: &'a Value, type_: &str) -> &'a Value {
    let mut conditions = items(&etcd["status"]["conditions"]).iter();
    conditions
        .find(|condition| condition["type"] == type_)
        .unwrap_or(&Value::Null)
}

pub(crate) fn is_healthy(etcd: &Value) -> bool {
    let holds = |type_| {
        let condition = condition(etcd, type_);
        condition["status"] == "True" && condition["observedGeneration"] == etcd["metadata"]["generation"]
    };
    [READY, ALL_MEMBERS_READY, ALL_MEMBERS_UPDATED]
        .into_iter()
        .all(holds)
}

/// Clients of etcd-druid, such as Gardener, look at the generation of the status, and not at that of the condition.
fn satisfies_etcd_druid_clients(etcd: &Value) -> bool {
    let (metadata, status) = (&etcd["metadata"], &etcd["status"]);
    status["observedGeneration"] == metadata["generation"]
        && items(&status["lastErrors"]).is_empty()
        && status["ready"] == true
        && condition(etcd, ALL_MEMBERS_UPDATED)["status"] == "True"
}

/// Whether the spec asks for something that can't be had.
fn has_mistake(world: &World, spec: &Spec) -> bool {
    let members = &world.members;
    [spec.class, spec.repository].contains(&MISSPELLED)
        || spec.snapshot_count == REFUSED_SNAPSHOT_COUNT
        || (spec.has_jwt && world.objects.get("secrets", "jwt").is_none())
        || members.crashing_version == Some(spec.version)
        || world.policy.is_some_and(|policy| policy.refused_label == spec.label)
        // A hibernation and a change of version need a snapshot.
        || members.voters().all(|voter| members.without_store == Some(voter))
}

/// The first thing in which the cluster isn't as the spec says. A member that is down for a moment is no difference.
fn difference(world: &World, spec: &Spec) -> Option<String> {
    if spec.replicas == 0 {
        return world
            .objects
            .all(PODS)
            .next()
            .map(|pod| format!("pod {} is left", pod["metadata"]["name"]));
    }
    let members = &world.members;
    // After a rewind, the others join again.
    if members.listed.keys().any(|ordinal| *ordinal >= spec.replicas)
        || (members.rewound_by.is_none() && !members.voters().eq(0..spec.replicas))
    {
        return Some(format!("the members are {:?}", members.listed));
    }
    (0..spec.replicas).find_map(|ordinal| {
        let claim = world
            .objects
            .get(CLAIMS, &claim_name(ordinal))
            .map_or(&Value::Null, |claim| &claim["spec"]);
        let pod = world
            .objects
            .get(PODS, &member_name(ordinal))
            .unwrap_or(&Value::Null);
        let process = members.pods.get(&ordinal);
        let options = process.and_then(|process| process.running.as_ref());
        let parts = [
            ("class", claim["storageClassName"] == spec.class),
            ("size", claim["resources"]["requests"]["storage"] == spec.size),
            ("image", text(pod, "/spec/containers/0/image") == spec.image()),
            (
                "label",
                text(pod, "/metadata/labels/edit") == spec.label.to_string(),
            ),
            (
                "volumes",
                process.is_none_or(|process| process.mounts_key == spec.has_jwt),
            ),
            (
                "options",
                options.is_none_or(|options| {
                    (options.snapshot_count, options.needs_key) == (spec.snapshot_count, spec.has_jwt)
                }),
            ),
        ];
        let (part, _) = parts.into_iter().find(|(_, is_equal)| !is_equal)?;
        Some(format!("member {ordinal} has another {part}"))
    })
}
