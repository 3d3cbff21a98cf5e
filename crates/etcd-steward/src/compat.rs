//! Reads the pods, Leases, records and volumes that earlier releases have left.

use std::path::Path;

use api::steward::path::CLIENT_TLS;
use k8s_openapi::api::coordination::v1::Lease;
use kube::ResourceExt as _;
use snapstore::lineage::Lineage;

/// The folder with the steward's client certificate for etcd. Pods of release 304eeaf lack the usual mount, and have
/// that certificate in the folder `of_etcd`, among etcd's own.
pub(crate) fn client_tls_folder<'a>(configured: &'a Path, of_etcd: &'a Path) -> &'a Path {
    if configured == Path::new(CLIENT_TLS) && matches!(configured.try_exists(), Ok(false)) {
        of_etcd
    } else {
        configured
    }
}

/// Whether a Lease was restored from a backup of the namespace. Earlier stewards put no UID of the Etcd into the Lease,
/// but only a copy can have been created after its last heartbeat.
pub(crate) fn is_copied_lease(lease: &Lease) -> bool {
    let renewed = lease.spec.as_ref().and_then(|spec| spec.renew_time.as_ref());
    renewed
        .zip(lease.creation_timestamp())
        .is_some_and(|(renewed, created)| renewed.0 < created.0)
}

/// The lineage of a volume of a release up to 0.2.0, which recorded only the IDs of the cluster and of the previous
/// one.
pub(crate) fn lineage_of_volume(cluster: Option<&str>, previous: Option<&str>) -> Lineage {
    cluster.into_iter().chain(previous).collect()
}
