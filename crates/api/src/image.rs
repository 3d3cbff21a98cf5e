//! Names of container images, which of them may be pulled, and how the kubelet says that a pull has failed.

use k8s_openapi::api::core::v1::Container;

/// What the names of Druid's images begin with, unless the installation names a registry.
///
/// A container runtime resolves such a name to Docker Hub, where the account `druid` belongs to somebody else. These images
/// therefore have to be loaded into the nodes, and are never pulled. The chart has the same rule for the controllers.
const LOADED_PREFIX: &str = "druid/";

/// The steward's image of this version.
pub fn default_steward() -> String {
    format!("{LOADED_PREFIX}etcd-steward:{}", env!("CARGO_PKG_VERSION"))
}

/// Gives a container this image, and the pull policy that its name allows.
pub fn set(container: &mut Container, image: &str) {
    let policy = if image.starts_with(LOADED_PREFIX) {
        "Never"
    } else {
        "IfNotPresent"
    };
    container.image = Some(image.to_owned());
    container.image_pull_policy = Some(policy.to_owned());
}

/// Splits an image, and drops its digest.
pub fn repository_and_tag(image: &str) -> Option<(&str, &str)> {
    image.split('@').next()?.rsplit_once(':')
}

/// An image without its tag and digest.
pub fn repository(image: &str) -> &str {
    let image = image.split_once('@').map_or(image, |(name, _)| name);
    let tagged = image.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    tagged.map_or(image, |(name, _)| name)
}

/// Whether a container that waits for this reason doesn't get its image.
pub fn is_pull_failure(reason: &str) -> bool {
    is_lasting_pull_failure(reason) || reason == "RegistryUnavailable"
}

/// Like [`is_pull_failure`], but without an outage of the registry, which may end by itself.
pub fn is_lasting_pull_failure(reason: &str) -> bool {
    matches!(
        reason,
        "ErrImagePull" | "ImagePullBackOff" | "ErrImageNeverPull" | "InvalidImageName"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_of_druid_without_a_registry_is_never_pulled() {
        let mut container = Container::default();
        for (image, policy) in [
            (default_steward().as_str(), "Never"),
            ("mirror.example/druid/etcd-steward:1", "IfNotPresent"),
            ("druid/etcd-steward:0.2.0", "Never"),
            ("docker.io/druid/etcd-steward:1", "IfNotPresent"),
            ("druids/etcd:3.6", "IfNotPresent"),
        ] {
            set(&mut container, image);
            assert_eq!(container.image.as_deref(), Some(image));
            assert_eq!(container.image_pull_policy.as_deref(), Some(policy), "{image}");
        }
    }
}
