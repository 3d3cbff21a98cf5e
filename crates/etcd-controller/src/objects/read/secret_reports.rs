//! Notices changes of Secrets through the members' reports.
//!
//! This controller may not watch Secrets. But kubelets watch the Secrets that pods mount, and etcd refuses an outdated
//! password. So when a member reports another hash or a refused login, the Secrets are read again.

use std::{collections::BTreeSet, sync::Arc};

use api::{
    conditions::member::LOGIN_ACCEPTED,
    v1alpha1::{Etcd, EtcdMember, EtcdMemberStatus, find_condition},
};
use kube::{Resource, ResourceExt as _};

use crate::model::per_etcd::PerEtcd;

/// The hash of the stewards' Secret in a pod, why etcd refuses the login in it, and which previous login it can lose.
pub(crate) type SecretReport = (Option<String>, Option<String>, Option<String>);

pub(crate) fn secret_report(status: &EtcdMemberStatus) -> SecretReport {
    let refusal = find_condition(&status.conditions, LOGIN_ACCEPTED);
    (
        status.observed_secret_hash.clone(),
        refusal.map(|refusal| refusal.reason.clone()),
        status.superseded_login_id.clone(),
    )
}

/// The reports that the last reconcile of each Etcd has seen, by its UID.
#[derive(Clone, Default)]
pub(crate) struct SecretReports(PerEtcd<BTreeSet<SecretReport>>);

impl SecretReports {
    /// Whether a member reports something that none did at the last call. The first reports of a cluster don't count.
    pub(crate) fn has_new_report(&self, etcd: &Etcd, members: &[Arc<EtcdMember>]) -> bool {
        let statuses = members.iter().filter_map(|member| member.status.as_ref());
        let reports: BTreeSet<_> = statuses.map(secret_report).collect();
        let before = self
            .0
            .lock()
            .insert(etcd.uid().unwrap_or_default(), reports.clone());
        before.is_some_and(|before| !before.is_empty() && !reports.is_subset(&before))
    }

    pub(crate) fn forget(&self, etcd: &impl Resource) {
        self.0.forget(&etcd.uid().unwrap_or_default());
    }
}
