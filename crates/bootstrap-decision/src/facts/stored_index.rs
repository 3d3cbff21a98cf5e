//! How far a member's Raft log was stored at its last heartbeat. The index is kept in the member's Lease, so it
//! survives whatever happens to the volume. If the log on the volume ends before that index, the volume was rolled back
//! to an earlier state, and has lost entries that the member acknowledged.

use std::{fmt, str::FromStr};

use api::v1alpha1::EtcdMemberStatus;
use etcd_storage::validate::DataDir;

/// The index of a log entry that is known to be stored, with the member and the cluster whose log it is. The
/// text form is `<memberID>:<clusterID>:<index>`, with the IDs in hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredIndex {
    pub member_id: String,
    pub cluster_id: String,
    pub index: u64,
}

impl StoredIndex {
    /// The newest index that etcd has reported, which it may not have stored yet.
    pub fn reported(status: &EtcdMemberStatus) -> Option<Self> {
        Some(Self {
            member_id: status.id.clone()?,
            cluster_id: status.cluster_id.clone()?,
            index: u64::try_from(status.raft_index?).ok()?,
        })
    }

    /// Whether both are indexes in the log of the same member of the same cluster.
    pub fn is_same_log(&self, other: &Self) -> bool {
        (&self.member_id, &self.cluster_id) == (&other.member_id, &other.cluster_id)
    }

    /// Whether this index refers to the log in `data_dir`: the member ID and the cluster ID both match.
    pub(crate) fn is_of(&self, data_dir: &DataDir) -> bool {
        let (member, cluster) = (data_dir.member_id, data_dir.cluster_id);
        member.is_some_and(|id| id.to_string() == self.member_id)
            && cluster.is_some_and(|id| id.to_string() == self.cluster_id)
    }
}

impl fmt::Display for StoredIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.member_id, self.cluster_id, self.index)
    }
}

impl FromStr for StoredIndex {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut parts = text.split(':');
        let (Some(member), Some(cluster), Some(index), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(());
        };
        Ok(Self {
            member_id: member.to_owned(),
            cluster_id: cluster.to_owned(),
            index: index.parse().map_err(|_| ())?,
        })
    }
}

#[cfg(test)]
mod tests {
    use etcd_storage::cluster::Id;

    use super::*;

    #[test]
    fn parses_its_own_text_form() {
        let stored: StoredIndex = "1f:c0:7".parse().unwrap();
        assert_eq!((stored.to_string().as_str(), stored.index), ("1f:c0:7", 7));
        for text in ["", "1f:c0", "1f:c0:x", "1f:c0:7:8", "1f:c0:-1"] {
            assert!(text.parse::<StoredIndex>().is_err(), "{text}");
        }
        let data_dir = |member, cluster| DataDir {
            member_id: Some(Id(member)),
            cluster_id: Some(Id(cluster)),
            ..DataDir::default()
        };
        assert!(stored.is_of(&data_dir(0x1f, 0xc0)));
        assert!(!stored.is_of(&data_dir(0x1e, 0xc0)) && !stored.is_of(&data_dir(0x1f, 0xc1)));
        assert!(!stored.is_of(&DataDir::default()));
    }
}
