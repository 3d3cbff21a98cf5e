//! Groups related keys. Slashes separate the folders of a key, and keys of Kubernetes are grouped by their resource.

/// A kube-apiserver's default for `--etcd-prefix`.
const KUBERNETES: &[u8] = b"/registry/";

/// The prefix up to the last slash.
pub(super) fn folder(key: &[u8]) -> &[u8] {
    &key[..key
        .iter()
        .rposition(|byte| *byte == b'/')
        .map_or(0, |slash| slash + 1)]
}

/// The prefix of `key` up to the first slash after its first `shared` bytes, or, for a key of Kubernetes, up to the end
/// of its resource. `None` if there is no such slash.
pub(super) fn group(key: &[u8], shared: usize) -> Option<&[u8]> {
    let next_folder =
        |start: usize| Some(&key[..=start + key.get(start..)?.iter().position(|byte| *byte == b'/')?]);
    if shared > KUBERNETES.len() || !key.starts_with(KUBERNETES) {
        // A leading slash ends no folder.
        return next_folder(shared.max(1));
    }
    let first = next_folder(KUBERNETES.len())?;
    let name = &first[KUBERNETES.len()..];
    // The resource is one level deeper below an API group, whose name has dots, and below `services/`, which has both
    // Services and Endpoints.
    if name.contains(&b'.') || name == b"services/" {
        next_folder(first.len())
    } else {
        Some(first)
    }
}

/// The prefix of the keys that one action is likely to delete together with `key`. In Kubernetes that is a resource in
/// a namespace, and elsewhere the top folder.
pub(super) fn family(key: &[u8]) -> &[u8] {
    let top = (!key.starts_with(KUBERNETES)).then(|| group(key, 0));
    top.flatten().unwrap_or_else(|| folder(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_group_by_their_next_folder_or_their_resource() {
        for (key, shared, expected) in [
            ("/registry/pods/shop/web", "", Some("/registry/pods/")),
            (
                "/registry/cert-manager.io/orders/shop/a",
                "/registry/",
                Some("/registry/cert-manager.io/orders/"),
            ),
            (
                "/registry/services/specs/shop/web",
                "/",
                Some("/registry/services/specs/"),
            ),
            (
                "/registry/pods/shop/web",
                "/registry/pods/",
                Some("/registry/pods/shop/"),
            ),
            ("/registry/health", "", None),
            ("/app/a.b/c/d", "", Some("/app/")),
            ("/app/a.b/c/d", "/app/", Some("/app/a.b/")),
            ("app/a", "", Some("app/")),
            ("/app/a", "/app/", None),
            ("/", "", None),
        ] {
            assert_eq!(
                group(key.as_bytes(), shared.len()),
                expected.map(str::as_bytes),
                "{key} below {shared}"
            );
        }
    }
}
