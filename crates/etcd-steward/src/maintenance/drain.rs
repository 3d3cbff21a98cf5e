//! The caller's side of a drain: keeps clients away from a member that is about to be defragmented.
//!
//! The member's own steward does the work. A request for a drain expires unless it is repeated, so that a caller that
//! has crashed can't keep a pod out of the client Service.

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

/// Whether an etcd with these options finishes its in-flight requests when it is drained. With TLS, it waits for them
/// only if the JSON gateway is on: see docs/design/0048-draining.md.
pub(super) fn stops_gracefully(options: &Map<String, Value>) -> bool {
    let urls = options.get("listen-client-urls").and_then(Value::as_str);
    let has_tls = urls.is_some_and(|urls| urls.contains("https://"));
    !has_tls || options.get("enable-grpc-gateway") == Some(&Value::Bool(true))
}

/// A guard that keeps a member drained. The member gets clients again when the guard is dropped.
pub(super) struct Drained {
    _release: DropGuard,
}

/// Drains a member, and returns when its clients have left or it is clear that they won't.
///
/// The drain is best effort: the member's steward may refuse, or not answer. The clients then stay
/// connected, and wait until the defragmentation ends.
pub(super) async fn drain(context: &MemberContext, member: &str) -> Drained {
    let (context, member) = (context.clone(), member.to_owned());
    let (release, (settle, settled)) = (CancellationToken::new(), oneshot::channel::<()>());
    let drained = Drained {
        _release: release.clone().drop_guard(),
    };
    tokio::spawn(async move {
        let mut settle = Some(settle);
        while !release.is_cancelled() {
            let state = ask(&context, &member, DrainRequest { release: false }).await;
            // The first answer other than `Draining` drops the sender, which lets `drain` return. After a successful
            // drain, the loop goes on to renew the request.
            if !matches!(state, Ok(DrainState::Draining)) && settle.take().is_some() {
                info!(
                    member,
                    ?state,
                    "asked a member to move its clients to the other members"
                );
                if !matches!(state, Ok(DrainState::Drained)) {
                    break;
                }
            }
            release.run_until_cancelled(sleep(POLL_INTERVAL)).await;
        }
        // If the release fails, the request expires by itself.
        let _ = ask(&context, &member, DrainRequest { release: true }).await;
    });
    let _ = settled.await;
    drained
}

async fn ask(context: &MemberContext, member: &str, request: DrainRequest) -> anyhow::Result<DrainState> {
    if member == context.member.name {
        return Ok(context.etcd.drain.change_request(request.release));
    }
    // A foreign voter has no steward.
    let Some(member) = context.other_members().find(|other| other.name == member) else {
        return Ok(DrainState::Skipped);
    };
    let asking = async {
        let mut client = MembersServiceClient::new(connect(context, member).await?);
        Ok(client.drain(request).await?.get_ref().state())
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
