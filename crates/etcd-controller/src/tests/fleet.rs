//! An update of Druid goes through a fleet of single members, in simulated time.

use std::{collections::BTreeSet, time::Duration};

use api::{
    AppliedState,
    conditions::BACKUP_READY,
    fleet::UpdateState,
    names::{INSTALL_CONTAINER, UPDATE_HALT},
};
use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::Time};
use kube::{
    Api,
    api::DeleteParams,
    runtime::{reflector, watcher},
};
use process_basics::clock;
use steward_proto::v1::OperationState;
use testkit::fake_stewards::Response;
use tonic::Code;

use super::{rollouts::container, *};
use crate::{
    Images,
    objects::update_halt::update_id,
    rollout::setup::{image_of, options_hash, template_id},
};

const NEW_STEWARD: &str = "steward:next";
const TICK: Duration = Duration::from_secs(30);
const SLOTS: usize = 3;

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    Crashes,
    CannotBackUp,
    /// The first Etcd has lost its bucket, whichever steward it runs.
    BucketGone,
}

struct Fleet {
    server: Arc<Server>,
    names: Vec<String>,
    config: Config,
    fault: Fault,
    stewards: Arc<FakeStewards>,
    controller: Option<EtcdController>,
    /// The Etcds that have had a pod with the new steward.
    reached: BTreeSet<String>,
}

impl Fleet {
    async fn start(size: usize, slots: usize) -> Self {
        let (server, stewards) = (Server::new(), Arc::new(FakeStewards::default()));
        *stewards.snapshot_state.lock() = OperationState::Succeeded;
        let names: Vec<_> = (0..size).map(|number| format!("etcd{number:02}")).collect();
        let clock = |hours| {
            (clock::now() + Duration::from_hours(hours))
                .strftime("%H%M%S+0000")
                .to_string()
        };
        for name in &names {
            let mut etcd = etcd(name, 1);
            etcd["metadata"]["uid"] = json!(name);
            etcd["metadata"]["annotations"] = json!({annotation::SKIP_PREFLIGHT: "2"});
            etcd["spec"]["backup"]["store"] = json!({"provider": "S3", "container": "b", "prefix": name});
            etcd["spec"]["maintenance"] = json!({"timeWindow": {"begin": clock(23), "end": clock(3)}});
            server.put::<Etcd>(etcd);
        }
        let mut fleet = Self {
            server,
            names,
            config: Config {
                max_concurrent_rollouts: slots,
                ..Config::default()
            },
            fault: Fault::None,
            stewards,
            controller: None,
            reached: BTreeSet::new(),
        };
        fleet.run(2).await;
        fleet
    }

    fn update(&mut self, fault: Fault) {
        NEW_STEWARD.clone_into(&mut self.config.images.steward);
        (self.fault, self.controller) = (fault, None);
    }

    async fn run(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.reconcile_all().await;
            for name in self.names.clone() {
                self.run_pod(&name);
            }
            self.server.clear_requests();
            tokio::time::advance(TICK).await;
        }
    }

    async fn reconcile_all(&mut self) {
        let mut running = match self.controller.take() {
            Some(running) => running,
            None => controller(&self.server, self.config.clone(), Arc::clone(&self.stewards)).await,
        };
        let (etcds, mut writer) = reflector::store();
        for etcd in self.server.list::<Etcd>() {
            writer.apply_watcher_event(&watcher::Event::Apply(serde_json::from_value(etcd).unwrap()));
        }
        running.caches = caches::of(&self.server);
        running.caches.etcds = etcds;
        let (halt, update) = (&running.caches.update_halt, update_id(&self.config.images));
        halt.read(&running.context, &update).await.unwrap();
        for name in &self.names {
            running.reconcile(Arc::new(self.etcd(name))).await.unwrap();
        }
        self.controller = Some(running);
    }

    /// Stands in for Kubernetes, the steward and the custodian.
    fn run_pod(&mut self, name: &str) {
        let (set, member): (StatefulSet, _) = (self.server.get(name).unwrap(), format!("{name}-0"));
        if self.server.get::<Pod>(&member).is_none() {
            self.create_pod(name, &set);
        }
        let pod = json!(self.server.get::<Pod>(&member));
        let revision = AppliedState::of(&set).template_hash;
        let status = json!({
            "replicas": 1, "updateRevision": revision,
            "updatedReplicas": i32::from(pod["metadata"]["labels"][labels::POD_REVISION] == json!(revision)),
            "readyReplicas": i32::from(pod["status"]["conditions"][0]["status"] == "True"),
        });
        self.server.patch::<StatefulSet>(name, &json!({"status": status}));

        let fails = match self.fault {
            Fault::CannotBackUp => self.runs_update(name),
            Fault::BucketGone => *name == self.names[0] && self.reached.contains(name),
            Fault::None | Fault::Crashes => false,
        };
        let mut responses = self.stewards.responses.lock();
        responses.remove(&member);
        if fails {
            responses.insert(
                member,
                vec![Response::Refused(Code::Unavailable, "AccessDenied"); 9].into(),
            );
        }
        let status = if fails { "False" } else { "True" };
        let backups = json!({"type": BACKUP_READY, "status": status, "reason": "", "message": ""});
        self.server
            .patch::<Etcd>(name, &json!({"status": {"conditions": [backups]}}));
    }

    fn create_pod(&mut self, name: &str, set: &StatefulSet) {
        let (member, template) = (format!("{name}-0"), &set.spec.as_ref().unwrap().template);
        let is_new = image_of(template, INSTALL_CONTAINER) == Some(NEW_STEWARD);
        self.reached.extend(is_new.then(|| name.to_owned()));
        let (serves, now) = (!is_new || self.fault != Fault::Crashes, Time(clock::now()));
        let mut steward = container("etcd-steward", true);
        if !serves {
            steward["restartCount"] = json!(3);
            steward["state"] = json!({"waiting": {"reason": "CrashLoopBackOff"}});
            steward["lastState"] = json!({"terminated": {"exitCode": 1, "finishedAt": now}});
        }
        let status = if serves { "True" } else { "False" };
        let ready =
            json!({"type": "Ready", "status": status, "reason": "Serving", "lastTransitionTime": now});
        let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": name, "uid": set.uid(), "controller": true});
        let mut labels = template.metadata.clone().unwrap().labels.unwrap();
        labels.extend(
            AppliedState::of(set)
                .template_hash
                .map(|hash| (labels::POD_REVISION.to_owned(), hash)),
        );
        self.server.put::<Pod>(json!({
            "metadata": {
                "name": member, "namespace": "ns", "uid": format!("{member}-{}", now.0), "creationTimestamp": now,
                "labels": labels, "ownerReferences": [owner],
            },
            "spec": template.spec,
            "status": {
                "startTime": now, "conditions": [ready],
                "initContainerStatuses": [steward], "containerStatuses": [container("etcd", serves)],
            },
        }));
        let config: ConfigMap = self.server.get(&api::names::config_map(name)).unwrap();
        let options = options_hash(&config, template_id(set), &member);
        let status = json!({
            "clusterID": "c1", "conditions": [ready], "observedConfigHash": options,
            "capabilities": api::capability::REPORTED,
        });
        self.server
            .patch::<EtcdMember>(&member, &json!({"status": status}));
    }

    fn etcd(&self, name: &str) -> Etcd {
        self.server.get(name).unwrap()
    }

    fn pod(&self, name: &str) -> Value {
        json!(self.server.get::<Pod>(&format!("{name}-0")))
    }

    fn runs_update(&self, name: &str) -> bool {
        self.pod(name)["spec"]["initContainers"][0]["image"] == NEW_STEWARD
    }

    fn updated(&self) -> usize {
        self.names.iter().filter(|name| self.runs_update(name)).count()
    }

    fn is_halted(&self) -> bool {
        self.controller
            .as_ref()
            .unwrap()
            .caches
            .update_halt
            .cause()
            .is_some()
    }

    async fn halted(size: usize) -> Self {
        let mut fleet = Self::start(size, 1).await;
        fleet.update(Fault::Crashes);
        fleet.run(14).await;
        assert!(fleet.is_halted());
        fleet
    }
}

async fn reaches_only_the_first_slots(fault: Fault, restarts: bool) {
    let mut fleet = Fleet::start(50, SLOTS).await;
    fleet.update(fault);
    for _ in 0..9 {
        fleet.run(2).await;
        if restarts {
            // The Etcds without a slot are reconciled first.
            fleet.names.sort_by_key(|name| fleet.reached.contains(name));
            fleet.controller.take();
        }
    }
    fleet.run(1).await;
    assert_eq!((fleet.reached.len(), fleet.updated()), (SLOTS, 0));
    for name in &fleet.names {
        let expected = if fleet.reached.contains(name) {
            UpdateState::Failed
        } else {
            UpdateState::Halted
        };
        assert_eq!(UpdateState::of(&fleet.etcd(name)), expected, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_steward_that_crashes_reaches_only_the_first_slots() {
    reaches_only_the_first_slots(Fault::Crashes, false).await;
}

#[tokio::test(start_paused = true)]
async fn a_steward_that_crashes_gets_no_further_by_restarts_of_the_controller() {
    reaches_only_the_first_slots(Fault::Crashes, true).await;
}

#[tokio::test(start_paused = true)]
async fn a_steward_that_cannot_back_up_reaches_only_the_first_slots() {
    reaches_only_the_first_slots(Fault::CannotBackUp, false).await;
}

#[tokio::test(start_paused = true)]
async fn a_steward_that_cannot_back_up_gets_no_further_by_restarts_of_the_controller() {
    reaches_only_the_first_slots(Fault::CannotBackUp, true).await;
}

#[tokio::test(start_paused = true)]
async fn a_good_update_takes_one_probation_for_each_slot() {
    let mut fleet = Fleet::start(4, 2).await;
    fleet.update(Fault::None);
    fleet.run(5).await;
    assert_eq!(fleet.updated(), 2);
    fleet.run(10).await;
    assert_eq!(fleet.updated(), 4);
    let snapshots = fleet.stewards.snapshots.lock();
    let requests: BTreeSet<_> = snapshots.iter().map(|request| &request.request_id).collect();
    assert_eq!(requests.len(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_tenant_who_loses_a_bucket_halts_nothing() {
    let mut fleet = Fleet::start(3, 1).await;
    fleet.update(Fault::BucketGone);
    fleet.run(30).await;
    assert!(!fleet.is_halted());
    assert_eq!(fleet.updated(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_edit_and_an_eviction_go_on_without_a_halted_update() {
    let mut fleet = Fleet::halted(3).await;
    let edit = json!({
        "metadata": {"generation": 3, "annotations": {annotation::SKIP_PREFLIGHT: "3"}},
        "spec": {"priorityClassName": "high"},
    });
    fleet.server.patch::<Etcd>("etcd01", &edit);
    fleet.server.remove::<Pod>("etcd02-0");
    fleet.run(4).await;
    assert_eq!(fleet.pod("etcd01")["spec"]["priorityClassName"], "high");
    assert_eq!(Vec::from_iter(&fleet.reached), ["etcd00"]);
}

#[tokio::test(start_paused = true)]
async fn a_halt_ends_when_it_is_deleted() {
    let mut fleet = Fleet::halted(2).await;
    fleet.fault = Fault::None;
    let halts = Api::<ConfigMap>::namespaced(fleet.server.client(), "druid");
    halts.delete(UPDATE_HALT, &DeleteParams::default()).await.unwrap();
    fleet.run(14).await;
    assert_eq!(fleet.updated(), 2);
    assert_ne!(UpdateState::of(&fleet.etcd("etcd01")), UpdateState::Halted);
}

#[tokio::test(start_paused = true)]
async fn a_halt_ends_with_other_images() {
    let mut fleet = Fleet::halted(2).await;
    fleet.config.images = Images {
        steward: "steward:mended".to_owned(),
        ..Images::default()
    };
    fleet.controller = None;
    fleet.run(14).await;
    for name in &fleet.names {
        assert_eq!(
            fleet.pod(name)["spec"]["initContainers"][0]["image"],
            "steward:mended"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_others_wait_for_a_canary() {
    for (fault, in_the_end) in [(Fault::None, 3), (Fault::CannotBackUp, 1)] {
        let mut fleet = Fleet::start(3, SLOTS).await;
        let label = json!({"metadata": {"labels": {labels::UPDATE_FIRST: "true"}}});
        fleet.server.patch::<Etcd>("etcd02", &label);
        fleet.update(fault);
        fleet.run(5).await;
        assert_eq!(Vec::from_iter(&fleet.reached), ["etcd02"]);
        fleet.run(14).await;
        assert_eq!(fleet.reached.len(), in_the_end);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failure_after_an_eviction_in_one_namespace_halts_nothing() {
    let mut fleet = Fleet::start(1, 1).await;
    let closed = json!({"spec": {"maintenance": null}});
    fleet.server.patch::<Etcd>("etcd00", &closed);
    fleet.update(Fault::Crashes);
    fleet.run(2).await;
    fleet.server.remove::<Pod>("etcd00-0");
    fleet.run(14).await;
    assert_eq!(UpdateState::of(&fleet.etcd("etcd00")), UpdateState::Failed);
    assert!(!fleet.is_halted() && fleet.updated() == 0);
}
