//! The volume for temporary files of members and Jobs. Pure.

use api::v1alpha1::ScratchVolumeSpec;
use k8s_openapi::api::core::v1::{
    EmptyDirVolumeSource, EphemeralVolumeSource, PersistentVolumeClaimSpec, PersistentVolumeClaimTemplate,
    Volume, VolumeResourceRequirements,
};

/// The volume that the user has chosen, or an `emptyDir`.
pub fn volume(name: &str, chosen: Option<&ScratchVolumeSpec>) -> Volume {
    Volume {
        name: name.to_owned(),
        empty_dir: chosen.is_none().then(EmptyDirVolumeSource::default),
        ephemeral: chosen.map(|chosen| EphemeralVolumeSource {
            volume_claim_template: Some(claim(chosen)),
        }),
        ..Volume::default()
    }
}

fn claim(chosen: &ScratchVolumeSpec) -> PersistentVolumeClaimTemplate {
    PersistentVolumeClaimTemplate {
        metadata: None,
        spec: PersistentVolumeClaimSpec {
            access_modes: Some(vec!["ReadWriteOnce".to_owned()]),
            storage_class_name: chosen.storage_class.clone(),
            resources: Some(VolumeResourceRequirements {
                requests: Some([("storage".to_owned(), chosen.storage_capacity())].into()),
                ..VolumeResourceRequirements::default()
            }),
            ..PersistentVolumeClaimSpec::default()
        },
    }
}
