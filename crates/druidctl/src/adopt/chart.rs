//! Recognizes Bitnami's chart by the pods that it makes. Labels don't tell: an alias, a fork or `commonLabels` changes them. Pure.

use kube::ResourceExt as _;
use serde_json::json;

use super::source::Source;

/// The first version whose upgrades run the hook.
const FIRST_WITH_HOOK: u32 = 11;
/// The script with which a stopping pod removes its member, in the versions before the hook.
pub(super) const PRE_STOP_SCRIPT: &str = "/opt/bitnami/scripts/etcd/prestop.sh";

/// Whether an upgrade of the chart may call the pods by name, and remove all other members. In doubt it may.
pub(super) fn has_upgrade_hook(source: &Source) -> bool {
    let has_variable = |name: &str| source.container.env.iter().flatten().any(|one| one.name == name);
    let is_bitnamis = has_variable("ETCD_ON_K8S") || has_variable("MY_STS_NAME");
    let (name, major) = labelled_chart(source).unzip();
    let claims_hook = major >= Some(FIRST_WITH_HOOK);
    if !is_bitnamis {
        return claims_hook && name == Some("etcd");
    }
    // The `preStop` script and this variable belong to the versions before the hook. Users of later versions may add
    // the variable themselves, so it only counts if the label doesn't name such a version.
    let has_pre_stop = json!(source.container.lifecycle)
        .to_string()
        .contains(PRE_STOP_SCRIPT);
    let is_earlier = has_pre_stop || (has_variable("ETCD_INITIAL_CLUSTER_STATE") && !claims_hook);
    !is_earlier
}

/// The name and the major version in a label like `my-etcd-12.0.18-rc.1`.
fn labelled_chart(source: &Source) -> Option<(&str, u32)> {
    let label = source.set.labels().get("helm.sh/chart")?;
    let (name, major) = label.split_once('.')?.0.rsplit_once('-')?;
    Some((name, major.parse().ok()?))
}
