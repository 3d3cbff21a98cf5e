//! The CA and the certificates of the peers are replaced while clients write. The etcd-controller's own code decides what
//! the members get, and when.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use api::{steward::tls, v1alpha1::Etcd};
use etcd_controller::{
    Images,
    build::config::config_map,
    cluster::{SecretData, ValidatedCluster},
    dereference::Referenced,
    pki::{Authority, CertificateSpec, Usage},
    validate::validate,
};
use jiff::Timestamp;
use k8s_openapi::{ByteString, api::core::v1::Secret};
use serde_json::json;
use testkit::{
    rig::{Rig, Setup},
    writer::Writer,
};
use tokio::time::sleep;

/// The kubelets don't update the files of all pods at the same time.
const KUBELET_DELAY: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_mins(8);

/// Secrets with a new CA, and a certificate for the peers.
fn certificates() -> anyhow::Result<BTreeMap<String, Secret>> {
    let authority = Authority::create()?;
    let certified = authority.issue(&CertificateSpec {
        common_name: "peer".to_owned(),
        names: vec!["127.0.0.1".to_owned()],
        usage: Usage::Server,
    })?;
    let bytes = |text: &str| ByteString(text.as_bytes().to_vec());
    let secret = |data: SecretData| Secret {
        data: Some(data),
        ..Secret::default()
    };
    let ca = [("ca.crt".to_owned(), bytes(&authority.certified_key().certificate))];
    let server = [
        ("tls.crt".to_owned(), bytes(&certified.certificate)),
        ("tls.key".to_owned(), bytes(&certified.key)),
    ];
    Ok(BTreeMap::from([
        ("ca".to_owned(), secret(ca.into())),
        ("server".to_owned(), secret(server.into())),
    ]))
}

/// What the etcd-controller knows of a rig.
struct Controller {
    etcd: Etcd,
    referenced: Referenced,
}

impl Controller {
    fn new() -> anyhow::Result<Self> {
        let peers = json!({"tlsCASecretRef": {"name": "ca"}, "serverTLSSecretRef": {"name": "server"}});
        let etcd = json!({
            "apiVersion": "druid.gardener.cloud/v1alpha1", "kind": "Etcd",
            "metadata": {"name": "t1", "namespace": "lab", "uid": "u-1"},
            "spec": {"replicas": 3, "etcd": {"peerUrlTls": peers}},
        });
        let referenced = Referenced {
            namespace: "lab".to_owned(),
            secrets: certificates()?,
            ..Referenced::default()
        };
        Ok(Self {
            etcd: serde_json::from_value(etcd)?,
            referenced,
        })
    }

    fn reconcile(&mut self, rig: &Rig) -> anyhow::Result<ValidatedCluster> {
        let members = (0..3).filter_map(|ordinal| rig.api.member(&format!("t1-{ordinal}")));
        let has_formed = |member: &api::v1alpha1::EtcdMember| {
            let status = member.status.as_ref();
            status.is_some_and(|status| status.cluster_id.is_some())
        };
        self.referenced.formed_members = members.filter(has_formed).map(Arc::new).collect();
        self.referenced.read_at = Timestamp::now();
        let cluster = validate(&self.etcd, &self.referenced, &Images::default())?;
        let mut applied = Secret {
            data: Some(cluster.tls.etcd.clone()),
            ..Secret::default()
        };
        applied.metadata.owner_references = Some(vec![cluster.owner.clone()]);
        self.referenced.secrets.insert("t1-etcd-tls".to_owned(), applied);
        self.referenced.applied_config = Some(config_map(&cluster)?);
        Ok(cluster)
    }
}

/// Three members that serve their peers with TLS, and have reported their certificates.
async fn start_with_peer_tls(rig: &mut Rig, certificates: &SecretData) -> anyhow::Result<()> {
    for member in &mut rig.members {
        member.peer_tls = true;
        member.write_etcd_certificates(certificates)?;
    }
    rig.reconfigure()?;
    rig.start_all()?;
    rig.wait_until_ready().await?;
    rig.wait_until("the members have reported", async || {
        let reported = (0..3).filter_map(|ordinal| rig.api.member(&format!("t1-{ordinal}"))?.status);
        let reported = reported.filter(|status| {
            status.observed_certificates_hash.is_some() && status.observed_tls_hash.is_some()
        });
        ensure!(reported.count() == 3);
        Ok(())
    })
    .await
}

/// etcd doesn't notice a new CA. The members restart their etcd for it, one after the other and the leader last.
#[tokio::test]
async fn ca_and_certificate_of_the_peers_change_under_load() -> anyhow::Result<()> {
    let mut controller = Controller::new()?;
    let mut rig = Rig::new(Setup::without_backups(3, "3.6"))?;
    let first = controller.reconcile(&rig)?.tls.etcd;
    start_with_peer_tls(&mut rig, &first).await?;
    let writer = Writer::start(&rig, Duration::from_millis(50)).await?;

    controller.referenced.secrets.extend(certificates()?);
    let (begun, mut current, mut steps) = (Instant::now(), first, Vec::new());
    loop {
        let tls = controller.reconcile(&rig)?.tls;
        if tls.etcd != current {
            steps.push(tls.rotation.as_ref().context("a rotation")?.step);
            eprintln!(
                "{:.0?}: {}",
                begun.elapsed(),
                tls.rotation.as_ref().context("a rotation")?
            );
            for member in &rig.members {
                member.write_etcd_certificates(&tls.etcd)?;
                sleep(KUBELET_DELAY).await;
            }
            current = tls.etcd;
        } else if tls.rotation.is_none() {
            break;
        }
        ensure!(begun.elapsed() < TIMEOUT, "it hangs: {:?}", tls.rotation);
        sleep(Duration::from_millis(200)).await;
    }
    eprintln!("{:.0?}: done", begun.elapsed());
    ensure!(steps.len() == 3, "{steps:?}");
    let wanted = &controller.referenced.secrets["ca"].data;
    ensure!(
        wanted.as_ref().and_then(|data| data.get("ca.crt")) == current.get(tls::PEER_CA),
        "the old CA is left"
    );
    writer.stop_and_check().await?;
    rig.wait_until_ready().await
}
