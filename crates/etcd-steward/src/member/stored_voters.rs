//! The members as the database listed them when etcd was started. They serve two purposes:
//!
//! - They explain why an etcd that runs doesn't answer: it waits for a quorum of the voters in its own data. etcd can't
//!   say so itself, because it answers no client before it knows a leader.
//! - They show which entries an old release of etcd has left outdated in the database, for `peer_urls` to repair.

use std::collections::{BTreeMap, BTreeSet};

use api::{steward::ClusterConfig, v1alpha1::CauseType};
use etcd_storage::{schema::StoredMember, validate::DataDir};
use futures::future::join_all;
use tokio::sync::watch;

use super::quorum::Voters;
use crate::etcd::{Connector, has_address, hex_id};

/// The voters that the member's data listed when etcd was last started. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct StoredVoters(watch::Sender<VoterList>);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct VoterList {
    /// ID of this member.
    own_id: u64,
    /// The members that the database lists as learners, or with former peer URLs.
    outdated: Vec<StoredMember>,
    voters: Vec<StoredMember>,
}

impl StoredVoters {
    pub(crate) fn set(&self, data_dir: &DataDir) {
        let voters = data_dir.members.iter().filter(|member| !member.is_learner);
        let mut outdated = data_dir.members.clone();
        outdated.retain(|member| member.is_learner || data_dir.stored_with_old_urls.contains(&member.id));
        self.0.send_replace(VoterList {
            own_id: data_dir.member_id.map_or(0, |id| id.0),
            outdated,
            voters: voters.cloned().collect(),
        });
    }

    /// Forgets the members, because etcd is started on other data.
    pub(crate) fn clear(&self) {
        self.0.send_replace(VoterList::default());
    }

    /// Whether an update with `listed_urls` would repair the database's entry for a voter: the entry still says
    /// learner, or has former URLs. In the second case, `listed_urls` have to be the current ones. etcd 3.6 lists the
    /// former URLs from its database, and an update would spread them to the other members.
    pub(super) fn needs_rewrite(&self, id: u64, listed_urls: &[String]) -> bool {
        let list = self.0.borrow();
        let stored = list.outdated.iter().find(|member| member.id == id);
        stored.is_some_and(|member| member.is_learner || member.peer_urls == listed_urls)
    }

    /// To be called when etcd has stored the voter with this ID again.
    pub(super) fn mark_as_current(&self, id: u64) {
        self.0
            .send_modify(|list| list.outdated.retain(|member| member.id != id));
    }

    /// Describes the voters that are missing for a quorum: those that aren't wanted, or else those at whose
    /// peer URLs nothing listens. `None` if there are enough, or the voters aren't known.
    pub(super) async fn describe_missing_quorum(
        &self,
        connector: &Connector,
        wanted: &ClusterConfig,
    ) -> Option<MissingPeers> {
        let list = self.0.borrow().clone();
        if list.voters.len() < 2 {
            return None;
        }
        if let Some(text) = describe_unwanted_voters(&list.voters, wanted) {
            return Some(MissingPeers { text, cause: None });
        }
        let others = list.voters.iter().filter(|voter| voter.id != list.own_id);
        let peers = others.map(|voter| (display_name(voter), &voter.peer_urls[..]));
        let silent = SilentPeers::among(peers, connector).await;
        let voters = Voters {
            total: list.voters.len(),
            serving: list.voters.len() - silent.names.len(),
        };
        (!voters.have_quorum()).then(|| silent.describe("etcd waits for a quorum: "))
    }
}

/// Describes the wanted members, other than `own`, whose peer ports take no connection. `None` if all do.
pub(super) async fn describe_unreachable_peers(
    wanted: &ClusterConfig,
    own: &str,
    connector: &Connector,
) -> Option<MissingPeers> {
    let others = wanted.members.iter().filter(|member| member.name != own);
    let peers = others.map(|member| (member.name.clone(), &member.peer_urls[..]));
    let silent = SilentPeers::among(peers, connector).await;
    (!silent.names.is_empty()).then(|| silent.describe(""))
}

/// What keeps a member from a quorum.
#[derive(Debug, Clone)]
pub(super) struct MissingPeers {
    pub(super) text: String,
    pub(super) cause: Option<CauseType>,
}

/// The peers at none of whose URLs a process accepts a connection.
struct SilentPeers {
    names: Vec<String>,
    /// Whether the host of one of them resolves. Otherwise nothing is known about their ports.
    have_addresses: bool,
}

impl SilentPeers {
    async fn among(peers: impl Iterator<Item = (String, &[String])>, connector: &Connector) -> Self {
        let dials = peers.map(|(name, urls)| async move {
            let dials = join_all(urls.iter().map(|url| connector.is_listening(url)));
            let (dials, lookups) = tokio::join!(dials, join_all(urls.iter().map(|url| has_address(url))));
            (!dials.contains(&true)).then(|| (name, lookups.contains(&true)))
        });
        let silent: BTreeMap<_, _> = join_all(dials).await.into_iter().flatten().collect();
        Self {
            have_addresses: silent.values().any(|has_address| *has_address),
            names: silent.into_keys().collect(),
        }
    }

    fn describe(&self, introduction: &str) -> MissingPeers {
        let names = self.names.join(", ");
        let text = if self.have_addresses {
            format!("{introduction}this member can't connect to the peer port of {names}")
        } else {
            format!(
                "{introduction}this member can't resolve the names of {names}: their pods are missing, or \
                 DNS fails"
            )
        };
        let cause = self.have_addresses.then_some(CauseType::PeersUnreachable);
        MissingPeers { text, cause }
    }
}

/// Describes the case that a quorum is impossible, because too few of the voters are wanted.
fn describe_unwanted_voters(voters: &[StoredMember], wanted: &ClusterConfig) -> Option<String> {
    let wanted: BTreeSet<_> = wanted.members.iter().map(|member| member.name.as_str()).collect();
    let total = voters.len();
    let unwanted = voters
        .iter()
        .filter(|voter| !wanted.contains(voter.name.as_str()));
    let mut unwanted: Vec<_> = unwanted.map(display_name).collect();
    unwanted.sort();
    let voters = Voters {
        total,
        serving: total - unwanted.len(),
    };
    (!voters.have_quorum()).then(|| {
        format!(
            "etcd waits for a quorum that is impossible: its data lists {total} voters, but the Etcd's \
             replicas don't include {}. Set spec.replicas to {total} again, with the volumes of all members; \
             if those volumes are lost, recreate the cluster from its backups",
            unwanted.join(", ")
        )
    })
}

/// A member that has never started has no name yet.
fn display_name(voter: &StoredMember) -> String {
    if voter.name.is_empty() {
        hex_id(voter.id)
    } else {
        voter.name.clone()
    }
}

#[cfg(test)]
mod tests {
    use api::steward::ClusterMember;

    use super::*;

    fn voters(names: &[&str]) -> Vec<StoredMember> {
        let voters = names.iter().zip(1..).map(|(name, id)| StoredMember {
            id,
            name: (*name).to_owned(),
            ..StoredMember::default()
        });
        voters.collect()
    }

    fn wanted(names: &[&str]) -> ClusterConfig {
        let members = names.iter().map(|name| ClusterMember {
            name: (*name).to_owned(),
            ..ClusterMember::default()
        });
        ClusterConfig {
            members: members.collect(),
            ..ClusterConfig::default()
        }
    }

    #[test]
    fn names_unwanted_voters_when_the_rest_is_no_quorum() {
        for (stored, members, expected) in [
            (
                &["t1-0", "t1-1", "t1-2"][..],
                &["t1-0"][..],
                Some("don't include t1-1, t1-2."),
            ),
            (&["t1-0", "t1-1", "t1-2"], &["t1-0", "t1-2"], None),
            (&["t1-0", "t1-1"], &["t1-0"], Some("don't include t1-1.")),
            (&["t1-0", "", "t1-2"], &["t1-0"], Some("don't include 2, t1-2.")),
            (&["t1-0"], &["t1-0", "t1-1", "t1-2"], None),
        ] {
            let text = describe_unwanted_voters(&voters(stored), &wanted(members));
            assert_eq!(text.is_some(), expected.is_some(), "{text:?}");
            let text = text.unwrap_or_default();
            assert!(text.contains(expected.unwrap_or_default()), "{text}");
        }
    }

    #[tokio::test]
    async fn blames_a_port_only_if_a_peer_has_an_address() {
        let connector = Connector::plain("http://127.0.0.1:1");
        for (url, expected) in [
            ("http://127.0.0.1:1", Some(CauseType::PeersUnreachable)),
            ("", None),
        ] {
            let urls = [url.to_owned()];
            let peers = [("b".to_owned(), &urls[..])];
            let silent = SilentPeers::among(peers.into_iter(), &connector).await;
            assert_eq!(silent.describe("").cause, expected);
        }
    }

    #[tokio::test]
    async fn names_voters_that_nothing_listens_for() {
        let stored = StoredVoters::default();
        let connector = Connector::plain("http://127.0.0.1:1");
        let wanted = wanted(&["a", "b", "c"]);
        let missing = stored.describe_missing_quorum(&connector, &wanted).await;
        assert!(missing.is_none(), "{missing:?}");
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let up = format!("http://{}", listener.local_addr().unwrap());
        let down = "http://127.0.0.1:1".to_owned();
        for (urls, expected) in [([&down, &down], Some("b, c")), ([&up, &down], None)] {
            let mut voters = voters(&["a", "b", "c"]);
            for (voter, url) in voters.iter_mut().skip(1).zip(urls) {
                voter.peer_urls = vec![url.clone()];
            }
            stored.0.send_replace(VoterList {
                own_id: 1,
                outdated: Vec::new(),
                voters,
            });
            let missing = stored.describe_missing_quorum(&connector, &wanted).await;
            let text = missing.map(|missing| missing.text);
            assert_eq!(text.is_some(), expected.is_some(), "{text:?}");
            assert!(text.unwrap_or_default().contains(expected.unwrap_or_default()));
        }
    }
}
