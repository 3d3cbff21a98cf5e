//! Keeps clients away from a member that is about to pause, by asking its steward again and again.

use std::time::Duration;

use serde_json::{Map, Value};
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

/// Whether an etcd with these options finishes the requests that are under way when it is drained. With TLS, only the gateway
/// makes it wait for them: see docs/design/0048-draining.md.
pub(super) fn stops_gracefully(options: &Map<String, Value>) -> bool {
    let urls = options.get("listen-client-urls").and_then(Value::as_str);
    let has_tls = urls.is_some_and(|urls| urls.contains("https://"));
    !has_tls || options.get("enable-grpc-gateway") == Some(&Value::Bool(true))
}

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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn with_tls_only_the_gateway_makes_a_stop_graceful() {
        for (scheme, gateway, expected) in [
            ("http", false, true),
            ("http", true, true),
            ("https", false, false),
            ("https", true, true),
        ] {
            let options = json!({"listen-client-urls": format!("{scheme}://0.0.0.0:2379"), "enable-grpc-gateway": gateway});
            assert_eq!(
                stops_gracefully(options.as_object().unwrap()),
                expected,
                "{options}"
            );
        }
    }
}
