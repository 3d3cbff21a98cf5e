//! Keeps an update of Druid from changing the options of a running etcd: the stewards of all clusters would restart it at
//! once, whatever the maintenance window and the limit of rollouts.

use api::{steward::FILE, takeover::CONFIG_FILE, v1alpha1::Etcd};
use k8s_openapi::api::core::v1::ConfigMap;

use crate::{cluster::EtcdOptions, operation::is_observed};

/// Release 304eeaf passed neither `backendBboltFreelistType` nor `enableProfiling` on to etcd. Its clusters get these options
/// when they wake up, or with a new spec that sets one of the fields.
pub(super) fn keep(options: &mut EtcdOptions, etcd: &Etcd, applied: Option<&ConfigMap>) {
    let mut files = applied
        .into_iter()
        .flat_map(|config| config.data.iter().flatten());
    let lacks_options = files.any(|(name, text)| {
        name != FILE
            && name != CONFIG_FILE
            && text.contains("data-dir")
            && !text.contains("backend-bbolt-freelist-type")
    });
    let is_set = etcd.spec.etcd.backend_bbolt_freelist_type.is_some() || options.serves_profiles;
    if lacks_options && (is_observed(etcd) || !is_set) {
        options.freelist_type = None;
        options.serves_profiles = false;
    }
}
