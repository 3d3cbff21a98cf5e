//! Checks for options that are valid by themselves, but fail in the members' pods: cipher suites that don't suit TLS
//! for clients, and files that the container lacks. Pure.

use std::path::Path;

use api::{
    steward::{path, tls},
    v1alpha1::EtcdSpec,
};
use serde_json::{Map, Value};

use super::{OptionError, rules::token_setting};

/// Go's server of HTTP/2 refuses a list of cipher suites without one of these.
const HTTP2_SUITES: [&str; 2] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
];

/// Returns the name of the first converted option with which the members of this spec wouldn't serve.
pub(crate) fn check(options: &Map<String, Value>, spec: &EtcdSpec) -> Result<(), (String, OptionError)> {
    let refuse = |name: &str, rule| Err((name.to_owned(), OptionError::Refused(rule)));
    if let Some(Value::Array(suites)) = options.get("cipher-suites")
        && spec.etcd.client_url_tls.is_some()
        && !suites
            .iter()
            .filter_map(Value::as_str)
            .any(|suite| HTTP2_SUITES.contains(&suite))
    {
        return refuse(
            "cipher-suites",
            format!("needs {} for HTTP/2", HTTP2_SUITES.join(" or ")),
        );
    }
    let token = options
        .get("auth-token")
        .and_then(Value::as_str)
        .filter(|text| text.starts_with("jwt,"));
    let mut files = ["priv-key", "pub-key"]
        .into_iter()
        .filter_map(|key| token_setting(token?, key));
    if let Some(file) = files.find(|file| !may_exist(Path::new(file), spec)) {
        let rule = format!(
            "names {file}, which etcd's container doesn't contain: mount the file with spec.etcd.volumeMounts. If \
             the file comes from a custom image or an admission webhook, set spec.etcd.image: Druid then skips this \
             check"
        );
        return refuse("auth-token", rule);
    }
    Ok(())
}

/// Whether etcd's container may have this file. An image that the spec names may have any file outside of the folder of
/// the certificates.
fn may_exist(file: &Path, spec: &EtcdSpec) -> bool {
    let Ok(name) = file.strip_prefix(path::ETCD_TLS) else {
        let mounts = spec
            .etcd
            .volume_mounts
            .iter()
            .map(|mount| mount.mount_path.as_str());
        let mut folders = mounts.chain([path::DATA, path::RUN]);
        return spec.etcd_image().is_some() || folders.any(|folder| file.starts_with(folder));
    };
    match name.to_str().unwrap_or_default() {
        tls::CLIENT_CA | tls::CLIENT_SERVER_CERT | tls::CLIENT_SERVER_KEY => {
            spec.etcd.client_url_tls.is_some()
        }
        tls::PEER_CA | tls::PEER_CERT | tls::PEER_KEY => spec.etcd.peer_url_tls.is_some(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::model::extra_options::convert;

    #[test]
    fn options_have_to_suit_the_pod() {
        let tls = json!({"tlsCASecretRef": {"name": "ca"}, "serverTLSSecretRef": {"name": "server"}});
        let mounts = json!({"volumeMounts": [{"name": "jwt", "mountPath": "/mnt/jwt"}]});
        let specs = [mounts, json!({"clientUrlTls": tls}), json!({"image": "own"})]
            .map(|etcd| serde_json::from_value::<EtcdSpec>(json!({"replicas": 1, "etcd": etcd})).unwrap());
        for (name, value, expected) in [
            (
                "cipher-suites",
                "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
                [true, false, true],
            ),
            ("cipher-suites", HTTP2_SUITES[0], [true; 3]),
            ("auth-token", "jwt,priv-key=/typo", [false, false, true]),
            ("auth-token", "jwt,priv-key=/mnt/jwt/key", [true, false, true]),
            ("auth-token", "jwt,pub-key=/var/etcd/tls/typo", [false; 3]),
            (
                "auth-token",
                "jwt,priv-key=/var/etcd/tls/client-server.key",
                [false, true, false],
            ),
            ("auth-token", "jwt,priv-key=/var/etcd/data/key", [true; 3]),
        ] {
            let mut options = Map::new();
            options.insert(name.to_owned(), convert(name, value, None).unwrap());
            assert_eq!(
                specs.each_ref().map(|spec| check(&options, spec).is_ok()),
                expected,
                "{value}"
            );
        }
    }
}
