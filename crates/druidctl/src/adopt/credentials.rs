//! The old members' password and the keys of their tokens, and the Secret that makes the Etcd independent of theirs. Pure.

use std::collections::BTreeMap;

use api::v1alpha1::Etcd;
use k8s_openapi::ByteString;
use serde_json::{Value, json};

use super::source::Source;

pub(super) const TOKEN_VOLUME: &str = "token-keys";
const TOKEN_FOLDER: &str = "/mnt/token-keys";
const TOKEN_KEYS: [&str; 2] = ["priv-key", "pub-key"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Token {
    Simple,
    Jwt,
}

impl Token {
    /// The type that a value of the option `auth-token` asks for.
    pub(super) fn of_option(option: Option<&str>) -> Self {
        if option.is_some_and(|option| option.starts_with("jwt")) {
            Self::Jwt
        } else {
            Self::Simple
        }
    }
}

/// The name doesn't depend on that of the Etcd, which users change in the printed manifest.
pub(super) fn secret_name(source: &Source) -> String {
    format!("{}-adopted", source.name)
}

/// The Secret with the old members' password and keys. Helm deletes the originals with their chart.
pub(super) fn secret(source: &Source) -> Value {
    let login = source
        .root_password()
        .map(|password| [("username", "root"), ("password", password)]);
    let keys = token_keys(source).filter_map(|(key, path)| Some((key, source.file(path)?)));
    let entries = keys.chain(login.into_iter().flatten());
    let data: BTreeMap<_, _> = entries
        .map(|(key, value)| (key, ByteString(value.into())))
        .collect();
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": secret_name(source)}, "data": data})
}

/// Whether the Etcd refers to the Secret.
pub(super) fn are_needed(source: &Source, etcd: &Etcd) -> bool {
    let mounted = etcd
        .spec
        .volumes
        .iter()
        .filter_map(|volume| volume.secret.as_ref()?.secret_name.as_ref());
    let login = etcd
        .spec
        .etcd
        .auth_secret_ref
        .as_ref()
        .and_then(|secret| secret.name.as_ref());
    mounted.chain(login).any(|name| *name == secret_name(source))
}

/// The settings of `auth-token` that name a key, each with the path of that.
pub(super) fn token_keys(source: &Source) -> impl Iterator<Item = (&str, &str)> {
    let settings = source.option("auth-token").unwrap_or_default().split(',');
    settings
        .filter_map(|setting| setting.split_once('='))
        .filter(|(key, _)| TOKEN_KEYS.contains(key))
}

/// A value of `auth-token` with the copies in place of the keys. With the same keys, the JWTs that clients have stay valid.
pub(super) fn with_copied_keys(option: &str) -> String {
    let settings = option.split(',').map(|setting| match setting.split_once('=') {
        Some((key, _)) if TOKEN_KEYS.contains(&key) => format!("{key}={TOKEN_FOLDER}/{key}"),
        _ => setting.to_owned(),
    });
    settings.collect::<Vec<_>>().join(",")
}

/// Mounts the copied keys if the spec's `auth-token` names them. Volumes of the user's file stay beside them.
pub(super) fn mount_keys(source: &Source, spec: &mut Value) {
    let option = spec["etcd"]["extraOptions"]["auth-token"].as_str();
    let keys: Vec<_> = token_keys(source)
        .map(|(key, _)| json!({"key": key, "path": key}))
        .collect();
    if keys.is_empty() || !option.is_some_and(|option| option.contains(TOKEN_FOLDER)) {
        return;
    }
    let add = |list: &mut Value, item: Value| match list {
        Value::Null => *list = json!([item]),
        Value::Array(items) if items.iter().all(|other| other["name"] != TOKEN_VOLUME) => items.push(item),
        _ => {}
    };
    let secret = json!({"secretName": secret_name(source), "items": keys, "defaultMode": 0o440});
    add(
        &mut spec["volumes"],
        json!({"name": TOKEN_VOLUME, "secret": secret}),
    );
    add(
        &mut spec["etcd"]["volumeMounts"],
        json!({"name": TOKEN_VOLUME, "mountPath": TOKEN_FOLDER, "readOnly": true}),
    );
}
