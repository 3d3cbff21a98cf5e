//! Finds what clients have put into etcd's v2 store, by the rule of etcd 3.6 (`IsMetaStoreOnly`).

use std::collections::BTreeMap;

use serde::{Deserialize, de::IgnoredAny};

/// The folder with the members and the cluster's version.
const CLUSTER: &str = "0";
/// The folder with the folders `users` and `roles`, which stay when they are emptied.
const AUTH: &str = "2";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Store {
    root: Node<Node<Node<IgnoredAny>>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node<T> {
    children: Option<BTreeMap<String, T>>,
}

impl<T> Node<T> {
    /// etcd lists no nodes whose names begin with an underscore, and so doesn't mind them.
    fn listed(&self) -> impl Iterator<Item = (&String, &T)> {
        self.children
            .iter()
            .flatten()
            .filter(|(name, _)| !name.starts_with('_'))
    }
}

/// The path of the first such node. `None` also if `store` is no v2 store.
pub(super) fn first(store: &[u8]) -> Option<String> {
    let store: Store = serde_json::from_slice(store).ok()?;
    let mut folders = store.root.listed().filter(|(name, _)| *name != CLUSTER);
    folders.find_map(|(folder, node)| {
        let (name, _) = node
            .listed()
            .find(|(_, child)| folder != AUTH || child.listed().next().is_some())?;
        Some(format!("/{folder}/{name}"))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn with(path: &str) -> Value {
        let wrap = |node, name: &str| json!({"Children": {name: node}});
        path.rsplit('/').fold(json!({"Children": null}), wrap)
    }

    #[test]
    fn only_keys_users_and_roles_count() {
        for (path, expected) in [
            ("0/members/a", None),
            ("1", None),
            ("1/_hidden", None),
            ("1/key", Some("/1/key")),
            ("2/users", None),
            ("2/users/root", Some("/2/users")),
        ] {
            let store = json!({"Root": with(path)}).to_string();
            assert_eq!(first(store.as_bytes()).as_deref(), expected, "{path}");
        }
    }
}
