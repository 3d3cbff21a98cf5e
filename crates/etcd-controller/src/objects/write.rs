//! Writes single objects of a cluster, for all steps. An object that belongs to somebody else is never applied.

pub(crate) mod claims;
pub(crate) mod members;
pub(crate) mod mounts;
pub(crate) mod protected_secrets;

use api::{
    Namespaced,
    labels::{self, component},
    names,
    v1alpha1::Etcd,
};
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::Secret};
use kube::{Api, Resource as _, ResourceExt as _, api::ObjectMeta, core::DeserializeGuard};
use operator::{
    Context,
    apply::{Applicable, Change},
    cache::{Cache, Cacheable},
    children::{Deletion, delete},
    request_error,
};

use crate::{
    model::{
        error::ChildError,
        ownership::{Ownership, is_applied, ownership},
    },
    objects::{context::StepContext, read::stateful_set::has_template_of_etcd_druid},
};

/// An object that an Etcd can control.
pub(crate) trait Child: Applicable + Cacheable {}

impl<K: Applicable + Cacheable> Child for K {}

/// The metadata of an object that the Etcd controls. `name` makes the object's name from that of the Etcd.
pub(crate) fn child_meta(etcd: &Etcd, component: &str, name: impl FnOnce(&str) -> String) -> ObjectMeta {
    let name = name(&etcd.name_any());
    ObjectMeta {
        labels: Some(labels::of_component(&etcd.name_any(), component, &name)),
        name: Some(name),
        namespace: etcd.namespace(),
        owner_references: etcd.controller_owner_ref(&()).map(|owner| vec![owner]),
        ..ObjectMeta::default()
    }
}

/// Creates or updates a child, unless the name belongs to somebody else's object. Returns its kind and name, and what
/// has changed.
pub(crate) async fn apply_child<K: Child>(
    context: &Context,
    store: &Cache<K>,
    wanted: &K,
) -> Result<(String, Change), ChildError> {
    let change = match existing_or_created(context, store, wanted).await? {
        Some(existing) => context.applier.apply(wanted, Some(&existing)).await?,
        None => Change::Created,
    };
    Ok((kind_and_name(wanted), change))
}

/// Applies a Secret, unless it was created or has got other data since `existing` was read. A Secret of an earlier Etcd
/// of this name isn't deleted first, because all its content is replaced.
pub(crate) async fn apply_secret(
    context: &Context,
    wanted: &Secret,
    existing: Option<&Secret>,
) -> Result<Change, ChildError> {
    if let Some(existing) = existing {
        ownership(existing, wanted)?;
    }
    Ok(context.applier.apply_secret(wanted, existing).await?)
}

/// Refuses a StatefulSet that neither Druid nor etcd-druid has created. To be called before anything is written:
/// server-side apply would leave the other program's containers and volumes beside Druid's, and no pod of
/// such a mixture can run.
pub(crate) async fn refuse_foreign_stateful_set(ctx: StepContext<'_>, etcd: &Etcd) -> Result<(), ChildError> {
    let wanted = &StatefulSet {
        metadata: child_meta(etcd, component::STATEFUL_SET, names::stateful_set),
        ..StatefulSet::default()
    };
    let existing = match cached_child(&ctx.caches.stateful_sets, wanted)? {
        Some(existing) => Some(existing),
        None => read(ctx.operator, wanted).await?,
    };
    let existing = match existing {
        Some(existing) => without_predecessor(ctx.operator, existing, wanted).await?,
        None => None,
    };
    match existing {
        Some(set)
            if has_template_of_etcd_druid(&set)
                && (etcd.wanted_operator().is_some() || etcd.is_of_etcd_druid()) =>
        {
            Ok(())
        }
        Some(set) if !is_applied(&set) => Err(ChildError::TakeoverUnsupported(wanted.name_any())),
        _ => Ok(()),
    }
}

/// Returns the existing object with the name of `wanted`. If there is none, creates `wanted` and returns `None`.
///
/// An object that isn't cached may exist all the same: the cache only has objects with Druid's label, and may be stale.
/// So the object is read if the creation meets a conflict.
pub(crate) async fn existing_or_created<K: Child>(
    context: &Context,
    store: &Cache<K>,
    wanted: &K,
) -> Result<Option<K>, ChildError> {
    let mut found = cached_child(store, wanted)?;
    loop {
        if let Some(existing) = found
            && let Some(existing) = without_predecessor(context, existing, wanted).await?
        {
            return Ok(Some(existing));
        }
        if context.applier.create(wanted).await? {
            return Ok(None);
        }
        found = read(context, wanted).await?;
        if found.is_none() {
            // The object is gone again, or the conflict had another cause. A plain apply creates it, or reports that
            // cause.
            context.applier.apply(wanted, None).await?;
            return Ok(None);
        }
    }
}

/// The cached object with the name of `wanted`.
pub(crate) fn cached_child<K: Child>(store: &Cache<K>, wanted: &K) -> Result<Option<K>, ChildError> {
    let cached = store.get(&wanted.namespace_any(), &wanted.name_any());
    match cached.as_deref() {
        Some(DeserializeGuard(Ok(existing))) => Ok(Some(existing.clone())),
        Some(DeserializeGuard(Err(invalid))) => Err(ChildError::Undecodable {
            child: kind_and_name(wanted),
            error: invalid.error.clone(),
        }),
        None => Ok(None),
    }
}

/// Returns the object if it is this Etcd's. An object of an earlier Etcd of this name is deleted, because what the
/// members of that one have recorded must not be taken for this Etcd's state.
async fn without_predecessor<K: Child>(
    context: &Context,
    existing: K,
    wanted: &K,
) -> Result<Option<K>, ChildError> {
    match ownership(&existing, wanted)? {
        Ownership::Current => Ok(Some(existing)),
        Ownership::Predecessor => match delete(&context.client, &existing).await? {
            Deletion::Done => Ok(None),
            Deletion::Pending => Err(ChildError::PredecessorLeft(kind_and_name(wanted))),
        },
    }
}

pub(crate) async fn read<K: Child>(context: &Context, wanted: &K) -> Result<Option<K>, ChildError> {
    let api = Api::<K>::namespaced(context.client.clone(), &wanted.namespace_any());
    let child = kind_and_name(wanted);
    match api.get_opt(&wanted.name_any()).await {
        Err(kube::Error::SerdeError(error)) => Err(ChildError::Undecodable {
            child,
            error: error.to_string(),
        }),
        result => Ok(result.map_err(request_error(format!("read {child}")))?),
    }
}

pub(crate) fn kind_and_name<K: Child>(object: &K) -> String {
    format!("{} {}", K::kind(&()), object.name_any())
}
