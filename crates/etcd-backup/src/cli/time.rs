//! Times in flags.

use jiff::{Timestamp, civil::DateTime, fmt::rfc2822, tz::Offset};

/// Reads the forms that say their offset from UTC. A guessed time zone would restore another state.
pub(super) fn parse(text: &str) -> Result<Timestamp, &'static str> {
    let text = text.trim();
    let time = text
        .parse()
        .ok()
        .or_else(|| unix_seconds(text))
        .or_else(|| in_utc(text))
        .or_else(|| Some(rfc2822::parse(text).ok()?.timestamp()));
    time.ok_or(
        "expected a time with its offset (RFC 3339), like 2026-05-01T08:00:00Z or 2026-05-01T10:00:00+02:00, \
         or the seconds in the name of a snapshot",
    )
}

/// Numbers of another length, or in the future, are more likely dates like 20260501 or 2026050108.
fn unix_seconds(text: &str) -> Option<Timestamp> {
    let time = Timestamp::from_second(text.parse().ok()?).ok()?;
    (text.len() == 10 && time <= Timestamp::now()).then_some(time)
}

/// As `date -u` and Go print it.
fn in_utc(text: &str) -> Option<Timestamp> {
    let formats = ["%a %b %e %T UTC %Y", "%F %T%.f UTC", "%F %T%.f +0000 UTC"];
    let time = formats
        .iter()
        .find_map(|format| DateTime::strptime(format, text).ok())?;
    Offset::UTC.to_timestamp(time).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_unambiguous_times_and_shows_the_form_for_others() {
        for text in [
            "2023-11-14T23:13:20+01:00",
            "1700000000",
            "Tue Nov 14 22:13:20 UTC 2023",
            "2023-11-14 22:13:20 UTC",
            "2023-11-14 22:13:20 +0000 UTC",
            "Tue, 14 Nov 2023 22:13:20 GMT",
        ] {
            assert_eq!(parse(text).map(Timestamp::as_second), Ok(1_700_000_000), "{text}");
        }
        for text in [
            "2023-11-14 22:13:20",
            "20231114",
            "1700000000000",
            "01/02/2024",
            "",
        ] {
            assert!(
                parse(text).unwrap_err().contains("2026-05-01T08:00:00Z"),
                "{text}"
            );
        }
    }
}
