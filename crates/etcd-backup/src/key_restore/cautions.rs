//! Warnings that users have to see before they approve a restore. This module does no I/O.

use super::verdict::Mode;
use crate::keys::Selection;

/// Whether a key has kube-apiserver's default prefix, or its value is an object as protobuf, encrypted, or as JSON.
pub(super) fn is_of_kubernetes(key: &[u8], value: &[u8]) -> bool {
    const MARK: &[u8] = br#""apiVersion":""#;
    let mut beginning = value.windows(MARK.len()).take(128);
    key.starts_with(b"/registry/")
        || value.starts_with(b"k8s\0")
        || value.starts_with(b"k8s:enc:")
        || (value.starts_with(b"{") && beginning.any(|part| part == MARK))
}

pub(super) fn cautions(selection: &Selection, mode: Mode, has_kubernetes_objects: bool) -> Vec<String> {
    let is_exact = mode == Mode::Exact;
    let of_kubernetes = has_kubernetes_objects.then(|| {
        let text = if is_exact {
            "these keys are Kubernetes objects: stop the controllers of that cluster, and its API servers, \
             until the restore has ended. Objects arrive one after another, and the garbage collector \
             deletes those whose owner isn't back yet"
        } else {
            "these keys are Kubernetes objects: prefer `objects restore`. This command doesn't check that \
             their namespace and their owners exist, and the garbage collector deletes an object without \
             its owner"
        };
        text.to_owned()
    });
    let is_partial = matches!(selection, Selection::Prefix(prefix) if !prefix.last().is_some_and(|last| b"/:._-".contains(last)));
    let of_neighbors = (is_exact && is_partial).then(|| {
        "the prefix doesn't end with a separator such as a slash, so it may cover the keys of other applications too".to_owned()
    });
    of_kubernetes.into_iter().chain(of_neighbors).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_of_kubernetes_are_known_by_their_values_under_any_prefix() {
        for (value, expected) in [
            (&b"k8s\0\n\x0f"[..], true),
            (b"k8s:enc:aescbc:v1:key", true),
            (
                br#"{"kind":"CustomResourceDefinition","apiVersion":"apiextensions.k8s.io/v1"}"#,
                true,
            ),
            (br#"{"uri":"/hello"}"#, false),
            (b"", false),
        ] {
            assert_eq!(
                is_of_kubernetes(b"/a", value),
                expected,
                "{}",
                value.escape_ascii()
            );
        }
    }

    #[test]
    fn only_an_exact_restore_warns_of_a_prefix_without_a_separator() {
        let count = |prefix: &[u8], mode| cautions(&Selection::Prefix(prefix.to_vec()), mode, false).len();
        assert_eq!(
            [
                count(b"/a", Mode::Exact),
                count(b"/a/", Mode::Exact),
                count(b"/a", Mode::Overwrite)
            ],
            [1, 0, 0]
        );
    }
}
