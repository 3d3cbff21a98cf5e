//! Schedules in manifests.

use std::{borrow::Cow, fmt};

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
pub use user_input::schedule::{InvalidSchedule, Schedule};
use user_input::schedule::{MONTHS, WEEKDAYS};

/// A schedule as the user wrote it: minute, hour, day of month, month and day of week, each `*`, a number, a
/// range `a-b`, a step `*/n`, `a-b/n` or `a/n`, or a comma list of these; months and days of the week also by
/// name. Sunday is `0` or `7`. A range may wrap around, like `22-4` or `fri-mon`. Times are UTC.
///
/// The text is kept, so that what is read is written back unchanged; [`CronSchedule::parse`] checks it.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(transparent)]
pub struct CronSchedule(String);

impl CronSchedule {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn parse(&self) -> Result<Schedule, InvalidSchedule> {
        self.0.parse()
    }
}

impl fmt::Display for CronSchedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl JsonSchema for CronSchedule {
    fn schema_name() -> Cow<'static, str> {
        "CronSchedule".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "maxLength": 128,
            "x-kubernetes-validations": [{
                "rule": format!("self.matches('{}')", schema_pattern()),
                "message": "must be five fields in UTC (minute, hour, day of month, month, day of week), like 0 3 * * 0 \
                            or */15 * * * *",
            }, {
                "rule": format!("!self.matches('{}')", never_due_pattern()),
                "message": "never runs, since the month has no such day: use day 28, or * for the month",
            }],
        })
    }
}

/// The pattern of five fields, each `*` or a comma list of values and ranges with optional steps.
fn schema_pattern() -> String {
    let months: &str = &format!("1[0-2]|0?[1-9]|(?i:{MONTHS})");
    let weekdays: &str = &format!("0?[0-7]|(?i:{WEEKDAYS})");
    let values = [
        "[0-5]?[0-9]",
        "2[0-3]|[01]?[0-9]",
        "3[01]|[12][0-9]|0?[1-9]",
        months,
        weekdays,
    ];
    let field = |value: &str| {
        let item = format!("([*]/[1-9][0-9]?|({value})(-({value}))?(/[1-9][0-9]?)?)");
        format!("([*]|{item}(,{item})*)")
    };
    format!("^ *{} *$", values.map(field).join(" +"))
}

/// The pattern of days that their month doesn't have. Finds the usual mistakes; the parser finds all.
fn never_due_pattern() -> String {
    let february = "0?2|(?i:feb)";
    let short = format!("{february}|0?[469]|11|(?i:apr|jun|sep|nov)");
    let days = format!("30 +({february})|(30[-,])?31 +({february})|31 +({short})(,({short}))*");
    format!("^ *[^ ]+ +[^ ]+ +({days}) +[*] *$")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn refuses_days_that_no_month_has() {
        let pattern = regex::Regex::new(&never_due_pattern()).unwrap();
        for (day_and_month, is_due) in [
            ("28 2", true),
            ("29 2", true),
            ("30 2", false),
            ("31 feb", false),
            ("30,31 02", false),
            ("30-31 2", false),
            ("30 2,3", true),
            ("30 4", true),
            ("31 4", false),
            ("31 4,Jun,9", false),
            ("31 4,5", true),
            ("31 12", true),
            ("31 *", true),
        ] {
            let text = format!("0 0 {day_and_month} *");
            let parsed = CronSchedule::new(&text).parse();
            let never = InvalidSchedule::NeverDue(text.clone());
            assert_eq!(parsed.err(), (!is_due).then_some(never), "{text}");
            assert_eq!(pattern.is_match(&text), !is_due, "{text}");
            let or_on_fridays = format!("0 0 {day_and_month} 5");
            assert!(!pattern.is_match(&or_on_fridays), "{or_on_fridays}");
        }
    }

    /// A field as etcd-druid takes it (and more), of values between `low` and `high`.
    fn field(low: u32, high: u32) -> impl Strategy<Value = String> {
        let range = (low..=high, low..=high).prop_map(|(a, b)| format!("{a}-{b}"));
        let value = prop_oneof![(low..=high).prop_map(|n| n.to_string()), range];
        let stepped = |value: String| (1..=60_u32).prop_map(move |step| format!("{value}/{step}"));
        let item = prop_oneof![
            value.clone(),
            value.prop_flat_map(stepped),
            stepped("*".to_owned())
        ];
        let list = proptest::collection::vec(item, 1..3).prop_map(|items| items.join(","));
        prop_oneof![Just("*".to_owned()), list]
    }

    proptest! {
        /// The schema and the parser take the same schedules, up to those that never come due.
        #[test]
        fn schema_and_parser_agree(
            minute in field(0, 59), hour in field(0, 23), day in field(1, 28), month in field(1, 12), weekday in field(0, 7),
        ) {
            let text = format!("{minute} {hour} {day} {month} {weekday}");
            prop_assert!(regex::Regex::new(&schema_pattern()).unwrap().is_match(&text), "{}", text);
            prop_assert!(CronSchedule::new(&text).parse().is_ok(), "{}", text);
        }
    }
}
