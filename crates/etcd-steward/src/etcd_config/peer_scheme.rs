//! Guards the scheme, `http` or `https`, with which etcd serves its peers. See docs/design/0023-switching-peer-tls.md.
//!
//! # Invariants
//!
//! - etcd is started only with the scheme that the cluster has recorded in its peer URLs. Otherwise its peers can't
//!   reach it, and a rollout would cost the quorum.
//! - The recorded scheme changes only while all members can reach peers of both schemes.
//!
//! # Example
//!
//! The cluster has recorded `http://main-0:2380`, and the mounted configuration listens on `https`. If that
//! configuration doesn't have `mixedPeerSchemes`, the steward refuses it. If it does, the steward updates the member's
//! peer URLs in its turn, and restarts etcd. Should etcd restart before that for another reason, it is started with
//! `http`.

use serde_json::{Map, Value};

use super::{scheme_of, with_scheme};

/// The configuration has another scheme for peers than the cluster has recorded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster has recorded {recorded} for the peer URLs of its members, but the configuration uses \
     {configured}, and the members aren't all configured for a switch between the two schemes. etcd isn't \
     started with this configuration: {} spec.etcd.peerUrlTls",
    if recorded == "https" { "put back" } else { "remove" }
)]
pub struct PeerSchemeMismatch {
    recorded: String,
    configured: String,
}

/// Fails if none of the recorded peer URLs has the configured scheme. Passes if either side is unknown.
pub fn check_peer_scheme(recorded: &[String], configured: Option<&str>) -> Result<(), PeerSchemeMismatch> {
    let Some(configured) = configured else {
        return Ok(());
    };
    let mut schemes = recorded.iter().filter_map(|url| scheme_of(url)).peekable();
    match schemes.peek().copied() {
        Some(first) if !schemes.any(|scheme| scheme == configured) => Err(PeerSchemeMismatch {
            recorded: first.to_owned(),
            configured: configured.to_owned(),
        }),
        _ => Ok(()),
    }
}

/// The scheme of the recorded peer URLs, if it isn't the configured one.
pub fn other_recorded_scheme<'a>(recorded: &'a [String], configured: Option<&str>) -> Option<&'a str> {
    check_peer_scheme(recorded, configured).err()?;
    recorded.iter().find_map(|url| scheme_of(url))
}

/// Has the configuration serve peers with another scheme.
pub fn set_peer_scheme(config: &mut Map<String, Value>, scheme: &str) {
    const OPTION: &str = "listen-peer-urls";
    let Some(urls) = config.get(OPTION).and_then(Value::as_str) else {
        return;
    };
    let changed: Vec<_> = urls.split(',').map(|url| with_scheme(url, scheme)).collect();
    config.insert(OPTION.to_owned(), Value::from(changed.join(",")));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_of_all_peer_urls_changes() {
        let config = serde_json::json!({"listen-peer-urls": "https://0.0.0.0:2380,https://[::]:2380"});
        let mut config = config.as_object().unwrap().clone();
        set_peer_scheme(&mut config, "http");
        assert_eq!(config["listen-peer-urls"], "http://0.0.0.0:2380,http://[::]:2380");
        let recorded = ["http://a:1".to_owned()];
        assert_eq!(other_recorded_scheme(&recorded, Some("https")), Some("http"));
        assert_eq!(other_recorded_scheme(&recorded, Some("http")), None);
        assert_eq!(other_recorded_scheme(&[], Some("https")), None);
    }

    #[test]
    fn refuses_another_scheme_than_the_recorded_one() {
        for (recorded, configured, expected) in [
            (vec![], Some("https"), true),
            (vec!["http://a:1"], None, true),
            (vec!["http://a:1"], Some("http"), true),
            (vec!["http://a:1"], Some("https"), false),
            (vec!["https://a:1", "https://b:1"], Some("http"), false),
            (vec!["https://a:1"], Some("https"), true),
            // Somebody has switched half of the cluster by hand.
            (vec!["http://a:1", "https://b:1"], Some("https"), true),
        ] {
            let urls: Vec<_> = recorded.iter().map(|url| (*url).to_owned()).collect();
            let result = check_peer_scheme(&urls, configured);
            assert_eq!(result.is_ok(), expected, "{recorded:?} {configured:?}");
            if let Err(mismatch) = result {
                let text = mismatch.to_string();
                assert!(
                    text.contains("recorded http") && text.contains("peerUrlTls"),
                    "{text}"
                );
            }
        }
    }
}
