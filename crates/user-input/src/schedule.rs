//! Five-field cron schedules, always in UTC.

mod utc;

use std::{borrow::Cow, fmt};

use croner::{
    Cron,
    parser::{CronParser, Seconds, Year},
};
use jiff::Timestamp;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use self::utc::Utc;

/// A schedule as the user wrote it: minute, hour, day of month, month and day of week, each `*`, a number, a
/// range `a-b`, a step `*/n`, `a-b/n` or `a/n`, or a comma list of these; months and days of the week also by
/// name. Sunday is `0` or `7`. A range may wrap around, like `22-4` or `fri-mon`. Times are UTC.
///
/// The text is kept, so that what is read is written back unchanged; [`CronSchedule::parse`] checks it.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(transparent)]
pub struct CronSchedule(String);

/// A text that isn't a schedule, or a schedule that is never due.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum InvalidSchedule {
    #[error("schedule {schedule:?} is malformed: {reason}")]
    Malformed { schedule: String, reason: String },
    #[error("schedule {0:?} never runs: no month has such a day")]
    NeverDue(String),
}

/// A parsed schedule that is due at some time.
#[derive(Clone, Debug)]
pub struct Schedule(Cron);

impl CronSchedule {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn parse(&self) -> Result<Schedule, InvalidSchedule> {
        let cron = CronParser::builder()
            .seconds(Seconds::Disallowed)
            .year(Year::Disallowed)
            .sloppy_ranges(true)
            .build()
            .parse(&expand_wrapping_ranges(&self.0))
            .map_err(|error| InvalidSchedule::Malformed {
                schedule: self.0.clone(),
                reason: error.to_string(),
            })?;
        let schedule = Schedule(cron);
        match schedule.next_after(Timestamp::UNIX_EPOCH) {
            Some(_) => Ok(schedule),
            None => Err(InvalidSchedule::NeverDue(self.0.clone())),
        }
    }
}

impl Schedule {
    /// The first time due after `time`, exclusively.
    pub fn next_after(&self, time: Timestamp) -> Option<Timestamp> {
        self.0
            .find_next_occurrence(&Utc(time), false)
            .ok()
            .map(|due| due.0)
    }

    /// The last time due at or before `time`.
    pub fn last_until(&self, time: Timestamp) -> Option<Timestamp> {
        self.0
            .find_previous_occurrence(&Utc(time), true)
            .ok()
            .map(|due| due.0)
    }
}

/// The values of a field, which repeat in a cycle.
struct Field {
    first: usize,
    count: usize,
    /// Names of the values in their order, separated by `|`.
    names: &'static str,
}

const MONTHS: &str = "jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec";
const WEEKDAYS: &str = "sun|mon|tue|wed|thu|fri|sat";
const FIELDS: [Field; 5] = [
    Field::new(0, 60, ""),
    Field::new(0, 24, ""),
    Field::new(1, 31, ""),
    Field::new(1, 12, MONTHS),
    Field::new(0, 7, WEEKDAYS),
];

impl Field {
    const fn new(first: usize, count: usize, names: &'static str) -> Self {
        Self { first, count, names }
    }

    /// How far a value is from the first one. Sunday as 7 is a whole cycle away.
    fn position(&self, value: &str) -> Option<usize> {
        let Ok(number) = value.parse::<usize>() else {
            return self
                .names
                .split_terminator('|')
                .position(|name| name.eq_ignore_ascii_case(value));
        };
        let end = self.count + usize::from(self.names == WEEKDAYS);
        number.checked_sub(self.first).filter(|position| *position < end)
    }

    /// The values of `item` as a list, if it is a range that wraps around.
    fn expand(&self, item: &str) -> Option<String> {
        let (range, step) = item.split_once('/').unwrap_or((item, "1"));
        let step = step.parse::<usize>().ok().filter(|step| *step > 0)?;
        let (from, to) = range.split_once('-')?;
        let (from, to) = (self.position(from)?, self.position(to)?);
        let values = (from..=to + self.count)
            .step_by(step)
            .map(|position| (self.first + position % self.count).to_string());
        (from > to).then(|| values.collect::<Vec<_>>().join(","))
    }
}

/// Writes `22-1` as `22,23,0,1`. The parser refuses such ranges, and the schema's pattern can't tell them from others.
fn expand_wrapping_ranges(schedule: &str) -> String {
    let fields = schedule.split_whitespace().enumerate().map(|(index, list)| {
        let expand = |item: &str| FIELDS.get(index)?.expand(item);
        let items = list
            .split(',')
            .map(|item| expand(item).unwrap_or_else(|| item.to_owned()));
        items.collect::<Vec<_>>().join(",")
    });
    fields.collect::<Vec<_>>().join(" ")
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

    fn time(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    /// The next times due after the last moment of 2025, a Wednesday.
    fn next(schedule: &str, count: usize) -> Vec<String> {
        let schedule = CronSchedule::new(schedule).parse().unwrap();
        let due = std::iter::successors(schedule.next_after(time("2025-12-31T23:59:59Z")), |last| {
            schedule.next_after(*last)
        });
        due.take(count)
            .map(|due| due.to_string()[..16].to_owned())
            .collect()
    }

    #[test]
    fn is_due_when_cron_is() {
        let table = [
            ("0 */1 * * *", ["2026-01-01T00:00", "2026-01-01T01:00"]),
            ("0 */24 * * *", ["2026-01-01T00:00", "2026-01-02T00:00"]),
            ("*/60 * * * *", ["2026-01-01T00:00", "2026-01-01T01:00"]),
            ("0 0 */3 * *", ["2026-01-01T00:00", "2026-01-04T00:00"]),
            ("5/25 12 * * *", ["2026-01-01T12:05", "2026-01-01T12:30"]),
            ("0,30 6-7 * * *", ["2026-01-01T06:00", "2026-01-01T06:30"]),
            ("15 3 * * 0", ["2026-01-04T03:15", "2026-01-11T03:15"]),
            ("15 3 * * 7", ["2026-01-04T03:15", "2026-01-11T03:15"]),
            ("15 3 * * sun", ["2026-01-04T03:15", "2026-01-11T03:15"]),
            ("15 3 * * sun-sun", ["2026-01-04T03:15", "2026-01-11T03:15"]),
            ("0 0 1 MAR,jul *", ["2026-03-01T00:00", "2026-07-01T00:00"]),
            ("0 0 29 2 *", ["2028-02-29T00:00", "2032-02-29T00:00"]),
        ];
        for (schedule, expected) in table {
            assert_eq!(next(schedule, 2), expected, "{schedule}");
        }
    }

    #[test]
    fn ranges_wrap_around() {
        for (wrapping, list) in [
            ("0 22-1 * * *", "0 0,1,22,23 * * *"),
            ("50-10/7,30 0 * * *", "4,30,50,57 0 * * *"),
            ("0 0 30-2 NOV-jan *", "0 0 1,2,30,31 1,11,12 *"),
            ("0 4 * * fri-mon", "0 4 * * 0,1,5,6"),
            ("0 4 * * SAT-SUN", "0 4 * * 0,6"),
            ("0 4 * * 7-1", "0 4 * * 0,1"),
        ] {
            assert_eq!(next(wrapping, 20), next(list, 20), "{wrapping}");
        }
    }

    /// Sunday is both 0 and 7, but a step from another day doesn't reach it as 7: 1/3 is Monday and Thursday.
    #[test]
    fn steps_over_weekdays_end_on_saturday() {
        assert_eq!(
            next("0 0 * * 1/3", 3),
            ["2026-01-01T00:00", "2026-01-05T00:00", "2026-01-08T00:00"]
        );
        assert_eq!(next("0 0 * * */7", 1), ["2026-01-04T00:00"]);
    }

    /// A restricted day of the month and a restricted weekday: either will do.
    #[test]
    fn days_add_up() {
        assert_eq!(
            next("0 0 13 * 5", 3),
            ["2026-01-02T00:00", "2026-01-09T00:00", "2026-01-13T00:00"]
        );
    }

    #[test]
    fn finds_the_last_time_due() {
        let schedule = CronSchedule::new("0 */6 * * *").parse().unwrap();
        let last = |at| schedule.last_until(time(at)).unwrap();
        assert_eq!(last("2026-01-01T11:59:59Z"), time("2026-01-01T06:00:00Z"));
        assert_eq!(last("2026-01-01T12:00:00Z"), time("2026-01-01T12:00:00Z"));
    }

    #[test]
    fn refuses_with_the_reason() {
        for text in [
            "",
            "* * * *",
            "* * * * * *",
            "60 * * * *",
            "*/0 * * * *",
            "0 0 32-1 * *",
            "@every 5m",
            "a b c d e",
        ] {
            let error = CronSchedule::new(text).parse().unwrap_err();
            assert!(
                matches!(error, InvalidSchedule::Malformed { .. }),
                "{text:?}: {error}"
            );
        }
    }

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
