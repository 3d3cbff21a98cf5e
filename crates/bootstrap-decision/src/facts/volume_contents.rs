//! What kind of data is on a member's volume, as the members' stewards tell one another while they start.

use std::fmt;

/// The data on a volume, as the steward of its member has found it since that steward was started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum VolumeContents {
    /// Not checked yet, or the check failed, or the steward doesn't answer.
    #[default]
    Unknown,
    /// There is no data.
    Empty,
    /// etcd was started without data, and doesn't answer yet. It may have stored the first members of its cluster.
    Starting,
    Damaged,
    /// The data is intact but inherited, and the backups are newer. It counts as unusable.
    Outdated,
    /// Intact data of the cluster with this ID, in hexadecimal.
    Intact(String),
    /// etcd runs on the data, in the cluster with this ID.
    Running(String),
}

impl VolumeContents {
    /// ID of the cluster that the data belongs to.
    pub fn cluster_id(&self) -> Option<&str> {
        match self {
            Self::Intact(id) | Self::Running(id) => Some(id),
            Self::Unknown | Self::Empty | Self::Starting | Self::Damaged | Self::Outdated => None,
        }
    }

    /// Whether the volume is empty, or was empty when its etcd was started.
    pub fn was_empty(&self) -> bool {
        matches!(self, Self::Empty | Self::Starting)
    }
}

/// Continues a sentence that begins with the member's name.
impl fmt::Display for VolumeContents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => f.write_str("hasn't reported what is on its volume"),
            Self::Empty => f.write_str("has no data"),
            Self::Starting => f.write_str("was started without data, and doesn't answer yet"),
            Self::Damaged => f.write_str("has damaged data"),
            Self::Outdated => f.write_str("has older data than the backups"),
            Self::Intact(cluster) => write!(f, "has data of cluster {cluster}"),
            Self::Running(cluster) => write!(f, "runs in cluster {cluster}"),
        }
    }
}
