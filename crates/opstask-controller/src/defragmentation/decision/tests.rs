use serde_json::json;

use api::v1alpha1::MemberRole;

use super::*;

/// An Etcd with a quota of 4Gi that is defragmented at 03:00, and the controller's part in it.
struct Cluster {
    etcd: Etcd,
    members: Vec<EtcdMemberStatus>,
    task: Option<EtcdOpsTask>,
}

impl Cluster {
    /// Each member has a file of 2000Mi, of which it could reclaim so many. The first one leads.
    fn new(reclaimable: &[u64]) -> Self {
        let conditions = NEEDED_CONDITIONS.map(|type_| json!({"type": type_, "status": "True"}));
        let etcd = json!({
            "metadata": {"name": "main", "uid": "u1", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"replicas": reclaimable.len(), "etcd": {"quota": "4Gi", "defragmentationSchedule": "0 3 * * *"}},
            "status": {"conditions": conditions},
        });
        let member = |(ordinal, reclaimable): (usize, &u64)| EtcdMemberStatus {
            role: Some(if ordinal == 0 {
                MemberRole::Leader
            } else {
                MemberRole::Follower
            }),
            db_size: Some(quantity::from_bytes(2000 << 20)),
            db_size_in_use: Some(quantity::from_bytes((2000 - reclaimable) << 20)),
            ..EtcdMemberStatus::default()
        };
        Self {
            etcd: serde_json::from_value(etcd).unwrap(),
            members: reclaimable.iter().enumerate().map(member).collect(),
            task: None,
        }
    }

    /// Reconciles until nothing changes. A new task ends at once in `state`. Returns the reasons of the new tasks.
    fn at(&mut self, time: &str, state: &str) -> String {
        let (now, mut reasons) = (format!("2026-01-02T{time}:00.5Z").parse().unwrap(), String::new());
        for _ in 0..5 {
            let record = match decide(&self.etcd, &self.members, self.task.as_ref(), now) {
                Decision::Wait(_) => return reasons,
                Decision::Record(record) => record,
                Decision::Start {
                    record,
                    min_reclaimable,
                } => {
                    let mut task = crate::defragmentation::task(&self.etcd, String::new(), min_reclaimable);
                    task.status = serde_json::from_value(json!({"state": state})).unwrap();
                    self.task = Some(task);
                    reasons += record.reason.as_ref().unwrap();
                    record
                }
            };
            self.etcd.status.as_mut().unwrap().defragmentation =
                serde_json::from_value(json!(record)).unwrap();
        }
        panic!("the controller doesn't come to rest");
    }

    /// Those of the times at which a task is created.
    fn starts(&mut self, times: &str, state: &str) -> String {
        let starts: Vec<_> = times
            .split(' ')
            .filter(|time| !self.at(time, state).is_empty())
            .collect();
        starts.join(" ")
    }
}

#[test]
fn a_scheduled_time_gets_one_task_if_a_member_is_worth_it() {
    let times = "02:59 03:00 03:01 04:30";
    assert_eq!(Cluster::new(&[0, 200, 0]).starts(times, "Succeeded"), "03:00");
    assert_eq!(Cluster::new(&[199, 199, 199]).starts(times, "Succeeded"), "");
}

#[test]
fn a_missed_time_is_made_up_for_until_the_deadline() {
    for (time, expected) in [("04:59", "Scheduled"), ("05:00", "")] {
        let mut cluster = Cluster::new(&[500]);
        let healthy = cluster.etcd.status.replace(api::v1alpha1::EtcdStatus::default());
        assert_eq!(cluster.at("03:00", "Succeeded"), "");
        cluster.etcd.status = healthy;
        assert_eq!(cluster.at(time, "Succeeded"), expected);
    }
}

#[test]
fn only_the_etcds_own_schedule_ends_with_the_maintenance_window() {
    let times = "03:00 03:10 03:15 03:25 03:45";
    for (is_named, expected) in [(false, "03:10 03:15 03:25"), (true, "03:00 03:10 03:25 03:45")] {
        let mut cluster = Cluster::new(&[0, 500, 0]);
        let etcd = &mut cluster.etcd;
        let window = json!({"timeWindow": {"begin": "030000+0000", "end": "033000+0000"}});
        etcd.spec.maintenance = serde_json::from_value(window).unwrap();
        etcd.spec.etcd.defragmentation_schedule.take_if(|_| !is_named);
        etcd.status.as_mut().unwrap().default_schedules =
            serde_json::from_value(json!({"defragmentation": "10 3 * * *"})).unwrap();
        crate::defragmentation::trim(etcd);
        assert_eq!(cluster.starts(times, "Failed"), expected);
    }
}

#[test]
fn a_failed_task_is_repeated_less_and_less_often() {
    let times = "03:00 03:04 03:05 03:14 03:15 03:34 03:35 06:00";
    assert_eq!(
        Cluster::new(&[0, 500, 0]).starts(times, "Failed"),
        "03:00 03:05 03:15 03:35"
    );
}

#[test]
fn a_task_that_runs_or_was_deleted_gets_no_successor() {
    let mut cluster = Cluster::new(&[1500, 0, 0]);
    assert_eq!(cluster.starts("03:00 04:30", "InProgress"), "03:00");
    cluster.task = None;
    assert_eq!(cluster.starts("04:31 04:45", "Succeeded"), "");
}

#[test]
fn sizes_that_never_change_cause_one_task_an_hour() {
    assert_eq!(
        Cluster::new(&[0, 1024, 0]).starts("12:00 12:59 13:00", "Succeeded"),
        "12:00 13:00"
    );
    assert_eq!(Cluster::new(&[0, 1023, 0]).at("12:00", "Succeeded"), "");
}

#[test]
fn a_single_member_is_defragmented_by_size_only_on_request() {
    let mut cluster = Cluster::new(&[1500]);
    assert_eq!(cluster.at("12:00", "Succeeded"), "");
    cluster.etcd.spec.etcd.defragmentation_threshold = Some(quantity::from_bytes(1 << 30));
    assert_eq!(cluster.at("12:00", "Succeeded"), "ThresholdReached");
}

#[test]
fn nothing_is_defragmented_while_a_steward_is_outdated() {
    let mut cluster = Cluster::new(&[500, 500, 500]);
    let errors = serde_json::from_value(json!([{"code": "StewardOutdated", "description": ""}])).unwrap();
    cluster.etcd.status.as_mut().unwrap().last_errors = errors;
    assert_eq!(cluster.at("03:00", "Succeeded"), "");
    cluster.etcd.status.as_mut().unwrap().last_errors.clear();
    assert_eq!(cluster.at("03:01", "Succeeded"), "Scheduled");
}

#[test]
fn a_missed_time_stays_on_record_until_another_is_dealt_with() {
    let missed = |cluster: &Cluster| json!(cluster.etcd.status)["defragmentation"]["missed"].take();
    let mut cluster = Cluster::new(&[500]);
    let condition = cluster.etcd.status.as_mut().unwrap().conditions.pop();
    assert_eq!(cluster.starts("03:00 03:01", "Succeeded"), "");
    cluster.etcd.status.as_mut().unwrap().conditions.extend(condition);
    assert_eq!(cluster.at("05:00", "Succeeded"), "");
    assert_eq!(
        missed(&cluster),
        "2026-01-02T03:00:00Z: the Etcd had no condition AllMembersReady yet"
    );
    cluster.etcd.spec.etcd.defragmentation_schedule = serde_json::from_value(json!("0 6 * * *")).unwrap();
    assert_eq!(cluster.at("06:00", "Succeeded"), "Scheduled");
    assert!(missed(&cluster).is_null());
}

#[test]
fn a_task_that_has_waited_starts_only_while_the_spec_calls_for_it() {
    for (members, cause, time, expected) in [
        (1, reason::SCHEDULED, "04:59", false),
        (1, reason::SCHEDULED, "05:00", true),
        (3, reason::THRESHOLD_REACHED, "12:00", false),
        (1, reason::THRESHOLD_REACHED, "12:00", true),
        (1, "", "12:00", false),
    ] {
        let etcd = Cluster::new(&vec![1500; members]).etcd;
        let task = crate::defragmentation::task(&etcd, cause.to_owned(), 0);
        let now = format!("2026-01-02T{time}:00Z").parse().unwrap();
        assert_eq!(is_outdated(&task, &etcd, now), expected, "{cause} at {time}");
    }
}
