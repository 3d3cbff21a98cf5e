//! Parses points in time. A time without a zone is refused, because a wrong guess would restore another state.

use std::collections::BTreeSet;

use jiff::{
    Span, Timestamp, Zoned,
    civil::DateTime,
    fmt::rfc2822,
    tz::{self, TimeZone},
};

/// What `date` prints in the C and English locales, without the zone.
const DATE_FORMATS: [&str; 6] = [
    "%a %b %e %T %Y",
    "%a %b %e %I:%M:%S %p %Y",
    "%a %e %b %T %Y",
    "%a %e %b %Y %T",
    "%a %e %b %Y %I:%M:%S %p",
    "%a, %e %b %Y %T",
];

/// The zones that RFC 2822 defines, and UTC. Its parsers treat any other name as UTC, which would shift the time.
const RFC_2822_ZONES: [&str; 12] = [
    "Z", "UT", "UTC", "GMT", "EST", "EDT", "CST", "CDT", "MST", "MDT", "PST", "PDT",
];

/// Why a text names no single point in time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTime {
    #[error(
        "expected a time like 2026-05-01T08:00:00Z, 2026-05-01T10:00:00+02:00 or \"10m ago\", Unix seconds, or \
             the output of `date`"
    )]
    Malformed,
    #[error("the time has no zone: write {0}Z for UTC, or add the offset, like {0}+02:00")]
    NoZone(DateTime),
    #[error("{0} is the name of several time zones: write the offset instead, as `date -Iseconds` does")]
    AmbiguousZone(String),
    #[error(
        "this machine knows no time zone that is abbreviated {0} on that date: write the offset instead, as \
         `date -Iseconds` does"
    )]
    UnknownZone(String),
}

/// Reads RFC 3339 and 2822, Unix seconds, `10m ago`, and what `date`, git and Go print.
pub fn time(text: &str) -> Result<Timestamp, InvalidTime> {
    parse(text.trim(), &Zoned::now())
}

fn parse(text: &str, now: &Zoned) -> Result<Timestamp, InvalidTime> {
    text.parse()
        .ok()
        .or_else(|| unix_seconds(text, now.timestamp()))
        .or_else(|| ago(text, now))
        .or_else(|| rfc_2822(text))
        .map_or_else(|| with_zone_as_word(text, now.time_zone()), Ok)
}

/// Parses Unix seconds. Without a leading `@`, the number must have ten digits and lie in the past. Any other is more
/// likely a date, like 2026050108.
fn unix_seconds(text: &str, now: Timestamp) -> Option<Timestamp> {
    let marked = text.strip_prefix('@');
    let time = Timestamp::from_second(marked.unwrap_or(text).parse().ok()?).ok()?;
    (marked.is_some() || (text.len() == 10 && time <= now)).then_some(time)
}

/// Parses a time like `10m ago`. Counts in UTC, where each day has 24 hours.
fn ago(text: &str, now: &Zoned) -> Option<Timestamp> {
    let span = text.parse::<Span>().ok().filter(|span| span.is_negative())?;
    Some(
        now.with_time_zone(TimeZone::UTC)
            .checked_add(span)
            .ok()?
            .timestamp(),
    )
}

fn rfc_2822(text: &str) -> Option<Timestamp> {
    let zone = text
        .split_whitespace()
        .skip_while(|word| !word.contains(':'))
        .nth(1)?;
    let is_defined = is_offset(zone) || RFC_2822_ZONES.contains(&zone.to_uppercase().as_str());
    is_defined.then_some(rfc2822::parse(text).ok()?.timestamp())
}

fn is_offset(word: &str) -> bool {
    word.starts_with(['+', '-'])
}

fn with_zone_as_word(text: &str, local: &TimeZone) -> Result<Timestamp, InvalidTime> {
    let is_name =
        |word: &str| !matches!(word, "AM" | "PM") && word.chars().all(|char| char.is_ascii_uppercase());
    let (zone, rest): (Vec<_>, Vec<_>) = text
        .split_whitespace()
        .partition(|word| is_offset(word) || is_name(word));
    let civil = civil_time(&rest.join(" ")).ok_or(InvalidTime::Malformed)?;
    let at_offset = |offset: &str| {
        format!("{civil}{offset}")
            .parse()
            .map_err(|_| InvalidTime::Malformed)
    };
    match zone[..] {
        [] => Err(InvalidTime::NoZone(civil)),
        // Go prints the name after the offset.
        [offset] | [offset, _] if is_offset(offset) => at_offset(offset),
        ["Z" | "UTC" | "GMT"] => at_offset("Z"),
        [name] => in_named_zone(civil, name, local),
        _ => Err(InvalidTime::Malformed),
    }
}

fn civil_time(text: &str) -> Option<DateTime> {
    // jiff would drop an offset that is attached to the time.
    let iso = text.parse().ok().filter(|_| text.parse::<Timestamp>().is_err());
    iso.or_else(|| {
        DATE_FORMATS
            .iter()
            .find_map(|format| DateTime::strptime(format, text).ok())
    })
}

/// Resolves an abbreviation like CEST. This machine's zone wins if it uses that abbreviation, as in the output of
/// `date`. Otherwise, all zones that use it must agree on the time.
fn in_named_zone(civil: DateTime, name: &str, local: &TimeZone) -> Result<Timestamp, InvalidTime> {
    let readings = |zone: &TimeZone| -> BTreeSet<Timestamp> {
        // When summer time ends, an hour occurs twice, under two names.
        let time = zone.to_ambiguous_timestamp(civil);
        [time.earlier(), time.later()]
            .into_iter()
            .flatten()
            .filter(|time| {
                zone.to_datetime(*time) == civil && zone.to_offset_info(*time).abbreviation() == name
            })
            .collect()
    };
    let mut times = readings(local);
    if times.is_empty() {
        let zones = tz::db()
            .available()
            .filter_map(|id| TimeZone::get(id.as_str()).ok());
        times.extend(zones.flat_map(|zone| readings(&zone)));
    }
    match times.pop_first() {
        Some(time) if times.is_empty() => Ok(time),
        Some(_) => Err(InvalidTime::AmbiguousZone(name.to_owned())),
        None => Err(InvalidTime::UnknownZone(name.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_in_california(text: &str) -> Result<i64, InvalidTime> {
        let zone = TimeZone::posix("PST8PDT,M3.2.0,M11.1.0").unwrap();
        let now = Timestamp::from_second(1_700_086_400).unwrap().to_zoned(zone);
        parse(text, &now).map(Timestamp::as_second)
    }

    #[test]
    fn reads_each_form_that_tells_its_zone() {
        for text in [
            "2023-11-14T23:13:20+01:00",
            "2023-11-14 23:13:20+01:00",
            "1700000000",
            "@1700000000",
            "24h ago",
            "1d ago",
            "1 day ago",
            "Tue Nov 14 22:13:20 UTC 2023",
            "Tue Nov 14 14:13:20 PST 2023",
            "Wed Nov 15 01:13:20 +03 2023",
            "Tue Nov 14 10:13:20 PM UTC 2023",
            "Tue 14 Nov 2023 10:13:20 PM UTC",
            "Tue 14 Nov 22:13:20 GMT 2023",
            "Tue Nov 14 23:13:20 2023 +0100",
            "2023-11-14 22:13:20 UTC",
            "2023-11-14 23:13:20.5 +0100 CET",
            "Tue, 14 Nov 2023 22:13:20 GMT",
            "Tue, 14 Nov 2023 16:13:20 CST",
        ] {
            assert_eq!(read_in_california(text), Ok(1_700_000_000), "{text}");
        }
    }

    #[test]
    fn the_name_of_the_zone_tells_a_repeated_hour_apart() {
        let [summer, winter] = ["PDT", "PST"]
            .map(|zone| read_in_california(&format!("Sun Nov  5 01:30:00 {zone} 2023")).unwrap());
        assert_eq!(winter - summer, 3600);
    }

    #[test]
    fn other_zones_are_looked_up_if_the_machine_has_their_database() {
        let ambiguous = |name: &str| Err(InvalidTime::AmbiguousZone(name.to_owned()));
        for (name, mut expected) in [
            ("CET", Ok(1_700_000_000)),
            ("IST", ambiguous("IST")),
            ("CST", ambiguous("CST")),
        ] {
            if tz::db().is_definitively_empty() {
                expected = Err(InvalidTime::UnknownZone(name.to_owned()));
            }
            assert_eq!(
                read_in_california(&format!("Tue Nov 14 23:13:20 {name} 2023")),
                expected
            );
        }
    }

    #[test]
    fn refuses_with_the_cause() {
        for (text, cause) in [
            ("2023-11-14 22:13:20", "write 2023-11-14T22:13:20Z"),
            ("20231114", "has no zone"),
            ("Tue, 14 Nov 2023 22:13:20 CEST", "abbreviated CEST on that date"),
            ("2023-11-14T23:13:20+01:00 UTC", "expected a time"),
            ("2026050108", "expected a time"),
            ("1700000000000", "expected a time"),
            ("01/02/2024", "expected a time"),
            ("14:04", "expected a time"),
            ("10m", "expected a time"),
            ("", "expected a time"),
        ] {
            let error = read_in_california(text).unwrap_err().to_string();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
