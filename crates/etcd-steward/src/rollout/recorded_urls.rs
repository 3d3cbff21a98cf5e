//! The peer URLs that the cluster has recorded for this member. Their scheme must be the one with which etcd serves
//! its peers.

use etcd_client::{Member, MemberListResponse};
use tracing::info;

use crate::{
    etcd::{CALL_TIMEOUT, Consistency, EtcdError, call, list_members},
    member::MemberContext,
};

/// The peer URLs that the cluster has recorded for this member, according to its own etcd or else another member. If
/// none answers, returns the URLs at which etcd was started to listen.
pub(super) async fn recorded_peer_urls(context: &MemberContext) -> Vec<String> {
    let id = context.member_id();
    let is_own = |member: &&Member| Some(member.id()) == id || member.name() == context.member.name;
    let own_urls = |listed: &MemberListResponse| {
        let own = listed.members().iter().find(is_own);
        own.map(|own| own.peer_urls().to_vec())
    };
    let query_local = async {
        let mut client = context.connector.local().await?;
        list_members(&mut client, Consistency::Local).await
    };
    if let Some(urls) = query_local.await.ok().and_then(|listed| own_urls(&listed)) {
        return urls;
    }
    let lists_own = |listed: &MemberListResponse| own_urls(listed).is_some();
    let listed = context.listed_by_others(Consistency::Local, lists_own);
    if let Ok(Some((_, listed))) = listed.await {
        return own_urls(&listed).unwrap_or_default();
    }
    let running = context.connector.running.as_ref();
    let urls = running.and_then(|running| running.option("listen-peer-urls"));
    urls.iter()
        .filter_map(|urls| urls.as_str())
        .map(str::to_owned)
        .collect()
}

/// Updates this member's peer URLs in the cluster to the configured ones. The other members use them from then on, so
/// etcd has to be restarted at once.
pub(super) async fn update_peer_urls(context: &MemberContext) -> Result<(), EtcdError> {
    let mut client = context.connector.local().await?;
    let Some(id) = context.member_id() else {
        return Ok(());
    };
    let urls = context.member.peer_urls.clone();
    info!(?urls, "switching the scheme of this member's peer URLs");
    let updating = client.member_update(id, urls);
    call("update the peer URLs", CALL_TIMEOUT, updating).await?;
    Ok(())
}
