//! Reviews an Etcd by the installation's policy, and makes the condition `PolicyMet`. Pure.

mod hosts;

use std::path::Path;

use api::{
    conditions::POLICY_MET,
    image::repository,
    steward::path::ETCD_TLS,
    takeover::OPERATOR_LABEL,
    v1alpha1::{Condition, ConditionStatus, Etcd, EtcdConfig, EtcdSpec, EtcdUser},
};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{PodAffinityTerm, Volume},
};
use operator::{
    Context,
    additions::Additions,
    policy::{Refusal, Review, Violations},
};
use process_basics::clock;
use reason_codes::Reason;

use self::hosts::review_address;
use crate::config::Images;

/// The largest change that fits into a delta snapshot: `MAX_EVENT_SIZE` in the crate etcd-storage.
const MAX_REQUEST_BYTES: u64 = 64 << 20;

/// Fails if the profile refuses the spec, or refuses an operator switch while the cluster `is_switching`.
pub(crate) fn check_spec(
    context: &Context,
    defaults: &Images,
    etcd: &Etcd,
    is_switching: bool,
) -> Result<(), Refusal> {
    review_spec(context, defaults, etcd, is_switching)
        .verdict()
        .map(drop)
}

/// Fails if the profile refuses the folder of a Local store. That folder is in the store's Secret, so [`check_spec`]
/// can't see it.
pub(crate) fn check_volumes(context: &Context, etcd: &Etcd, volumes: &[Volume]) -> Result<(), Refusal> {
    let mut review = new_review(context, etcd);
    review.host_paths(volumes);
    review.verdict().map(drop)
}

/// Whether the certificates of the spec may be issued, whatever else it wants.
pub(crate) fn allows_certificates(context: &Context, etcd: &Etcd) -> bool {
    let mut review = new_review(context, etcd);
    hosts::review_certificates(&mut review, etcd, &context.platform.cluster_domain);
    review.verdict().is_ok()
}

/// Fails if the profile refuses a user of the Etcd. Returns the violations that it only reports.
pub(crate) fn check_user(
    context: &Context,
    etcd: &Etcd,
    user: &EtcdUser,
) -> Result<Option<Violations>, Refusal> {
    let mut review = new_review(context, etcd);
    if user.is_root() && !context.policy.root_users {
        review.refuse(
            "spec.root",
            "the role root is only allowed if the chart value policy.rootUsers is true",
        );
    }
    review.verdict()
}

/// The condition `PolicyMet`; `None` unless the Etcd violates the profile, or has the condition already. `error` is the
/// code and the description with which the reconcile has ended.
pub(crate) fn condition(
    context: &Context,
    defaults: &Images,
    etcd: &Etcd,
    applied: Option<&StatefulSet>,
    error: Option<(Reason, &str)>,
) -> Option<Condition> {
    let mut review = review_spec(context, defaults, etcd, etcd.is_of_etcd_druid());
    let volumes = applied.and_then(|set| set.spec.as_ref()?.template.spec.as_ref()?.volumes.as_deref());
    review.host_paths(volumes.unwrap_or_default());
    let (status, reason, message) = match (error, review.verdict()) {
        (Some((Reason::PolicyRefused, message)), _) => {
            (ConditionStatus::False, Reason::PolicyRefused, message.to_owned())
        }
        (_, Err(refusal)) => (ConditionStatus::False, Reason::PolicyRefused, refusal.to_string()),
        (_, Ok(Some(violations))) => (
            ConditionStatus::False,
            Reason::PolicyWouldRefuse,
            violations.warning(),
        ),
        (_, Ok(None)) => {
            etcd.condition(POLICY_MET)?;
            (
                ConditionStatus::True,
                Reason::PolicyAllows,
                "the policy profile of this Druid installation allows this spec".to_owned(),
            )
        }
    };
    let previous = etcd.status.as_ref().map(|status| status.conditions.as_slice());
    let condition = Condition::new(POLICY_MET, status, reason, message).observed(etcd.metadata.generation);
    Some(condition.since(previous.unwrap_or_default(), clock::now()))
}

fn new_review<'a>(context: &'a Context, etcd: &'a Etcd) -> Review<'a> {
    Review::new(
        &context.policy,
        etcd.metadata.namespace.as_deref().unwrap_or_default(),
    )
}

fn review_spec<'a>(
    context: &'a Context,
    defaults: &Images,
    etcd: &'a Etcd,
    is_switching: bool,
) -> Review<'a> {
    let (mut review, cluster_domain) = (new_review(context, etcd), &context.platform.cluster_domain);
    review_pods(&mut review, &etcd.spec, defaults);
    review.additions(&Additions::of_members(&etcd.spec));
    review_scheduling(&mut review, &etcd.spec);
    review_metadata(&mut review, &etcd.spec);
    review_etcd_options(&mut review, &etcd.spec.etcd, cluster_domain);
    hosts::review_peers(&mut review, &etcd.spec.etcd, cluster_domain);
    hosts::review_certificates(&mut review, etcd, cluster_domain);
    if etcd
        .spec
        .backup
        .tls
        .as_ref()
        .is_some_and(|tls| tls.allowed_client_names.is_empty())
    {
        review.refuse(
            "spec.backup.tls.allowedClientNames",
            "must list at least one name, or any client with a certificate from this CA may remove members",
        );
    }
    if is_switching && !context.policy.takeovers {
        review.refuse(
            OPERATOR_LABEL,
            "a move from or to etcd-druid is only allowed if the chart value policy.takeovers is true",
        );
    }
    review
}

fn review_pods(review: &mut Review<'_>, spec: &EtcdSpec, defaults: &Images) {
    review.root("spec.runAsRoot", spec.runs_as_root());
    // Tenants choose their version of etcd, but not that of the steward: an earlier one lacks guards.
    if let Some(image) = spec
        .etcd_image()
        .filter(|image| repository(image) != repository(&defaults.etcd))
    {
        review.image("spec.etcd.image", image);
    }
    if let Some(image) = spec.steward_image().filter(|image| *image != defaults.steward) {
        review.image("spec.backup.image", image);
    }
    review.storage_class("spec.storageClass", spec.claim_class());
    if let Some(scratch) = &spec.backup.scratch_volume {
        review.storage_class("spec.backup.scratchVolume", scratch.storage_class.as_deref());
    }
}

fn review_scheduling(review: &mut Review<'_>, spec: &EtcdSpec) {
    review.priority_class("spec.priorityClassName", spec.priority_class_name.as_deref());
    let Some(constraints) = &spec.scheduling_constraints else {
        return;
    };
    review.tolerations("spec.schedulingConstraints.tolerations", &constraints.tolerations);
    let apart = constraints
        .affinity
        .as_ref()
        .and_then(|affinity| affinity.pod_anti_affinity.as_ref());
    let required = apart.and_then(|apart| apart.required_during_scheduling_ignored_during_execution.as_ref());
    let selects_others = |term: &PodAffinityTerm| {
        term.namespace_selector.is_some()
            || term
                .namespaces
                .iter()
                .flatten()
                .any(|name| name != review.namespace)
    };
    if required.into_iter().flatten().any(selects_others) {
        review.refuse(
            "spec.schedulingConstraints.affinity",
            "a required podAntiAffinity must not select other namespaces, because it would keep their pods off \
             the members' nodes: make it a preferred one",
        );
    }
}

fn review_metadata(review: &mut Review<'_>, spec: &EtcdSpec) {
    review.labels("spec.labels", &spec.labels);
    review.annotations("spec.annotations", &spec.annotations);
    if let Some(jobs) = &spec.jobs {
        review.labels("spec.jobs.labels", &jobs.labels);
        review.annotations("spec.jobs.annotations", &jobs.annotations);
    }
    if let Some(service) = &spec.etcd.client_service {
        if let Some(type_) = service.external_type() {
            let allowed = &review.policy.service_types;
            review.listed(
                "spec.etcd.clientService.type",
                type_.as_str(),
                allowed,
                "serviceTypes",
            );
        }
        review.labels("spec.etcd.clientService.labels", &service.labels);
        review.annotations("spec.etcd.clientService.annotations", &service.annotations);
    }
    if let Some(account) = &spec.service_account {
        review.annotations("spec.serviceAccount.annotations", &account.annotations);
    }
}

/// Reviews the options of etcd that name files or hosts, or that would stop the backups.
fn review_etcd_options(review: &mut Review<'_>, config: &EtcdConfig, cluster_domain: &str) {
    for (name, value) in &config.extra_options {
        let field = format!("spec.etcd.extraOptions.{name}");
        match name.trim_start_matches("experimental-") {
            "log-outputs" if !value.split(',').all(is_standard_stream) => {
                review.refuse(&field, "only stdout and stderr are allowed");
            }
            "auth-token" if value.split(',').any(|setting| names_foreign_key(setting, config)) => {
                review.refuse(
                    &field,
                    format!("only key files in {ETCD_TLS} and in spec.etcd.volumeMounts are allowed"),
                );
            }
            "max-request-bytes" if value.parse::<u64>().is_ok_and(|bytes| bytes > MAX_REQUEST_BYTES) => {
                review.refuse(
                    &field,
                    format!("must be at most {MAX_REQUEST_BYTES} bytes: a delta snapshot can't hold a larger write"),
                );
            }
            "distributed-tracing-address" => review_address(review, &field, value, cluster_domain),
            _ => {}
        }
    }
}

fn is_standard_stream(output: &str) -> bool {
    matches!(output.trim(), "default" | "stdout" | "stderr")
}

fn names_foreign_key(setting: &str, config: &EtcdConfig) -> bool {
    match setting.split_once('=') {
        Some(("priv-key" | "pub-key", file)) => {
            let mounts = config.volume_mounts.iter().map(|mount| mount.mount_path.as_str());
            let mut folders = mounts.chain([ETCD_TLS]).map(Path::new);
            let path = Path::new(file);
            !file.is_empty() && !folders.any(|folder| path == folder || path.parent() == Some(folder))
        }
        _ => false,
    }
}
