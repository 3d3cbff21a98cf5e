//! Keeps clients away from a member that is about to pause, by asking its steward again and again.

use std::time::Duration;

use steward_proto::v1::{DrainRequest, DrainState, members_service_client::MembersServiceClient};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::info;

use crate::member::{MemberContext, peer_stewards::connect};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The member gets clients again when this is dropped.
pub(super) struct Drained {
    _release: DropGuard,
}

/// Returns when the clients have left the member, or won't: its steward may refuse, be too old, or not answer. Then they wait
/// for the end of the pause.
pub(super) async fn drain(context: &MemberContext, member: &str) -> Drained {
    let (context, member) = (context.clone(), member.to_owned());
    let (release, (settle, settled)) = (CancellationToken::new(), oneshot::channel::<()>());
    let drained = Drained {
        _release: release.clone().drop_guard(),
    };
    tokio::spawn(async move {
        let mut settle = Some(settle);
        while !release.is_cancelled() {
            let state = ask(&context, &member, false).await;
            if !matches!(state, Ok(DrainState::Draining)) && settle.take().is_some() {
                info!(member, ?state, "asked for the clients of a member to be moved");
                if !matches!(state, Ok(DrainState::Drained)) {
                    break;
                }
            }
            release.run_until_cancelled(sleep(POLL_INTERVAL)).await;
        }
        // If this fails, the request expires.
        let _ = ask(&context, &member, true).await;
    });
    let _ = settled.await;
    drained
}

async fn ask(context: &MemberContext, member: &str, release: bool) -> anyhow::Result<DrainState> {
    if member == context.member.name {
        return Ok(context.etcd.drain.change_request(release));
    }
    // A foreign voter has no steward.
    let Some(member) = context.other_members().find(|other| other.name == member) else {
        return Ok(DrainState::Skipped);
    };
    let asking = async {
        let mut client = MembersServiceClient::new(connect(context, member).await?);
        Ok(client.drain(DrainRequest { release }).await?.get_ref().state())
    };
    timeout(CALL_TIMEOUT, asking).await?
}
