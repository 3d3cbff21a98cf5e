//! Each alert fires for its real cause, and the commands of its runbook clear it.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result, ensure};
use api::v1alpha1::TaskState;
use e2e::{
    TestNamespace,
    installation::with_second_installation,
    namespace::{etcd, run},
    quorum_loss::QuorumLoss,
    store::Store,
    store_gate::Gate,
    tasks::snapshot,
    tls::tls,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::ResourceExt as _;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use serde_json::json;
use testkit::{machine::execute, proxy::LinkMode};
use tokio::{
    process::{Child, Command},
    time::sleep,
};

use super::{on_call::OnCall, prometheus::Prometheus};
use crate::druidctl::Druidctl;

pub(super) const ETCD: &str = r#"etcd="t1""#;

pub(super) async fn resolve(
    prometheus: &Prometheus,
    on_call: &OnCall,
    alert: &str,
    label: &str,
) -> Result<()> {
    prometheus.fires(alert, label).await?;
    on_call.follow(alert).await?;
    prometheus.clears(alert, label).await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_member_hangs_and_the_quorum_is_lost() -> Result<()> {
    run("alert-quorum", |ns| async move {
        ns.start_with_store(3, &ns.store(Store::S3, "backup").await?)
            .await?;
        let rules = json!({"EtcdMemberDown": {"for": "5s"}, "EtcdUnavailable": {"for": "5s"}});
        let (prometheus, on_call) = (
            Prometheus::start(&ns, &rules).await?,
            OnCall::new(&ns, "pod=t1-2")?,
        );
        ns.signal("t1-2", "etcd", "STOP").await?;
        resolve(&prometheus, &on_call, "EtcdMemberDown", ETCD).await?;

        QuorumLoss::prepare(&ns, "late", 0).await?.lose_others().await?;
        resolve(&prometheus, &on_call, "EtcdUnavailable", ETCD).await?;
        ensure!(
            ns.count_keys("t1-1", "late").await? > 0,
            "the survivor's keys are lost"
        );
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_disk_is_slow() -> Result<()> {
    run("alert-disk", |ns| async move {
        ns.start_etcd(&etcd("t1", 3, &json!({}))).await?;
        let rules = json!({"EtcdSlowDisk": {"for": "5s", "window": "20s"}});
        let (prometheus, on_call) = (
            Prometheus::start(&ns, &rules).await?,
            OnCall::new(&ns, "pod=t1-2")?,
        );
        let mut strace = delay_syncs(&ns, "t1-2").await?;
        let mut client = ns.etcd_client().await?;
        let writes = async {
            loop {
                // Some fail while the member is replaced.
                let _ = client.put("key", "value", None).await;
                sleep(Duration::from_secs(2)).await;
            }
        };
        tokio::select! {
            resolved = resolve(&prometheus, &on_call, "EtcdSlowDisk", r#"pod="t1-2""#) => resolved?,
            () = writes => {}
        }
        ensure!(
            strace.try_wait()?.is_some_and(|status| status.success()),
            "the slow etcd still runs, or strace failed"
        );
        Ok(())
    })
    .await
}

/// Slows the syncs of a member's etcd down until it ends. The volumes of the dev cluster have no device to throttle.
async fn delay_syncs(ns: &TestNamespace, pod: &str) -> Result<Child> {
    let uid = ns.api::<Pod>().get(pod).await?.uid().context("a UID")?;
    let process = fs::read_dir("/proc")?.flatten().find(|process| {
        let read = |file: &str| fs::read_to_string(process.path().join(file)).unwrap_or_default();
        read("comm") == "etcd\n" && read("cgroup").contains(&uid)
    });
    Command::new("strace")
        .args([
            "-fq",
            "-o/dev/null",
            "--trace=fdatasync",
            "--inject=fdatasync:delay_enter=400ms",
            "-p",
        ])
        .arg(
            process
                .context("the member's etcd doesn't run on this machine")?
                .file_name(),
        )
        .kill_on_drop(true)
        .spawn()
        .context("start strace")
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn the_store_is_down() -> Result<()> {
    run("alert-store", |ns| async move {
        let gate = Gate::open(&ns, Store::S3).await?;
        let backup =
            json!({"store": gate.store, "deltaSnapshotPeriod": "2s", "proof": {"schedule": "* * * * *"}});
        ns.start_etcd(&etcd("t1", 1, &backup)).await?;
        ns.wait_for_reason("BackupReady", "BackupSucceeded").await?;
        let soon = json!({"for": "0s", "threshold": 45});
        let rules = json!({"EtcdBackupStale": soon, "EtcdTaskStuck": soon, "EtcdBackupProofOverdue": soon});
        let (prometheus, on_call) = (
            Prometheus::start(&ns, &rules).await?,
            OnCall::new(&ns, "task=stuck")?,
        );

        gate.set(LinkMode::Cut);
        ns.fill("/unsaved/", 1, 16).await?;
        ns.start_task("stuck", &snapshot("full")).await?;
        resolve(&prometheus, &on_call, "EtcdTaskStuck", r#"task="stuck""#).await?;
        let alerts = ["EtcdBackupStale", "EtcdBackupProofOverdue"];
        for alert in alerts {
            prometheus.fires(alert, ETCD).await?;
            on_call.run(alert, "Look").await?;
        }
        gate.set(LinkMode::Open);
        for alert in alerts {
            on_call.run(alert, "Repair").await?;
            prometheus.clears(alert, ETCD).await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_damaged_backup_fails_its_proof() -> Result<()> {
    run("alert-proof", |ns| async move {
        ns.start_with_store(1, &ns.store(Store::S3, "backup").await?)
            .await?;
        // Had the steward yet to read the snapshot back, it would find the damage first, and repair it.
        ns.wait_for_reason("BackupVerified", "Verified").await?;
        let prometheus = Prometheus::start(&ns, &json!({"EtcdBackupNotRestorable": {"for": "0s"}})).await?;
        for file in fs::read_dir(ns.snapshot_folder(Store::S3)?)? {
            let name = file?.file_name().to_string_lossy().into_owned();
            if name.starts_with("Full-") {
                ns.flip_byte(Store::S3, &name)?;
            }
        }
        ns.start_task("proof", &json!({"verifyBackups": {}})).await?;
        ns.wait_for_task("proof", TaskState::Failed, "Damaged").await?;
        resolve(
            &prometheus,
            &OnCall::new(&ns, "")?,
            "EtcdBackupNotRestorable",
            ETCD,
        )
        .await
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn the_quota_fills() -> Result<()> {
    run("alert-quota", |ns| async move {
        let mut manifest = etcd("t1", 1, &json!({}));
        manifest["spec"]["etcd"]["quota"] = json!("16Mi");
        ns.start_etcd(&manifest).await?;
        let rules = json!({"EtcdQuotaNearlyFull": {"for": "0s", "threshold": 0.5}, "EtcdQuotaExceeded": {"for": "15s"}});
        let (prometheus, on_call) = (Prometheus::start(&ns, &rules).await?, OnCall::new(&ns, "quota=64Mi")?);
        let (mut client, value) = (ns.etcd_client().await?, vec![0_u8; 256 << 10]);
        for _ in 0..36 {
            client.put("history", value.clone(), None).await?;
        }
        resolve(&prometheus, &on_call, "EtcdQuotaNearlyFull", ETCD).await?;
        prometheus.wait_for_data(r#"etcdbr_defragmentation_duration_seconds_count{endpoint=~"http.+"}"#).await?;
        prometheus.ensure_labels_are_kept().await?;

        // The steward clears the alarm as long as a defragmentation makes room, so the client keeps trying.
        let writes = async {
            for key in 0..u32::MAX {
                if client.put(key.to_string(), value.clone(), None).await.is_err() {
                    sleep(Duration::from_secs(1)).await;
                }
            }
        };
        tokio::select! {
            fired = prometheus.fires("EtcdQuotaExceeded", ETCD) => fired?,
            () = writes => {}
        }
        resolve(&prometheus, &on_call, "EtcdQuotaExceeded", ETCD).await?;
        ns.put_keys("t1-0", "/fits/", 1).await
    })
    .await
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn the_quota_is_foreseen() -> Result<()> {
    run("alert-forecast", |ns| async move {
        let mut manifest = etcd("t1", 1, &json!({}));
        manifest["spec"]["etcd"]["quota"] = json!("256Mi");
        ns.start_etcd(&manifest).await?;
        let rules = json!({"EtcdQuotaForecast": {"for": "0s", "window": "20s", "threshold": 100}});
        let (prometheus, ctl) = (Prometheus::start(&ns, &rules).await?, Druidctl(&ns));
        let grow = async {
            for round in 0..u32::MAX {
                ns.fill(&format!("/leak/{round}/"), 1, 256 << 10).await?;
                sleep(Duration::from_secs(1)).await;
            }
            anyhow::Ok(())
        };
        let foresee = async {
            prometheus.fires("EtcdQuotaForecast", ETCD).await?;
            ns.wait_until("t1-0", "have a forecast", has_forecast).await?;
            ctl.prints("status t1", "at this rate, the quota is reached in about")
                .await?;
            OnCall::new(&ns, "")?.run("EtcdQuotaForecast", "Look").await
        };
        tokio::select! {
            foreseen = Box::pin(foresee) => foreseen?,
            Err(error) = Box::pin(grow) => return Err(error),
        }
        ns.wait_until("t1-0", "have no forecast", |member| !has_forecast(member))
            .await?;
        prometheus.clears("EtcdQuotaForecast", ETCD).await
    })
    .await
}

fn has_forecast(member: &api::v1alpha1::EtcdMember) -> bool {
    member
        .status
        .as_ref()
        .is_some_and(|status| status.quota_expected_at.is_some())
}

#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_certificate_expires_and_a_rollout_sticks() -> Result<()> {
    run("alert-spec", |ns| async move {
        let on_call = OnCall::new(&ns, "secret=own-server manifest=etcd.json")?;
        issue_certificates(&ns, &on_call).await?;
        let mut manifest = etcd("t1", 1, &json!({}));
        manifest["spec"]["etcd"]["clientUrlTls"] = tls("own");
        ns.start_etcd(&manifest).await?;
        let rules = json!({"EtcdCertificateAtRisk": {"for": "0s"}, "EtcdRolloutStuck": {"for": "20s"}});
        let prometheus = Prometheus::start(&ns, &rules).await?;
        ns.wait_for_reason("TLSReady", "CertificateExpiresSoon").await?;
        resolve(&prometheus, &on_call, "EtcdCertificateAtRisk", ETCD).await?;

        on_call.save("etcd.json", &manifest.to_string())?;
        manifest["spec"]["priorityClassName"] = json!("missing");
        let mistake = tempfile::NamedTempFile::new()?;
        fs::write(&mistake, manifest.to_string())?;
        let file = format!("--filename={}", mistake.path().display());
        execute("kubectl", &["-n", &ns.name, "apply", &file]).await?;
        ns.wait_for_reason("AllMembersUpdated", "PodRefused").await?;
        resolve(&prometheus, &on_call, "EtcdRolloutStuck", ETCD).await
    })
    .await
}

/// Puts a certificate that expires tomorrow into the Secrets of `tls("own")`, and gives its successor to `on_call`.
async fn issue_certificates(ns: &TestNamespace, on_call: &OnCall) -> Result<()> {
    let (mut ca, ca_key, key) = (
        CertificateParams::default(),
        KeyPair::generate()?,
        KeyPair::generate()?,
    );
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "CA");
    let issuer = Issuer::from_params(&ca, &ca_key);
    let hosts = ["localhost", "t1-local", "t1-client.NS.svc", "*.t1-peer.NS.svc"];
    let mut leaf = CertificateParams::new(hosts.map(|host| host.replace("NS", &ns.name)))?;
    on_call.save("tls.crt", &leaf.signed_by(&key, &issuer)?.pem())?;
    on_call.save("tls.key", &key.serialize_pem())?;
    leaf.not_after = date_time_ymd(1970, 1, 2) + Timestamp::now().as_duration().unsigned_abs();
    let expiring = leaf.signed_by(&key, &issuer)?.pem();
    for (name, data) in [
        ("own-ca", json!({"ca.crt": ca.self_signed(&ca_key)?.pem()})),
        (
            "own-server",
            json!({"tls.crt": expiring, "tls.key": key.serialize_pem()}),
        ),
    ] {
        let secret =
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data});
        ns.apply::<Secret>(&secret).await?;
    }
    Ok(())
}

/// In an installation of its own, since other scenarios need the shared controllers.
#[tokio::test]
#[ignore = "needs Druid in the dev cluster"]
async fn a_controller_is_down() -> Result<()> {
    run("alert-controller", |ns| async move {
        let values = format!(
            "scope.class=alerts,scope.namespaces={{{}}},controllers.etcd-controller.enabled=false,\
             controllers.compaction-controller.enabled=false,controllers.opstask-controller.enabled=false",
            ns.name
        );
        with_second_installation(&ns, &values, Box::pin(stop_and_start_custodian(&ns))).await
    })
    .await
}

async fn stop_and_start_custodian(ns: &TestNamespace) -> Result<()> {
    let (alert, label) = ("DruidControllerDown", r#"controller="custodian""#);
    let prometheus = Prometheus::of_release(ns, "second", &ns.name, &json!({alert: {"for": "5s"}})).await?;
    prometheus.clears(alert, label).await?;
    execute(
        "kubectl",
        &["-n", &ns.name, "scale", "deployment/custodian", "--replicas=0"],
    )
    .await?;
    resolve(
        &prometheus,
        &OnCall::new(ns, "controller=custodian")?,
        alert,
        label,
    )
    .await
}
