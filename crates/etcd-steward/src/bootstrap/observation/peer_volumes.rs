//! Asks the other members' stewards what data is on their volumes. When all members start at the same time,
//! no etcd can be asked, and earlier records don't say what is on the volumes now.

use std::time::Duration;

use api::steward::ClusterMember;
use etcd_storage::validate::DataDir;
use futures::future::join_all;
use steward_proto::v1::{GetVolumeRequest, Volume, VolumeData, members_service_client::MembersServiceClient};
use tokio::time::timeout;
use tracing::debug;

use crate::{
    bootstrap::decision::input::{DataState, PeerData},
    etcd::hex_id,
    member::{MemberContext, peer_stewards::connect},
    volume::contents::VolumeContents,
};

/// What the steward of one other member reports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PeerVolume {
    /// Name of the member.
    pub(super) member: String,
    pub(super) contents: VolumeContents,
    /// A Raft index that the member has applied in the cluster of `contents`.
    pub(super) applied_index: u64,
    /// The last revision of its database; 0 unless that is intact and not in use.
    pub(super) revision: i64,
}

/// Asks the stewards of all other members at once. The contents are unknown for those that don't answer in
/// time.
pub(super) async fn query_volumes(context: &MemberContext, limit: Duration) -> Vec<PeerVolume> {
    let queries = context.other_members().map(|member| async move {
        let volume = match timeout(limit, query_volume(context, member)).await {
            Ok(Ok(volume)) => volume,
            Ok(Err(error)) => {
                let error = format!("{error:#}");
                debug!(member = member.name, error, "its steward doesn't answer");
                Volume::default()
            }
            Err(_) => {
                debug!(member = member.name, ?limit, "its steward doesn't answer in time");
                Volume::default()
            }
        };
        PeerVolume {
            member: member.name.clone(),
            contents: contents_of(&volume, &context.cluster.uid, &member.name),
            applied_index: volume.raft_applied_index,
            revision: volume.revision,
        }
    });
    join_all(queries).await
}

async fn query_volume(context: &MemberContext, member: &ClusterMember) -> anyhow::Result<Volume> {
    let channel = connect(context, member).await?;
    let answer = MembersServiceClient::new(channel)
        .get_volume(GetVolumeRequest {})
        .await?;
    Ok(answer.into_inner().volume.unwrap_or_default())
}

/// The contents that a steward reports. Unknown unless it is the expected member's steward: an address may
/// lead anywhere.
fn contents_of(volume: &Volume, etcd_uid: &str, member: &str) -> VolumeContents {
    if volume.etcd_uid != etcd_uid || volume.member != member {
        return VolumeContents::Unknown;
    }
    let cluster_id = || Some(volume.cluster_id.clone()).filter(|id| !id.is_empty());
    match volume.data() {
        VolumeData::Unspecified => VolumeContents::Unknown,
        VolumeData::Empty => VolumeContents::Empty,
        VolumeData::Starting => VolumeContents::Starting,
        VolumeData::Damaged => VolumeContents::Damaged,
        VolumeData::Outdated => VolumeContents::Outdated,
        VolumeData::Intact => cluster_id().map_or(VolumeContents::Unknown, VolumeContents::Intact),
        VolumeData::Running => cluster_id().map_or(VolumeContents::Unknown, VolumeContents::Running),
    }
}

/// What other members' stewards get to know about this volume.
pub(super) fn own_contents(data: DataState, data_dir: Option<&DataDir>) -> VolumeContents {
    match data {
        DataState::Missing => VolumeContents::Empty,
        DataState::Damaged => VolumeContents::Damaged,
        DataState::Outdated => VolumeContents::Outdated,
        DataState::Valid if data_dir.is_some_and(|data_dir| data_dir.has_only_founders) => {
            VolumeContents::Starting
        }
        DataState::Valid
        | DataState::MemberRemoved
        | DataState::OtherCluster
        | DataState::Unconfirmed
        | DataState::StaleReplaceable
        | DataState::Stale
        | DataState::Ahead => data_dir
            .and_then(|data_dir| data_dir.cluster_id)
            .map_or(VolumeContents::Unknown, |id| VolumeContents::Intact(hex_id(id.0))),
        DataState::Locked | DataState::OtherMember | DataState::Unknown => VolumeContents::Unknown,
    }
}

/// Summarizes the reports for the decision.
pub(super) fn summarize(volumes: &[PeerVolume]) -> PeerData {
    let any = |matches: fn(&VolumeContents) -> bool| volumes.iter().any(|volume| matches(&volume.contents));
    if any(|contents| contents.cluster_id().is_some()) {
        PeerData::Usable
    } else if any(|contents| matches!(contents, VolumeContents::Unknown | VolumeContents::Starting)) {
        PeerData::Unknown
    } else if any(|contents| matches!(contents, VolumeContents::Damaged | VolumeContents::Outdated)) {
        PeerData::NoneUsable
    } else {
        PeerData::AllEmpty
    }
}

/// Whether one of the volumes has data of the cluster with this ID.
pub(super) fn have_data_of(volumes: &[PeerVolume], cluster: &str) -> bool {
    let mut volumes = volumes.iter();
    volumes.any(|volume| volume.contents.cluster_id() == Some(cluster))
}

/// Lists the reports for a message to users.
pub(super) fn describe(volumes: &[PeerVolume]) -> String {
    let volumes = volumes.iter();
    let texts: Vec<_> = volumes
        .map(|volume| format!("{} {}", volume.member, volume.contents))
        .collect();
    texts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::contents::VolumeContents::{Damaged, Empty, Intact, Running, Starting, Unknown};

    #[test]
    fn a_member_without_an_answer_may_have_data() {
        for (contents, expected) in [
            (vec![], PeerData::AllEmpty),
            (vec![Empty, Empty], PeerData::AllEmpty),
            (vec![Empty, Damaged], PeerData::NoneUsable),
            (vec![Damaged, Unknown], PeerData::Unknown),
            (vec![Empty, Starting], PeerData::Unknown),
            (vec![Unknown, Intact("a".into())], PeerData::Usable),
            (vec![Damaged, Running("a".into())], PeerData::Usable),
        ] {
            let volumes = contents.into_iter().map(|contents| PeerVolume {
                contents,
                ..PeerVolume::default()
            });
            let volumes: Vec<_> = volumes.collect();
            assert_eq!(summarize(&volumes), expected, "{volumes:?}");
        }
    }

    #[test]
    fn ignores_answers_of_other_members() {
        let volume = |uid: &str, member: &str, data: VolumeData, cluster: &str| Volume {
            etcd_uid: uid.into(),
            member: member.into(),
            data: data.into(),
            cluster_id: cluster.into(),
            ..Volume::default()
        };
        for (volume, expected) in [
            (volume("u", "m", VolumeData::Empty, ""), Empty),
            (volume("v", "m", VolumeData::Empty, ""), Unknown),
            (volume("u", "n", VolumeData::Empty, ""), Unknown),
            (volume("u", "m", VolumeData::Intact, "a"), Intact("a".into())),
            // Without an ID the data may be of any cluster.
            (volume("u", "m", VolumeData::Intact, ""), Unknown),
            (volume("", "", VolumeData::Unspecified, ""), Unknown),
        ] {
            assert_eq!(contents_of(&volume, "u", "m"), expected, "{volume:?}");
        }
    }
}
