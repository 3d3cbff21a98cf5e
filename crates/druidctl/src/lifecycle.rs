//! `druidctl restart`, `hibernate`, `wake` and `takeover`: edits of an Etcd, which the etcd-controller carries out.

use api::takeover::{ALLOW_UPGRADE, OPERATOR_LABEL, TAKEN_OVER};
use jiff::Timestamp;
use reason_codes::Reason;
use serde_json::{Value, json};

use crate::{
    change::{ChangeArgs, follow, settle, spec_patch, wake_up},
    cluster::Connection,
    error::{Outcome, Result, refuse},
    members,
    output::{
        self, Format,
        page::{Page, Tone},
        prompt::Consent,
    },
    target::Target,
};

/// The annotation of pods that `kubectl rollout restart` sets.
const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";

#[derive(Debug, clap::Args)]
pub(crate) struct EditArgs {
    /// The Etcd, as NAME or NAMESPACE/NAME.
    name: String,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RestartArgs {
    /// Restart only this member.
    #[arg(long)]
    member: Option<String>,
    #[command(flatten)]
    edit: EditArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct WakeArgs {
    /// Number of members. Default: as many as before the hibernation.
    #[arg(long, value_name = "N")]
    replicas: Option<std::num::NonZeroUsize>,
    #[command(flatten)]
    edit: EditArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct TakeoverArgs {
    /// Hand the cluster back to etcd-druid.
    #[arg(long)]
    back: bool,
    /// Allow the upgrade from etcd 3.4 to 3.5. Afterwards, the cluster can't be handed back to etcd-druid.
    #[arg(long, conflicts_with = "back")]
    allow_etcd_upgrade: bool,
    #[command(flatten)]
    edit: EditArgs,
}

impl EditArgs {
    /// Asks if there is a `consequence`, patches the Etcd, and waits for `end`.
    async fn apply(
        &self,
        target: &Target,
        patch: &Value,
        consequence: Option<String>,
        end: impl Future<Output = Result<Outcome>>,
    ) -> Result<Outcome> {
        target.check_not_suspended()?;
        if self.change.dry_run {
            output::print(&Format::Yaml.encode(patch)?)?;
            return Ok(Outcome::Success);
        }
        if let Some(consequence) = consequence {
            self.consent.confirm(&consequence)?;
        }
        target.patch(patch).await?;
        output::print(&format!("etcd/{} patched\n", target.name))?;
        self.change.wait(target, end).await
    }

    async fn apply_spec(
        &self,
        target: &Target,
        spec: Value,
        consequence: Option<String>,
        end: impl Future<Output = Result<Outcome>>,
    ) -> Result<Outcome> {
        if target.etcd.is_of_etcd_druid() {
            return refuse(format!(
                "Etcd {0} is managed by etcd-druid: run `druidctl takeover {0}` first",
                target.path()
            ));
        }
        let patch = spec_patch(&target.etcd, &spec);
        self.apply(target, &patch, consequence, end).await
    }
}

pub(crate) async fn restart(connection: &Connection, args: &RestartArgs) -> Result<Outcome> {
    let (target, edit) = (connection.etcd(&args.edit.name).await?, &args.edit);
    if let Some(member) = &args.member {
        return members::restart(&target, &target.member(member)?, edit.consent, edit.change).await;
    }
    let consequence = match target.etcd.spec.replicas {
        0 => {
            return refuse(format!(
                "Etcd {0} is hibernated: run `druidctl wake {0}`",
                target.path()
            ));
        }
        1 => Some(format!(
            "Etcd {} has one member, so clients aren't served while it restarts.",
            target.path()
        )),
        _ => None,
    };
    edit.apply_spec(
        &target,
        json!({"annotations": {RESTARTED_AT: Timestamp::now()}}),
        consequence,
        settle(&target),
    )
    .await
}

pub(crate) async fn hibernate(connection: &Connection, args: &EditArgs) -> Result<Outcome> {
    let target = connection.etcd(&args.name).await?;
    let consequence = format!(
        "Etcd {} will stop serving clients. Its volumes and backups are kept.",
        target.path()
    );
    args.apply_spec(
        &target,
        json!({"replicas": 0}),
        (target.etcd.spec.replicas > 0).then_some(consequence),
        settle(&target),
    )
    .await
}

pub(crate) async fn wake(connection: &Connection, args: &WakeArgs) -> Result<Outcome> {
    let target = connection.etcd(&args.edit.name).await?;
    let replicas = match (
        usize::try_from(target.etcd.spec.replicas).unwrap_or(0),
        args.replicas,
    ) {
        (0, Some(wanted)) => wanted.get(),
        (0, None) => awake_replicas(&target).await?,
        (awake, Some(wanted)) if wanted.get() != awake => {
            return refuse(format!(
                "Etcd {0} isn't hibernated: to scale it, run \
                 `kubectl -n {1} patch etcd {0} --type merge -p 'spec: {{replicas: {wanted}}}'`",
                target.name, target.scope.namespace
            ));
        }
        (awake, _) => awake,
    };
    if replicas == 0 {
        return refuse(format!(
            "Etcd {} has no record of how many members it had: pass --replicas",
            target.name
        ));
    }
    args.edit
        .apply_spec(&target, json!({"replicas": replicas}), None, wake_up(&target))
        .await
}

/// The number of members that the Etcd was meant to have before it hibernated.
async fn awake_replicas(target: &Target) -> Result<usize> {
    let status = target.etcd.status.as_ref();
    if let Some(replicas) = status.and_then(|status| status.awake_replicas?.try_into().ok()) {
        return Ok(replicas);
    }
    // It has hibernated since an earlier release. With an even number of records, one is of a spare or joining member.
    let records = target.scope.records(Some(&target.name)).await?.len();
    Ok(records.saturating_sub(usize::from(records.is_multiple_of(2))))
}

pub(crate) async fn takeover(connection: &Connection, args: &TakeoverArgs) -> Result<Outcome> {
    let target = connection.etcd(&args.edit.name).await?;
    let Some(before) = target.etcd.condition(TAKEN_OVER) else {
        return refuse(format!(
            "Etcd {} can't be taken over or handed back, because it has no condition TakenOver: either \
             etcd-druid didn't create this cluster, or Druid hasn't reconciled the Etcd yet",
            target.name
        ));
    };
    Page::for_stderr()
        .paragraph(
            &[Tone::Strong.of(format!("{}: ", before.reason))],
            &Tone::Plain.of(&before.message),
        )
        .note();
    let (operator, done, blocked) = if args.back {
        ("etcd-druid", Reason::HandedBack, Reason::HandBackBlocked)
    } else {
        ("druid", Reason::TakeoverComplete, Reason::TakeoverBlocked)
    };
    let awaits_consent = target
        .etcd
        .status
        .as_ref()
        .and_then(|status| status.takeover_awaits_upgrade_consent);
    let lifts_blockage = args.allow_etcd_upgrade && awaits_consent == Some(true);
    if (before.reason == blocked && !lifts_blockage) || before.reason == Reason::MembersExternallyManaged {
        return Ok(Outcome::Failure);
    }
    let mut patch = json!({"metadata": {"labels": {OPERATOR_LABEL: operator}}});
    if args.allow_etcd_upgrade {
        patch["metadata"]["annotations"] = json!({ALLOW_UPGRADE: "true"});
    }
    let consequence = format!(
        "The pods of Etcd {} will be replaced with {operator}'s pods, one at a time. A cluster with only \
         one member is unavailable while its pod is replaced.",
        target.path()
    );
    let end = follow(&target, |etcd| {
        let now = etcd.condition(TAKEN_OVER)?;
        if now.reason == blocked && now.message != before.message {
            return Some((
                Outcome::Failure,
                format!("{}. Druid continues once that is resolved", now.message),
            ));
        }
        (now.reason == done).then(|| (Outcome::Success, now.message.clone()))
    });
    args.edit
        .apply(
            &target,
            &patch,
            (before.reason != done).then_some(consequence),
            end,
        )
        .await
}
