//! What happens in a life, which depends only on its seed.

use std::time::Duration;

use anyhow::{Result, ensure};
use rand::{
    RngExt as _, SeedableRng as _,
    rngs::StdRng,
    seq::{IndexedRandom as _, SliceRandom as _},
};

/// Consecutive seeds take these in turn, so that few lives cover them all.
const ACCIDENTS: [Accident; 14] = [
    Accident::Nothing,
    Accident::NamespaceDeleted,
    Accident::ReleaseUninstalled,
    Accident::DefinitionDeleted,
    Accident::DeploymentDeleted(Cascade::Background),
    Accident::ScaledToZero,
    Accident::NamespaceTerminating,
    Accident::DatabaseDeleted,
    Accident::StatefulSetAndClaimsDeleted,
    Accident::DeploymentDeleted(Cascade::Orphan),
    Accident::AccountDeleted,
    Accident::LabelDeleted,
    Accident::DeploymentDeleted(Cascade::Foreground),
    Accident::NamespaceDeleted,
];

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) encrypts_secrets: bool,
    pub(crate) shape: Shape,
    pub(crate) accident: Accident,
    /// Whether the undelete names the object, in the cases in which its namespace would also do.
    pub(crate) selects_narrowly: bool,
    pub(crate) kill: Option<Kill>,
    pub(crate) aftermath: Vec<Change>,
}

/// How the applications of the lives differ.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Shape {
    pub(crate) web_replicas: u32,
    pub(crate) web_max_unavailable: u32,
    /// Of both StatefulSets that no operator owns.
    pub(crate) stateful_replicas: u32,
    /// Whether the operator's StatefulSets own their claims.
    pub(crate) databases_own_claims: bool,
    pub(crate) release_was_upgraded: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Accident {
    /// Only the controllers restart. These lives show that the oracle raises no false alarm.
    Nothing,
    NamespaceDeleted,
    /// The undelete begins while the pods of the namespace are still stopping.
    NamespaceTerminating,
    ReleaseUninstalled,
    /// One of the operator's two custom resources.
    DatabaseDeleted,
    DefinitionDeleted,
    DeploymentDeleted(Cascade),
    StatefulSetAndClaimsDeleted,
    AccountDeleted,
    /// Objects of many kinds, by their label.
    LabelDeleted,
    /// A StatefulSet that deletes the claims which it doesn't need.
    ScaledToZero,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cascade {
    Background,
    Foreground,
    Orphan,
}

/// When the first undelete is killed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Kill {
    AfterStart(Duration),
    /// The writes take so little of the command's time that a kill by the clock would rarely hit them.
    AfterFirstWrite(Duration),
}

/// What both copies go through after the undelete.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Change {
    UpgradeRelease,
    RollBackRelease,
    UndoRollout,
    RelabelPod,
    DeleteCoOwner(&'static str),
    Scale(&'static str, u32),
}

impl Plan {
    /// The plans of the seeds from `first` on whose accident has `name` in its own.
    pub(crate) fn all_from(first: u64, name: &str) -> Result<impl Iterator<Item = Self> + use<>> {
        let is_named = |accident: &Accident| format!("{accident:?}").contains(name);
        let wanted: Vec<_> = ACCIDENTS.into_iter().filter(is_named).collect();
        ensure!(!wanted.is_empty(), "{name} is none of {ACCIDENTS:?}");
        let turn = usize::try_from(first % ACCIDENTS.len() as u64)?;
        Ok((first..)
            .zip(ACCIDENTS.into_iter().cycle().skip(turn))
            .filter(move |(_, accident)| wanted.contains(accident))
            .map(|(seed, accident)| Self::new(seed, accident)))
    }

    fn new(seed: u64, accident: Accident) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        Self {
            seed,
            encrypts_secrets: rng.random_ratio(1, 3),
            shape: Shape {
                web_replicas: rng.random_range(2..=3),
                web_max_unavailable: rng.random_range(0..=1),
                stateful_replicas: rng.random_range(1..=2),
                databases_own_claims: rng.random(),
                release_was_upgraded: rng.random(),
            },
            accident,
            selects_narrowly: rng.random(),
            kill: match rng.random_range(0..6) {
                0 => Some(Kill::AfterStart(Duration::from_millis(
                    rng.random_range(0..10_000),
                ))),
                1 => Some(Kill::AfterFirstWrite(Duration::from_millis(
                    rng.random_range(0..20),
                ))),
                _ => None,
            },
            aftermath: aftermath(rng),
        }
    }
}

/// No change comes twice: a StatefulSet that shrinks and grows again would get any of the spare volumes.
fn aftermath(rng: &mut StdRng) -> Vec<Change> {
    let changes = [
        Change::UpgradeRelease,
        Change::RollBackRelease,
        Change::UndoRollout,
        Change::DeleteCoOwner(if rng.random() { "orders" } else { "users" }),
        Change::Scale("queue", if rng.random() { 0 } else { 3 }),
        Change::Scale("cache", if rng.random() { 0 } else { 3 }),
    ];
    let mut aftermath: Vec<_> = changes.sample(rng, 3).copied().collect();
    // This one makes the garbage collector look at a ReplicaSet's owner, so no life goes without it.
    aftermath.push(Change::RelabelPod);
    aftermath.shuffle(rng);
    aftermath
}
