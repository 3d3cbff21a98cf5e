use api::fleet::UpdateState;
use serde_json::{Value, json};

use crate::{
    output::page::Page,
    report::Report,
    screen::{SortBy, fleet},
    testing::{healthy, now, report_of, set_false, terminal},
};

const GUIDE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/usage/monitoring.md");

/// An updated Etcd whose backups work, and reach up to this time.
fn backed_up_until(time: &str) -> Value {
    let mut cluster = healthy();
    let status = &mut cluster["etcd"]["status"];
    status["lastBackupTime"] = json!(format!("2026-01-01T{time}Z"));
    let conditions = status["conditions"].as_array_mut().unwrap();
    conditions
        .extend(["BackupReady", "AllMembersUpdated"].map(|type_| json!({"type": type_, "status": "True"})));
    cluster
}

/// Healthy Etcds: one is written to, one is idle, one has rare deltas and awaits an update, and one has no store.
fn reports() -> [Report; 4] {
    let mut idle = backed_up_until("11:51:00");
    idle["members"][0]["status"]["snapshots"] = json!({
        "uncoveredRevisions": 0, "coveredUntil": "2026-01-01T11:51:00Z", "lastFull": {"timestamp": "2026-01-01T05:00:00Z"},
    });
    let mut pending = backed_up_until("11:56:00");
    set_false(&mut pending, "AllMembersUpdated", "UpdatePending", "");
    let mut without_store = backed_up_until("11:59:48");
    without_store["etcd"]["spec"]["backup"] = json!({});
    without_store["etcd"]["status"]["lastBackupTime"] = Value::Null;
    let clusters = [
        ("main", backed_up_until("11:59:48")),
        ("config", idle),
        ("events", pending),
        ("cache", without_store),
    ];
    clusters.map(|(name, cluster)| Report {
        name: name.to_owned(),
        ..report_of(&cluster)
    })
}

fn piped(reports: &[Report], sort_by: Option<SortBy>) -> String {
    fleet(Page::default(), reports, false, false, sort_by, now()).text()
}

#[test]
fn the_guide_shows_the_fleet_by_its_loss() {
    let screen = fleet(terminal(), &reports(), true, false, Some(SortBy::Loss), now()).text();
    let guide = std::fs::read_to_string(GUIDE).unwrap();
    assert!(guide.contains(&format!("```text\n{screen}```")), "{screen}");
}

#[test]
fn a_pipe_shows_that_an_idle_etcd_would_lose_nothing() {
    let table = piped(&reports(), None);
    assert!(table.starts_with("NAME  "), "{table}");
    assert!(table.contains("  9m      nothing     Updated\n"), "{table}");
}

#[test]
fn a_sorted_table_has_its_counts_in_a_pipe_too() {
    let mut reports = reports();
    reports[1].update_state = UpdateState::Halted;
    for (sort_by, expected) in [
        (SortBy::Loss, ["cache", "events", "main", "config"]),
        (SortBy::Update, ["config", "events", "main", "cache"]),
    ] {
        let table = piped(&reports, Some(sort_by));
        assert!(
            table.contains("\nUpdate   1 Halted   1 Pending   2 Updated\n\nNAME  "),
            "{table}"
        );
        let names: Vec<_> = table
            .lines()
            .skip(5)
            .filter_map(|line| line.split(' ').next())
            .collect();
        assert_eq!(names, expected, "{table}");
    }
}
