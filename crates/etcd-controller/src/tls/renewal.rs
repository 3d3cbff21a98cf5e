//! Certificates are renewed even if the spec can't or mustn't be reconciled, because they expire all the same. Pure.

use api::{
    labels::annotation,
    v1alpha1::{BackupSpec, Etcd, EtcdConfig, EtcdSpec},
};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt as _;
use operator::apply::hash;

use super::peer_switch;
use crate::{cluster::PeerTls, observe::dereference::cluster_of};

/// The Etcd without anything that its certificates don't depend on, and that may be invalid.
pub(crate) fn only_tls_settings(etcd: &Etcd) -> Etcd {
    let (config, backup) = (&etcd.spec.etcd, &etcd.spec.backup);
    Etcd {
        metadata: etcd.metadata.clone(),
        spec: EtcdSpec {
            etcd: EtcdConfig {
                client_url_tls: config.client_url_tls.clone(),
                peer_url_tls: config.peer_url_tls.clone(),
                auth_secret_ref: config.auth_secret_ref.clone(),
                // Managed certificates of the peers name their hosts.
                additional_advertise_peer_urls: config.additional_advertise_peer_urls.clone(),
                ..EtcdConfig::default()
            },
            backup: BackupSpec {
                tls: backup.tls.clone(),
                ..BackupSpec::default()
            },
            replicas: etcd.spec.replicas,
            ..EtcdSpec::default()
        },
        status: etcd.status.clone(),
    }
}

/// Hash of the references to Secrets whose content is copied.
pub(crate) fn sources(etcd: &Etcd) -> String {
    let (config, backup) = (&etcd.spec.etcd, &etcd.spec.backup);
    hash(&(
        &config.client_url_tls,
        &config.peer_url_tls,
        &config.auth_secret_ref,
        &backup.tls,
    ))
}

/// Whether the members have their certificates from the Secrets that the spec names, by the configuration that was
/// applied last. While TLS between the peers is being switched, their certificates change together with that.
pub(crate) fn is_possible(etcd: &Etcd, applied: &ConfigMap) -> bool {
    let peer_tls = cluster_of(applied).map(|cluster| PeerTls::of(&cluster));
    applied.annotations().get(annotation::CERTIFICATE_SOURCES) == Some(&sources(etcd))
        && peer_tls == Some(peer_switch::wanted(etcd))
}
