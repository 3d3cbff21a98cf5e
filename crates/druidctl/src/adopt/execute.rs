//! Takes one step of an adoption.

use api::v1alpha1::Etcd;
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{Secret, Service},
    discovery::v1::EndpointSlice,
};
use kube::{
    ResourceExt as _,
    api::{DeleteParams, Patch, PatchParams, Preconditions},
};
use serde_json::{Value, json};

use super::{clients, credentials, decision::Step, facts::Facts, observe::Observer};
use crate::{
    error::{Result, request_error},
    scope::{Kind, Scope},
};

const FIELD_MANAGER: &str = "druidctl";

pub(super) enum Taken {
    Done,
    /// The step has failed for this transient cause: the object has changed, or etcd refuses for the moment.
    NotYet(String),
}

pub(super) async fn take(observer: &mut Observer, facts: &Facts, step: &Step) -> Result<Taken> {
    let (scope, source) = (&observer.scope, &facts.source);
    let of_etcd = |result: Result<(), String>| Ok(result.map_or_else(Taken::NotYet, |()| Taken::Done));
    match step {
        Step::PatchSet(fields) => patch::<StatefulSet>(scope, Some(&source.set), fields).await,
        Step::PatchService(name, fields) => {
            let service = facts
                .objects
                .services
                .iter()
                .find(|service| service.name_any() == *name);
            patch::<Service>(scope, service, fields).await
        }
        Step::CopyCredentials => {
            let name = credentials::secret_name(source);
            apply::<Secret>(scope, &name, &credentials::secret(source), false).await
        }
        Step::CreateEtcd => apply_etcd(scope, facts, false).await,
        Step::PatchEtcd(fields) => patch(scope, Some(&facts.etcd), fields).await,
        Step::DeleteEtcd => delete(scope, Some(&facts.etcd)).await,
        Step::ApplySlice(slice) => {
            apply::<EndpointSlice>(scope, &clients::slice_name(source), slice, false).await
        }
        Step::DeleteSlice => delete(scope, facts.objects.slice.as_ref()).await,
        Step::MoveLeader(pod, to) => of_etcd(observer.sessions.move_leader(pod, *to).await),
        Step::RemoveMember(id) => of_etcd(observer.sessions.remove_member(*id).await),
    }
}

/// Creates the Etcd by a server-side apply, which fails for a misspelled field where a plain creation wouldn't.
pub(super) async fn apply_etcd(scope: &Scope, facts: &Facts, dry_run: bool) -> Result<Taken> {
    apply::<Etcd>(scope, &facts.name(), &facts.manifest, dry_run).await
}

async fn apply<K: Kind>(scope: &Scope, name: &str, object: &Value, dry_run: bool) -> Result<Taken> {
    let params = PatchParams {
        dry_run,
        ..PatchParams::apply(FIELD_MANAGER).validation_strict()
    };
    let applied = scope.api::<K>().patch(name, &params, &Patch::Apply(object)).await;
    applied.map_err(request_error(format!("write {} {name}", K::kind(&()))))?;
    Ok(Taken::Done)
}

async fn patch<K: Kind>(scope: &Scope, observed: Option<&K>, fields: &Value) -> Result<Taken> {
    let Some(observed) = observed else {
        return Ok(Taken::Done);
    };
    let mut fields = fields.clone();
    fields["metadata"]["resourceVersion"] = json!(observed.resource_version());
    let patched = scope
        .api::<K>()
        .patch(
            &observed.name_any(),
            &PatchParams::default(),
            &Patch::Merge(fields),
        )
        .await;
    unless_changed(observed, "change", patched.map(drop))
}

async fn delete<K: Kind>(scope: &Scope, observed: Option<&K>) -> Result<Taken> {
    let Some(observed) = observed else {
        return Ok(Taken::Done);
    };
    let params = DeleteParams::background().preconditions(Preconditions {
        uid: observed.uid(),
        resource_version: None,
    });
    let deleted = scope.api::<K>().delete(&observed.name_any(), &params).await;
    unless_changed(observed, "delete", deleted.map(drop))
}

fn unless_changed<K: Kind>(observed: &K, verb: &str, result: kube::Result<()>) -> Result<Taken> {
    let object = format!("{} {}", K::kind(&()), observed.name_any());
    match result {
        Ok(()) => Ok(Taken::Done),
        Err(kube::Error::Api(status)) if status.is_conflict() || status.is_not_found() => {
            Ok(Taken::NotYet(format!("{object} has changed")))
        }
        Err(error) => Err(request_error(format!("{verb} {object}"))(error)),
    }
}
