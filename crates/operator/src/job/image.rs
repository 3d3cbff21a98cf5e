//! The image that a Job's program comes from. `spec.backup.image` may pin the steward of an earlier release. Pure.

use std::sync::Arc;

use api::{
    capability::Capability,
    steward::path::BIN,
    v1alpha1::{Etcd, EtcdMember},
};
use k8s_openapi::api::core::v1::{Container, PodSpec, VolumeMount};

use crate::{
    pod::{add_default_env, env_var},
    scratch,
};

const VOLUME: &str = "druid-bin";

pub(super) struct StewardImage<'a> {
    pub(super) name: &'a str,
    /// The members that run a pinned image, and report what it can do. `None` for the default image.
    pinned_by: Option<&'a [Arc<EtcdMember>]>,
}

impl<'a> StewardImage<'a> {
    /// The image that the Etcd pins if it has the `needed` capability, or else the `default` one.
    pub(super) fn choose(
        etcd: &'a Etcd,
        members: &'a [Arc<EtcdMember>],
        default: &'a str,
        needed: Option<Capability>,
    ) -> Self {
        etcd.spec
            .steward_image()
            .filter(|name| !name.is_empty() && *name != default)
            .map(|name| Self {
                name,
                pinned_by: Some(members),
            })
            .filter(|image| needed.is_none_or(|needed| image.knows(needed)))
            .unwrap_or(Self {
                name: default,
                pinned_by: None,
            })
    }

    pub(super) fn knows(&self, capability: Capability) -> bool {
        self.pinned_by
            .is_none_or(|members| capability.is_shared_by(members))
    }
}

/// Gives the pod's container another image. An init container brings the program along, and the CAs that stores need.
pub(super) fn move_to_image(pod: &mut PodSpec, image: &str) {
    let Some(main) = pod.containers.first_mut() else {
        return;
    };
    let cas = format!("{BIN}/cas");
    let mount = VolumeMount {
        name: VOLUME.to_owned(),
        mount_path: BIN.to_owned(),
        ..VolumeMount::default()
    };
    pod.init_containers.get_or_insert_default().push(Container {
        name: "install".to_owned(),
        args: Some(vec![
            "install".to_owned(),
            BIN.to_owned(),
            format!("--ca-folder={cas}"),
        ]),
        env: None,
        volume_mounts: Some(vec![mount.clone()]),
        ..main.clone()
    });
    api::image::set(main, image);
    main.command = Some(vec![format!("{BIN}/etcd-steward")]);
    add_default_env(
        main.env.get_or_insert_default(),
        vec![env_var("SSL_CERT_DIR", &cas)],
    );
    main.volume_mounts.get_or_insert_default().push(mount);
    pod.volumes
        .get_or_insert_default()
        .push(scratch::volume(VOLUME, None));
}
