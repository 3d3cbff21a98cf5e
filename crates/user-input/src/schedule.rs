//! Five-field cron schedules, always in UTC.

mod utc;

use std::str::FromStr;

use croner::{
    Cron,
    parser::{CronParser, Seconds, Year},
};
use jiff::Timestamp;

use self::utc::Utc;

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

impl FromStr for Schedule {
    type Err = InvalidSchedule;

    fn from_str(text: &str) -> Result<Self, InvalidSchedule> {
        let cron = CronParser::builder()
            .seconds(Seconds::Disallowed)
            .year(Year::Disallowed)
            .sloppy_ranges(true)
            .build()
            .parse(&expand_wrapping_ranges(text))
            .map_err(|error| InvalidSchedule::Malformed {
                schedule: text.to_owned(),
                reason: error.to_string(),
            })?;
        let schedule = Self(cron);
        match schedule.next_after(Timestamp::UNIX_EPOCH) {
            Some(_) => Ok(schedule),
            None => Err(InvalidSchedule::NeverDue(text.to_owned())),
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

pub const MONTHS: &str = "jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec";
pub const WEEKDAYS: &str = "sun|mon|tue|wed|thu|fri|sat";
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

#[cfg(test)]
mod tests {

    use super::*;

    fn time(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    /// The next times due after the last moment of 2025, a Wednesday.
    fn next(schedule: &str, count: usize) -> Vec<String> {
        let schedule = schedule.parse::<Schedule>().unwrap();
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
        let schedule = "0 */6 * * *".parse::<Schedule>().unwrap();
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
            let error = text.parse::<Schedule>().unwrap_err();
            assert!(
                matches!(error, InvalidSchedule::Malformed { .. }),
                "{text:?}: {error}"
            );
        }
    }
}
