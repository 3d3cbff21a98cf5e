//! Invented histories: each checker finds its violation, and accepts valid histories.

use super::*;
use crate::history::Append;

const ONE: u64 = 0xA;
const OTHER: u64 = 0xB;

fn response(cluster: u64, call: u64, returned: u64) -> Response {
    Response {
        cluster,
        call,
        returned,
    }
}

fn append(number: i64, revision: i64, cluster: u64) -> Append {
    Append {
        key: format!("{LOG}{number}"),
        revision,
        cluster,
    }
}

/// Keys 1, 2… at the revisions 11, 12…
fn log(numbers: impl IntoIterator<Item = i64>) -> Log {
    numbers
        .into_iter()
        .map(|number| (format!("{LOG}{number}"), number + 10))
        .collect()
}

/// Records in which the keys 1 to 5 are written and watched.
fn records() -> Records {
    Records {
        appends: (1..=5).map(|number| append(number, number + 10, ONE)).collect(),
        watched: log(1..=5),
        watched_to: 15,
        ..Records::default()
    }
}

fn message(result: anyhow::Result<()>) -> String {
    result.map_or_else(|error| format!("{error:#}"), |()| "ok".to_owned())
}

#[test]
fn the_checker_finds_two_clusters() {
    let check = |answers: &[Response]| message(check_single_cluster(answers));
    assert_eq!(check(&[]), "ok");
    assert_eq!(check(&[response(ONE, 1, 5), response(ONE, 2, 3)]), "ok");
    // Sent before the other cluster responded.
    assert_eq!(check(&[response(ONE, 1, 9), response(OTHER, 4, 6)]), "ok");
    let both = check(&[response(ONE, 1, 2), response(OTHER, 3, 4), response(ONE, 5, 6)]);
    assert!(both.contains("two clusters served"), "{both}");
}

#[test]
fn the_checker_finds_a_lost_write() {
    let check =
        |losses: &[Loss], cluster, log: &Log| message(check_no_lost_writes(&records(), losses, cluster, log));
    assert_eq!(check(&[], ONE, &log(1..=5)), "ok");
    let lost = check(&[], ONE, &log([1, 2, 4, 5]));
    assert!(lost.contains("1 acknowledged writes are lost"), "{lost}");
}

#[test]
fn stored_writes_must_survive_a_loss_of_all_volumes() {
    let mut records = records();
    records.appends.push(append(6, 1000, OTHER));
    let all = |numbers: &[i64]| {
        numbers
            .iter()
            .map(|n| (format!("{LOG}{n}"), n + 10))
            .collect::<Log>()
    };
    let check = |losses: &[Loss], log: &Log| message(check_no_lost_writes(&records, losses, OTHER, log));
    let loss = Loss {
        since: 1,
        covered: 13,
    };
    // 4 and 5 weren't covered.
    assert_eq!(check(&[loss], &all(&[1, 2, 3, 6])), "ok");
    let lost = check(&[loss], &all(&[1, 2, 6]));
    assert!(lost.contains("1 acknowledged writes are lost"), "{lost}");
    let lost = check(&[loss], &all(&[1, 2, 3]));
    assert!(lost.contains("1 acknowledged writes are lost"), "{lost}");
    let unexpected = check(&[], &all(&[1, 2, 3, 4, 5, 6]));
    assert!(
        unexpected.contains("all volumes were lost 0 times"),
        "{unexpected}"
    );
}

#[test]
fn the_checker_finds_an_incomplete_watch() {
    let check = |records: &Records| message(check_watch(records, &log(1..=5)));
    let mut records = records();
    assert_eq!(check(&records), "ok");
    records.watched.remove(&format!("{LOG}2"));
    let short = check(&records);
    assert!(short.contains("silent about 1 keys"), "{short}");
    // The client has listed the keys at this revision.
    records.relisted.push(12);
    assert_eq!(check(&records), "ok");
    // Only `watch_is_complete` fails for a watch that hasn't reached the last write.
    records.watched_to = 14;
    records.watched.remove(&format!("{LOG}5"));
    assert_eq!(check(&records), "ok");
    assert!(!records.watch_is_complete());
}

fn operation(write: bool, value: &str, call: u64, returned: Option<u64>) -> RegisterOperation {
    RegisterOperation {
        client: usize::try_from(call).unwrap_or_default(),
        key: "/register/0".to_owned(),
        write,
        value: value.to_owned(),
        call,
        returned,
    }
}

#[test]
fn the_checker_finds_a_stale_read() {
    let write = |value, call, returned| operation(true, value, call, returned);
    let read = |value, call, returned| operation(false, value, call, Some(returned));
    let check = |operations: &[RegisterOperation], losses: &[Loss]| {
        message(check_registers(operations.to_vec(), losses))
    };
    let stale = [write("1", 1, Some(2)), write("2", 3, Some(4)), read("1", 5, 6)];
    let found = check(&stale, &[]);
    assert!(found.contains("not linearizable"), "{found}");
    // After a loss of all volumes, the backups may have the older value.
    let loss = Loss { since: 5, covered: 0 };
    assert_eq!(check(&stale, &[loss]), "ok");
    // It is unknown when the second write took effect.
    let unknown = [
        write("1", 1, Some(2)),
        write("2", 3, None),
        read("1", 5, 6),
        read("2", 7, 8),
    ];
    assert_eq!(check(&unknown, &[]), "ok");
    let back = [&unknown[..], &[read("1", 9, 10)]].concat();
    let found = check(&back, &[]);
    assert!(found.contains("not linearizable"), "{found}");
}

#[test]
fn the_checker_finds_backups_of_another_history() {
    let check = |restored: &Log| message(compare(restored, &log(1..=5)));
    assert_eq!(check(&log(1..=5)), "ok");
    let short = check(&log(1..=4));
    assert!(short.contains("1 keys missing"), "{short}");
    let other = check(&log(1..=6));
    assert!(other.contains("1 that aren't in the cluster"), "{other}");
    let mut moved = log(1..=5);
    moved.insert(format!("{LOG}1"), 99);
    let moved = check(&moved);
    assert!(moved.contains("revisions differ"), "{moved}");
}
