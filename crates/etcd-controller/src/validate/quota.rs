//! Checks that the databases fit a lower quota. If one didn't, etcd would refuse all writes as soon as it has that
//! quota.

use std::sync::Arc;

use api::{quantity, v1alpha1::EtcdMember};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt as _;

use crate::{
    model::{config_files::etcd_options, error::ValidateError},
    objects::read::dereference::Referenced,
};

/// Refuses a quota that is lower than the applied one and than a member's database. A database that has grown to the
/// applied quota must not prevent other changes.
pub(super) fn check_change(referenced: &Referenced, wanted: u64) -> Result<(), ValidateError> {
    // This decodes the files of all members, so it is asked last.
    let is_lowered = || {
        let applied = referenced.applied_config.as_ref().and_then(applied_quota);
        applied.is_some_and(|applied| wanted < applied)
    };
    check_fit(&referenced.formed_members, wanted)
        .or_else(|error| if is_lowered() { Err(error) } else { Ok(()) })
}

/// Checks that each member's database is smaller than the quota.
pub(crate) fn check_fit(members: &[Arc<EtcdMember>], quota: u64) -> Result<(), ValidateError> {
    let sizes = members.iter().filter_map(|member| {
        let size = quantity::bytes(member.status.as_ref()?.db_size.as_ref()?).ok()?;
        Some((size, member))
    });
    match sizes.max_by_key(|(size, _)| *size) {
        Some((size, member)) if size >= quota => Err(too_low(member, size, quota)),
        _ => Ok(()),
    }
}

fn too_low(member: &EtcdMember, size: u64, wanted: u64) -> ValidateError {
    ValidateError::QuotaTooLow {
        quota: quantity::from_bytes(wanted).0,
        member: member.name_any(),
        size: quantity::from_bytes(size).0,
    }
}

/// The quota in the configuration that was last applied. While pods are replaced, the highest that a member may have.
fn applied_quota(config: &ConfigMap) -> Option<u64> {
    let files = config.data.as_ref()?.values();
    let quotas = files.filter_map(|text| etcd_options(text)?.get("quota-backend-bytes")?.as_u64());
    quotas.max()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn referenced(quota: u64, db_sizes: &[Option<&str>]) -> Referenced {
        let options = json!({"name": "main-0", "quota-backend-bytes": quota}).to_string();
        let data = json!({"data": {"steward.yaml": "{}", "etcd-main-0.yaml": options}});
        let member = |(ordinal, size): (usize, Option<&str>)| {
            let status = json!({"clusterID": "c1", "dbSize": size});
            let member = json!({"metadata": {"name": format!("main-{ordinal}")}, "status": status});
            Arc::new(serde_json::from_value(member).unwrap())
        };
        Referenced {
            formed_members: db_sizes.iter().copied().enumerate().map(member).collect(),
            applied_config: Some(serde_json::from_value(data).unwrap()),
            ..Referenced::default()
        }
    }

    #[test]
    fn a_lower_quota_must_exceed_every_database() {
        for (applied, db_sizes, wanted, is_refused) in [
            (80, &[Some("30Mi"), Some("50Mi"), None] as &[_], 51, false),
            (80, &[Some("30Mi"), Some("50Mi"), None], 50, true),
            (80, &[Some("30Mi"), Some("50Mi"), None], 100, false),
            (80, &[None], 16, false),
            (80, &[], 16, false),
            // The database is full already.
            (50, &[Some("51Mi")], 50, false),
            (50, &[Some("51Mi")], 60, false),
        ] {
            let result = check_change(&referenced(applied * MIB, db_sizes), wanted * MIB);
            let error = result.err().map(|error| error.to_string());
            assert_eq!(error.is_some(), is_refused, "{applied} {db_sizes:?} {wanted}");
            if let Some(error) = error {
                assert!(error.contains("main-1 is 50Mi"), "{error}");
            }
        }
        assert!(
            check_change(&Referenced::default(), 1).is_ok(),
            "nothing is applied"
        );
    }
}
