//! The EtcdMembers and Leases of a run. There is no etcd-controller, so that they are created here.

use std::sync::Arc;

use anyhow::ensure;
use api::{
    labels,
    v1alpha1::{Condition, EtcdMember, MemberState, find_condition},
};
use e2e::{
    api_server::{ADMIN, ApiServer},
    namespace::TestNamespace,
};
use k8s_openapi::api::coordination::v1::Lease;
use kube::{ResourceExt as _, api::DeleteParams};
use testkit::{
    kube_api::member_objects,
    proxy::{LinkMode, Proxy},
    rig::Rig,
};

/// The Kubernetes objects of a run's members.
pub(crate) struct KubernetesObjects {
    ns: TestNamespace,
    api: Arc<ApiServer>,
    /// Between the stewards and the API server.
    link: Proxy,
}

impl KubernetesObjects {
    /// Creates a namespace with the objects of a rig's members, and has the stewards use it from their next
    /// start on.
    pub(crate) async fn create(api: &Arc<ApiServer>, rig: &mut Rig, seed: u64) -> anyhow::Result<Self> {
        let objects = Self {
            ns: TestNamespace::create(&api.client().await?, format!("shaker-{seed}")).await?,
            api: Arc::clone(api),
            link: Proxy::start(0, api.port).await?,
        };
        objects.add_members(rig, 0, false).await?;
        Ok(objects)
    }

    /// Creates the objects of the members from an ordinal on, and configures all stewards. Members that are
    /// added to a formed cluster get the annotation for learners.
    pub(crate) async fn add_members(&self, rig: &mut Rig, from: usize, formed: bool) -> anyhow::Result<()> {
        for member in &rig.members[from..] {
            self.create_member(&member.name, formed).await?;
        }
        let file = rig.store().with_file_name("kubeconfig");
        self.api.write_kubeconfig(ADMIN, self.link.port, &file)?;
        rig.use_kubeconfig(&file, &self.ns.name)
    }

    async fn create_member(&self, name: &str, formed: bool) -> anyhow::Result<()> {
        let [member, lease] = member_objects(name, formed);
        self.ns.apply::<EtcdMember>(&member).await?;
        self.ns.apply::<Lease>(&lease).await?;
        Ok(())
    }

    /// Deletes and creates the EtcdMember of a member.
    pub(crate) async fn recreate_member(&self, name: &str) -> anyhow::Result<()> {
        let members = self.ns.api::<EtcdMember>();
        members.delete(name, &DeleteParams::default()).await?;
        self.create_member(name, false).await
    }

    /// Deletes and creates the objects of all members, as for a new Etcd.
    pub(crate) async fn recreate_all(&self, rig: &Rig) -> anyhow::Result<()> {
        for member in &rig.members {
            let leases = self.ns.api::<Lease>();
            leases.delete(&member.name, &DeleteParams::default()).await?;
            self.recreate_member(&member.name).await?;
        }
        Ok(())
    }

    pub(crate) fn set_link(&self, mode: LinkMode) {
        self.link.set(mode);
    }

    /// Checks that all EtcdMembers report that their members serve this cluster.
    pub(crate) async fn check_status(&self, rig: &Rig, cluster: u64) -> anyhow::Result<()> {
        for member in &rig.members {
            let object = self.ns.api::<EtcdMember>().get(&member.name).await?;
            let is_learner = object
                .annotations()
                .contains_key(labels::annotation::CREATE_AS_LEARNER);
            let status = object.status.unwrap_or_default();
            let recorded = status.cluster_id.as_deref();
            ensure!(
                recorded.and_then(|id| u64::from_str_radix(id, 16).ok()) == Some(cluster),
                "{} records the cluster {recorded:?}, and serves {cluster:x}",
                member.name
            );
            let ready = find_condition(&status.conditions, "Ready");
            ensure!(
                ready.is_some_and(Condition::is_true) && status.state == Some(MemberState::Started),
                "{} serves, and records {:?} and {ready:?}",
                member.name,
                status.state
            );
            ensure!(
                !is_learner,
                "{} is a voter, and is marked as a learner",
                member.name
            );
        }
        Ok(())
    }
}
