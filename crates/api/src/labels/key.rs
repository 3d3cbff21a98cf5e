//! Declares each metadata key together with its entry in docs/reference/metadata.md.

/// A label, annotation, finalizer or readiness gate of Druid.
#[derive(Debug)]
pub struct Key {
    pub name: &'static str,
    /// The objects that have it.
    pub object: &'static str,
    pub writers: &'static [Actor],
    pub readers: &'static [Actor],
    pub meaning: &'static str,
}

/// Who writes or reads a [`Key`].
#[derive(Clone, Copy, Debug)]
pub enum Actor {
    User,
    EtcdController,
    Custodian,
    CompactionController,
    OpstaskController,
    Steward,
    Druidctl,
    Chart,
    Kubernetes,
    Controllers,
}

impl Actor {
    pub fn name(self) -> &'static str {
        match self {
            Self::User => "you",
            Self::EtcdController => "etcd-controller",
            Self::Custodian => "custodian",
            Self::CompactionController => "compaction-controller",
            Self::OpstaskController => "opstask-controller",
            Self::Steward => "steward",
            Self::Druidctl => "druidctl",
            Self::Chart => "chart",
            Self::Kubernetes => "Kubernetes",
            Self::Controllers => "controllers",
        }
    }
}

/// Defines a constant for each key, and `KEYS`. The doc comment is the meaning that users read.
macro_rules! keys {
    ($(
        $(#[doc = $meaning:literal])+
        $constant:ident = $name:literal, on $object:literal, by [$($writer:ident),+], for [$($reader:ident),+];
    )+) => {
        $($(#[doc = $meaning])+ pub const $constant: &str = $name;)+

        /// Druid's keys of this kind.
        pub const KEYS: &[$crate::labels::Key] = &[$($crate::labels::Key {
            name: $constant,
            object: $object,
            writers: &[$($crate::labels::Actor::$writer),+],
            readers: &[$($crate::labels::Actor::$reader),+],
            meaning: concat!($($meaning),+),
        }),+];
    };
}

pub(super) use keys;
