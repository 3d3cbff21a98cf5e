//! Members whose volumes are to be replaced take their turns like those with outdated pods. The rollout only chooses one:
//! `plan/replacement.rs` goes on from the mark on its claim.

use api::labels;
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{EphemeralVolumeSource, PersistentVolumeClaim, PersistentVolumeClaimTemplate, Pod, Volume},
};
use kube::ResourceExt as _;
use operator::apply::hash;

use super::member::{Health, Member};
use crate::objects::read::claims::Claims;

/// The claim that this member can give up. One that doesn't serve keeps it: another pod wouldn't end the wait for it.
pub(super) fn claim_of<'a>(member: &Member, outdated: &'a Claims) -> Option<&'a PersistentVolumeClaim> {
    outdated
        .get(&member.ordinal)
        .filter(|_| member.health == Health::Serving)
}

/// The pod with ephemeral volumes in place of the StatefulSet's claims.
pub(super) fn with_new_volumes(mut pod: Pod, set: &StatefulSet) -> Pod {
    let templates = set
        .spec
        .iter()
        .flat_map(|spec| spec.volume_claim_templates.iter().flatten());
    let volumes = pod.spec.get_or_insert_default().volumes.get_or_insert_default();
    for template in templates {
        volumes.retain(|volume| volume.name != template.name_any());
        volumes.push(Volume {
            name: template.name_any(),
            ephemeral: Some(EphemeralVolumeSource {
                volume_claim_template: Some(PersistentVolumeClaimTemplate {
                    metadata: None,
                    spec: template.spec.clone().unwrap_or_default(),
                }),
            }),
            ..Volume::default()
        });
    }
    // The revision tells whether a preflight pod is current, and the StatefulSet's doesn't change with its claims.
    let revision = hash(&pod.spec);
    pod.labels_mut().insert(labels::POD_REVISION.to_owned(), revision);
    pod
}
