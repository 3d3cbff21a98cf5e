use api::v1alpha1::ConditionStatus::{self, False, True};
use reason_codes::Reason;
use testkit::steps::expect_error;

use super::*;

fn sample(type_: &str, status: ConditionStatus, reason: &str, is_served: bool) -> Sample {
    Sample {
        conditions: vec![Condition::new(type_, status, reason, "")],
        is_served,
        serving_members: 2,
        wanted_members: 3,
        may_be_down: true,
        ..Sample::default()
    }
}

fn names(names: &str) -> BTreeSet<String> {
    names.split_whitespace().map(str::to_owned).collect()
}

#[test]
fn a_status_may_lag_but_not_stay_wrong() {
    for (wrong, violation) in [
        (sample(READY, True, "", false), "Ready is true"),
        (sample(READY, False, "", true), "Ready isn't true"),
        (
            sample(READY, False, Reason::QuorumLost.as_str(), false),
            "called lost",
        ),
        (
            sample(ALL_MEMBERS_READY, True, "", false),
            "AllMembersReady is true",
        ),
    ] {
        let mut samples = vec![wrong; LAG];
        let error = check_samples(&samples).unwrap_err().to_string();
        assert!(error.contains(violation), "{error}");
        samples[0] = sample(READY, True, "", true);
        check_samples(&samples).unwrap();
    }
}

#[test]
fn an_outage_needs_a_fault() {
    let mut down = sample(READY, False, "", false);
    check_samples(&vec![down.clone(); OUTAGE]).unwrap();
    down.may_be_down = false;
    expect_error(check_samples(&vec![down; OUTAGE]), "no client is served").unwrap();
}

#[test]
fn a_cause_is_named_in_time() {
    let mut samples = vec![Sample::default(); LAG];
    assert!(!names_cause(&samples[1..], "cpu").unwrap());
    expect_error(names_cause(&samples, "cpu"), "doesn't name the cause").unwrap();
    samples[3].messages.push("Insufficient cpu".to_owned());
    assert!(names_cause(&samples, "cpu").unwrap());
}

#[test]
fn a_deletion_leaves_a_majority_of_the_voters() {
    for (others, voters, is_safe) in [
        ("b c", "a b c", true),
        ("b", "a b c", false),
        ("b learner", "a b c", false),
        ("b c", "a b c d e", false),
        ("b", "b c d", true),
        ("", "a", true),
    ] {
        let checked = check_deletion("a", &names(others), &names(voters));
        assert_eq!(checked.is_ok(), is_safe, "{others} of {voters}");
    }
}
