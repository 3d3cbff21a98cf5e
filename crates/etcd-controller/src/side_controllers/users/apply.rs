//! Applies all EtcdUsers of one Etcd: writes their Secrets, sends the list to a steward, and reports on each.

use std::{sync::Arc, time::Duration};

use api::{
    conditions::ALL_MEMBERS_READY,
    v1alpha1::{Condition, Etcd, EtcdMember, EtcdUser, KeyAccess},
};
use jiff::Timestamp;
use kube::{Resource as _, ResourceExt as _, api::ListParams};
use operator::request_error;
use process_basics::HasReason as _;
use reason_codes::Reason;
use steward_client::{locator::by_rank, members::apply_users};
use steward_proto::v1::{Access, ApplyUsersRequest, ApplyUsersResponse, Permission, User};

use super::{
    UsersOfEtcd, is_user_of,
    secret::{Secrets, secret_names},
    status::{self, Fault, report},
};
use crate::{
    model::progress::is_expected_failure,
    objects::{
        read::{secret_watch::Reader, watches::access_state},
        requests::beside,
    },
    validate::policy::check_user,
};

impl UsersOfEtcd {
    /// Applies all users. Goes on after the fault of one user, and returns the first fault. Without a fault, returns
    /// when a short-lived certificate has to be checked again.
    pub(super) async fn apply(
        &self,
        etcd: &Etcd,
        members: &[Arc<EtcdMember>],
        has_users: bool,
    ) -> Result<Option<Duration>, Fault> {
        let context = &self.context;
        let users = if has_users {
            self.list(etcd).await?
        } else {
            Vec::new()
        };
        if let Some(fault) = unavailable(etcd) {
            for user in &users {
                report(context, user, Err(&fault)).await?;
            }
            return Ok(None);
        }
        let watch = &self.caches.secret_watch;
        watch.follow(etcd, Reader::Users, &secret_names(etcd, &users));
        let mut secrets = Secrets::read(context, etcd, members).await;
        let mut written = Vec::new();
        let verdicts: Vec<_> = users.iter().map(|user| check_user(context, etcd, user)).collect();
        for (user, verdict) in users.iter().zip(&verdicts) {
            let secret = secrets.apply_for_user(user, verdict.is_ok()).await;
            if let Ok(Some(violations)) = verdict {
                let events = &context.events;
                events
                    .warning(
                        user,
                        "ApplyUsers",
                        Reason::PolicyWouldRefuse,
                        violations.warning(),
                    )
                    .await;
            }
            written.push(secret);
        }
        let gateway = secrets.apply_for_gateway().await;
        // A user whose Secret has a fault keeps its password, and gets its permissions.
        let passwords = written.iter().map(|written| written.clone().ok().flatten());
        let request = ApplyUsersRequest {
            users: users
                .iter()
                .zip(passwords)
                .zip(&verdicts)
                .map(|((user, password), verdict)| wanted(user, password, verdict.is_ok()))
                .collect(),
        };
        let applied = if has_users {
            self.call_steward(etcd, members, &request).await
        } else {
            Ok(ApplyUsersResponse::default())
        };
        let mut faults = Vec::new();
        for ((user, written), verdict) in users.iter().zip(&written).zip(verdicts) {
            // The steward's fault comes first, because it may be the reason why the Secret waits.
            let access = applied
                .as_ref()
                .and_then(|applied| written.as_ref().and(Ok(applied)));
            let deferred = access.ok().and_then(|applied| deferral(user, applied));
            let access = access.map(|applied| status::Access {
                is_enforced: applied.authentication_enabled,
                is_meant_to_be_enforced: etcd.spec.etcd.authentication == Some(true),
                needs_certificate: secrets.lack_certificates(),
            });
            let withheld = verdict
                .err()
                .map(|refusal| Fault::new(Reason::PolicyRefused, refusal.to_string()));
            let access = withheld.as_ref().or(deferred.as_ref()).map_or(access, Err);
            faults.extend(report(context, user, access).await.err());
            faults.extend(deferred);
        }
        faults.extend(applied.err());
        faults.extend(written.into_iter().filter_map(Result::err).chain(gateway.err()));
        faults
            .into_iter()
            .next()
            .map_or_else(|| Ok(secrets.reread_after()), Err)
    }

    /// Lists the Etcd's users from the API server. A stale cache could lack one, which would then lose its access.
    async fn list(&self, etcd: &Etcd) -> Result<Vec<EtcdUser>, Fault> {
        let mut users: Vec<EtcdUser> = if etcd.meta().deletion_timestamp.is_some() {
            // No steward gets this list, because the Etcd is `unavailable`. The users only get a status.
            let cached = self.users.state_filter(|user| is_user_of(user, etcd));
            cached
                .iter()
                .filter_map(|user| user.0.as_ref().ok().cloned())
                .collect()
        } else {
            let api = beside::<EtcdUser>(&self.context.client, etcd);
            let listed = api.list(&ListParams::default()).await;
            listed.map_err(request_error("list the EtcdUsers"))?.items
        };
        users.retain(|user| {
            user.spec.etcd_name == etcd.name_any() && user.meta().deletion_timestamp.is_none()
        });
        Ok(users)
    }

    async fn call_steward(
        &self,
        etcd: &Etcd,
        members: &[Arc<EtcdMember>],
        request: &ApplyUsersRequest,
    ) -> Result<ApplyUsersResponse, Fault> {
        if let Some(error) = etcd.outdated_steward() {
            return Err(Fault::new(Reason::StewardOutdated, error.description.clone()));
        }
        let applied = apply_users(&*self.stewards, &by_rank(etcd, members), request).await;
        let applied = applied.map_err(Fault::from);
        let misses_members = etcd.condition(ALL_MEMBERS_READY).is_some_and(Condition::is_false);
        if let Err(fault) = &applied
            && !is_expected_failure(etcd, fault.reason(), misses_members, Timestamp::now())
        {
            // A deleted EtcdUser has no status in which to report this.
            let events = &self.context.events;
            events
                .warning(etcd, "ApplyUsers", Reason::UsersNotApplied, fault.to_string())
                .await;
        }
        applied
    }
}

/// Why a user in etcd differs from its EtcdUser while another Etcd shares the cluster.
fn deferral(user: &EtcdUser, applied: &ApplyUsersResponse) -> Option<Fault> {
    let name = user.username();
    applied.deferred_users.contains(&name).then(|| {
        let cause = format!(
            "user {name} already exists in etcd with another password or other permissions, and Druid doesn't change \
             existing users while the cluster has voters outside this Etcd: copy the existing password into the \
             EtcdUser's Secret, or give the EtcdUser another name"
        );
        Fault::new(Reason::InExistingCluster, cause)
    })
}

/// Why no steward can be asked, and no Secret works.
fn unavailable(etcd: &Etcd) -> Option<Fault> {
    let serves = access_state(etcd).is_ready;
    let (reason, state) = if etcd.meta().deletion_timestamp.is_some() {
        (Reason::EtcdNotFound, "is being deleted")
    } else if etcd.spec.replicas == 0 {
        let cause = format!("Etcd {} is hibernated", etcd.name_any());
        return Some(Fault::intended(Reason::EtcdNotReady, cause));
    } else if etcd.is_of_etcd_druid() {
        (Reason::EtcdNotReady, "is run by etcd-druid")
    } else if !serves {
        (Reason::EtcdNotReady, "isn't ready")
    } else {
        return None;
    };
    Some(Fault::new(reason, format!("Etcd {} {state}", etcd.name_any())))
}

/// `is_allowed` says whether the policy allows the user.
fn wanted(user: &EtcdUser, password: Option<String>, is_allowed: bool) -> User {
    let permissions = user.spec.permissions.iter().filter_map(|permission| {
        let access = match permission.access {
            KeyAccess::Read => Access::Read,
            KeyAccess::Write => Access::Write,
            KeyAccess::ReadWrite => Access::ReadWrite,
            KeyAccess::Unrecognized(_) => return None,
        };
        Some(Permission {
            prefix: permission.prefix.clone(),
            access: access.into(),
        })
    });
    User {
        name: user.username(),
        password: password.unwrap_or_default(),
        permissions: permissions.collect(),
        root: user.is_root() && is_allowed,
    }
}
