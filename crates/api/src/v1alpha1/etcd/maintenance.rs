//! `spec.maintenance`: when changes may be made that nobody has asked for.

use jiff::{Timestamp, civil::Time, tz::TimeZone};
use kube::KubeSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::rules;
use crate::duration::GoDuration;

pub(super) const MINUTES_PER_DAY: u64 = 24 * 60;
const SECONDS_PER_DAY: u64 = MINUTES_PER_DAY * 60;

/// When Druid may make changes on its own.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MaintenanceSpec {
    /// The daily window in which pods may be replaced after an update of Druid. Without it, they are replaced
    /// with the next change of the spec, or on request. The defragmentations of `status.defaultSchedules` also begin in
    /// this window.
    pub time_window: Option<TimeWindow>,
    /// If the volume of a member is lost for so long, its PersistentVolumeClaim is deleted, and the member gets a new
    /// volume, while the other members have a quorum. A volume counts as lost if it doesn't exist any more, or if no node
    /// exists that can mount it. Default: never.
    #[x_kube(validation = rules::at_least_a_second("to never replace lost volumes, remove the field"))]
    pub replace_lost_volumes_after: Option<GoDuration>,
}

/// A part of each day, as in the Shoots of Gardener. It may last over midnight.
#[derive(Clone, Debug, Deserialize, Eq, KubeSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = rules::window_is_not_empty())]
pub struct TimeWindow {
    /// Hours, minutes, seconds and the time zone UTC, like `220000+0000`.
    #[schemars(length(max = 16))]
    #[x_kube(validation = rules::time_of_day())]
    pub begin: String,
    /// In the same form.
    #[schemars(length(max = 16))]
    #[x_kube(validation = rules::time_of_day())]
    pub end: String,
}

/// A text isn't a time of day.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a time of day like 220000+0000")]
pub struct InvalidTime(String);

impl TimeWindow {
    /// `None` if `now` is in the window, else when it begins next.
    pub fn next_begin(&self, now: Timestamp) -> Result<Option<Timestamp>, InvalidTime> {
        let (begin, end) = (time_of_day(&self.begin)?, time_of_day(&self.end)?);
        let now = now.to_zoned(TimeZone::UTC);
        let time = now.time();
        let is_within = if begin <= end {
            begin <= time && time < end
        } else {
            begin <= time || time < end
        };
        if is_within {
            return Ok(None);
        }
        let mut date = now.date();
        if time >= begin {
            date = date.tomorrow().unwrap_or(date);
        }
        let next = date.to_datetime(begin).to_zoned(TimeZone::UTC);
        Ok(Some(
            next.map_or_else(|_| now.timestamp(), |next| next.timestamp()),
        ))
    }

    /// A minute of the day in the first half of the window, chosen by `seed`. The second half is left for the work that
    /// begins then, and for its retries.
    pub(super) fn early_minute(&self, seed: u64) -> Result<u64, InvalidTime> {
        let second = |time: Time| time.duration_since(Time::midnight()).as_secs().unsigned_abs();
        let (begin, end) = (second(time_of_day(&self.begin)?), second(time_of_day(&self.end)?));
        let minutes = (end + SECONDS_PER_DAY - begin) % SECONDS_PER_DAY / 60;
        Ok((begin.div_ceil(60) + seed % (minutes / 2).max(1)) % MINUTES_PER_DAY)
    }
}

/// Parses `HHMMSS+0000`.
fn time_of_day(text: &str) -> Result<Time, InvalidTime> {
    let invalid = || InvalidTime(text.to_owned());
    let digits = text.strip_suffix("+0000").ok_or_else(invalid)?;
    if digits.len() != 6 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(invalid());
    }
    let part = |at: usize| digits[at..at + 2].parse().unwrap_or(-1);
    Time::new(part(0), part(2), part(4), 0).map_err(|_| invalid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_next_begin() {
        for (begin, end, now, expected) in [
            (
                "220000+0000",
                "230000+0000",
                "2026-03-01T21:59:59Z",
                Some("2026-03-01T22:00:00Z"),
            ),
            ("220000+0000", "230000+0000", "2026-03-01T22:00:00Z", None),
            ("220000+0000", "230000+0000", "2026-03-01T22:59:59Z", None),
            (
                "220000+0000",
                "230000+0000",
                "2026-02-28T23:00:00Z",
                Some("2026-03-01T22:00:00Z"),
            ),
            // Over midnight.
            ("230000+0000", "010000+0000", "2026-03-01T23:30:00Z", None),
            ("230000+0000", "010000+0000", "2026-03-01T00:59:59Z", None),
            (
                "230000+0000",
                "010000+0000",
                "2026-03-01T01:00:00Z",
                Some("2026-03-01T23:00:00Z"),
            ),
        ] {
            let window = TimeWindow {
                begin: begin.to_owned(),
                end: end.to_owned(),
            };
            let next = window.next_begin(now.parse().unwrap()).unwrap();
            assert_eq!(next, expected.map(|time| time.parse().unwrap()), "{now}");
        }
    }

    #[test]
    fn refuses_other_texts() {
        for text in [
            "",
            "22:00",
            "220000",
            "220000+0100",
            "240000+0000",
            "226000+0000",
            "2200é+0000",
        ] {
            assert_eq!(time_of_day(text).unwrap_err().0, text);
        }
    }
}
