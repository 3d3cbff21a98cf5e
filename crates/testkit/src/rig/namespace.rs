//! Gives any scenario EtcdMembers, in the cluster of `KUBECONFIG`, if `RIG_ETCD_MEMBERS` is set.

use std::{
    env,
    io::{Seek as _, Write as _},
    process::Command,
};

use anyhow::ensure;
use api::labels::annotation;
use serde_json::{Value, json};

use crate::machine::tool;

/// Whether all rigs of this process get a [`Namespace`].
pub fn has_etcd_members() -> bool {
    env::var_os("RIG_ETCD_MEMBERS").is_some()
}

/// The EtcdMember and the Lease of a member, as the etcd-controller creates them.
pub fn member_objects(name: &str, as_learner: bool) -> [Value; 2] {
    let annotations = if as_learner {
        json!({annotation::CREATE_AS_LEARNER: ""})
    } else {
        json!({})
    };
    let metadata = json!({"name": name, "annotations": annotations});
    [
        json!({"apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "EtcdMember", "metadata": metadata}),
        json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": name}}),
    ]
}

/// The namespace of one rig. It uses kubectl, because rigs are configured and dropped without `await`.
#[derive(Debug)]
pub(super) struct Namespace {
    pub(super) name: String,
}

impl Namespace {
    pub(super) fn create() -> anyhow::Result<Self> {
        let namespace = Self {
            name: format!("rig-{:08x}", rand::random::<u32>()),
        };
        namespace.kubectl(&["create", "namespace", &namespace.name], [])?;
        Ok(namespace)
    }

    /// Members that are added to a formed cluster are learners.
    pub(super) fn add_members<'a>(&self, names: impl Iterator<Item = &'a str>) -> anyhow::Result<()> {
        let has_formed = !self.recorded_clusters()?.is_empty();
        let objects = names.flat_map(|name| member_objects(name, has_formed));
        self.kubectl(&["create", "--validate=false", "-f=-"], objects)
            .map(drop)
    }

    /// The cluster ID of each EtcdMember that has one.
    pub(super) fn recorded_clusters(&self) -> anyhow::Result<Vec<String>> {
        let ids = self.kubectl(
            &["get", "etcdmembers", "-o=jsonpath={.items[*].status.clusterID}"],
            [],
        )?;
        Ok(ids.split_whitespace().map(str::to_owned).collect())
    }

    pub(super) fn delete_members(&self) -> anyhow::Result<()> {
        self.kubectl(&["delete", "etcdmembers,leases", "--all"], [])
            .map(drop)
    }

    fn kubectl(&self, args: &[&str], objects: impl IntoIterator<Item = Value>) -> anyhow::Result<String> {
        let mut input = tempfile::tempfile()?;
        objects
            .into_iter()
            .try_for_each(|object| writeln!(input, "{object}"))?;
        input.rewind()?;
        let output = Command::new(tool("kubectl")?)
            .args(["--namespace", &self.name])
            .args(args)
            .stdin(input)
            .output()?;
        ensure!(
            output.status.success(),
            "kubectl {args:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8(output.stdout)?)
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = self.kubectl(&["delete", "namespace", &self.name, "--wait=false"], []);
    }
}
