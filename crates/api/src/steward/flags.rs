//! Turns an Etcd into flags of the steward's command line, for Jobs and `druidctl`. The flags of retention are in
//! [`crate::retention`].

use kube::ResourceExt as _;

use super::{path::CLIENT_TLS, tls};
use crate::v1alpha1::{Etcd, StoreProvider, StoreSpec};

/// Where a store is. Credentials and keys need no flags: the environment of the container names them.
pub fn store_flags(store: &StoreSpec) -> Vec<String> {
    prefixed_store_flags("", store)
}

/// Like [`store_flags`], for a command with several stores: `source-` gives `--source-store-provider`, and so on.
/// `--allow-http` gets no prefix, because it holds for all stores.
pub fn prefixed_store_flags(name_prefix: &str, store: &StoreSpec) -> Vec<String> {
    let provider = store.provider().ok().flatten();
    let mut flags = Vec::new();
    for (name, value) in [
        ("provider", provider.map(StoreProvider::as_str)),
        ("container", store.container()),
        ("prefix", Some(store.portable_prefix())),
        ("endpoint", store.endpoint_override.as_deref()),
    ] {
        if let Some(value) = value {
            flags.push(format!("--{name_prefix}store-{name}={value}"));
        }
    }
    if store.is_plain_http() {
        flags.push("--allow-http".to_owned());
    }
    flags
}

/// Selects the backups of this Etcd: its prefix may also hold those of other clusters.
pub fn own_backups_flag(etcd: &Etcd) -> Option<String> {
    etcd.uid().map(|uid| format!("--etcd-uid={uid}"))
}

/// The files with which the steward connects to etcd. etcdctl has the same flags.
pub fn client_tls_flags() -> Vec<String> {
    vec![
        format!("--cacert={CLIENT_TLS}/{}", tls::CLIENT_CA),
        format!("--cert={CLIENT_TLS}/{}", tls::CLIENT_CERT),
        format!("--key={CLIENT_TLS}/{}", tls::CLIENT_KEY),
    ]
}
