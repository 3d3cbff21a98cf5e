//! Checks the URLs that become part of etcd's lists of members. Those lists have no quoting, so a `,` or `=` in a URL
//! could add a member.

use api::v1alpha1::{EtcdConfig, HttpUrl};

use crate::model::error::ValidateError;

pub(super) fn check(config: &EtcdConfig) -> Result<(), ValidateError> {
    check_urls(
        EtcdConfig::ADDITIONAL_CLIENT_URLS,
        config.additional_client_urls().all(),
    )?;
    check_urls(
        config.additional_peer_urls_field(),
        config.additional_peer_urls().all(),
    )?;
    let existing = config.bootstrap_with_existing_cluster.iter();
    let members = existing.flat_map(|cluster| &cluster.members);
    check_urls(
        "spec.etcd.bootstrapWithExistingCluster.members",
        members.flat_map(|member| &member.peer_urls),
    )
}

fn check_urls<'a>(
    field: &'static str,
    mut urls: impl Iterator<Item = &'a HttpUrl>,
) -> Result<(), ValidateError> {
    match urls.find(|url| !url.is_plain_address()) {
        Some(url) => Err(ValidateError::MemberUrl {
            field,
            url: url.to_string(),
        }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_url_is_one_address() {
        for (url, is_valid) in [
            ("https://etcd-0.example.org:2380", true),
            ("http://[fd00::1]:2380", true),
            ("http://a,b:2380", false),
            ("http://a=b:2380", false),
            ("http://a:2380?,b=http://c:2380", false),
            ("https://*.example.org:2380", false),
            ("https://a@b:2380", false),
        ] {
            let existing = json!({"members": [{"name": "a", "peerUrls": [url]}], "clientEndpoints": []});
            let urls = json!({"members": [{"name": "main-0", "urls": [url]}]});
            for config in [
                json!({"additionalAdvertisedURLs": {"clientURLs": urls}}),
                json!({"additionalAdvertisedURLs": {"peerURLs": urls}}),
                json!({"additionalAdvertisePeerURLs": [{"memberName": "main-0", "urls": [url]}]}),
                json!({"bootstrapWithExistingCluster": existing}),
            ] {
                assert_eq!(
                    check(&serde_json::from_value(config).unwrap()).is_ok(),
                    is_valid,
                    "{url}"
                );
            }
        }
    }
}
