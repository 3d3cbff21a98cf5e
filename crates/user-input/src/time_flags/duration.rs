//! Lengths of time.

use std::time::Duration;

use crate::go_duration;

/// The units that Go lacks, in hours.
const LONG_UNITS: [(char, u32); 2] = [('w', 7 * 24), ('d', 24)];

/// Why a text is no duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidDuration {
    #[error("expected seconds, or numbers with units, like 90s, 5m, 1h30m or 2d")]
    Malformed,
    #[error("expected a whole number of seconds, and at least {0}")]
    NotWholeSeconds(u64),
    #[error("the duration is too long")]
    TooLong,
}

/// Parses a number of seconds, or a Go duration that may begin with weeks and days: `90`, `5m`, `1d12h`.
pub fn duration(text: &str) -> Result<Duration, InvalidDuration> {
    let of_go = |text: &str| {
        go_duration::parse(text).map_err(|error| match error {
            go_duration::InvalidDuration::TooLong(_) => InvalidDuration::TooLong,
            _ => InvalidDuration::Malformed,
        })
    };
    let (mut rest, mut total) = (text.trim(), Duration::ZERO);
    if let Ok(seconds) = rest.parse() {
        return Ok(Duration::from_secs(seconds));
    }
    for (unit, hours) in LONG_UNITS {
        if let Some((count, after)) = rest.split_once(unit)
            && !count.contains(char::is_alphabetic)
        {
            total += of_go(&format!("{count}h"))? * hours;
            rest = if after.is_empty() { "0" } else { after };
        }
    }
    Ok(total + of_go(rest)?)
}

/// Parses a [`duration`] that has to be a whole number of seconds, and at least `MIN`.
pub fn seconds<T: TryFrom<u64>, const MIN: u64>(text: &str) -> Result<T, InvalidDuration> {
    let duration = duration(text)?;
    if duration.subsec_nanos() != 0 || duration.as_secs() < MIN {
        return Err(InvalidDuration::NotWholeSeconds(MIN));
    }
    T::try_from(duration.as_secs()).map_err(|_| InvalidDuration::TooLong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_seconds_the_units_of_go_and_days() {
        for (text, seconds) in [
            ("0", 0),
            ("90", 90),
            ("5m", 300),
            ("1d", 86_400),
            ("1.5d", 129_600),
            ("1w1d1h1s", 694_801),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["", "d", "-1d", "-5", "1d5", "1h1d", "1d1w", "1y", "5 m"] {
            assert_eq!(duration(text), Err(InvalidDuration::Malformed), "{text}");
        }
        assert_eq!(duration("99999999w"), Err(InvalidDuration::TooLong));
    }

    #[test]
    fn seconds_are_neither_rounded_nor_cut() {
        assert_eq!(seconds::<i32, 10>("5m"), Ok(300));
        assert_eq!(seconds::<i32, 10>("9"), Err(InvalidDuration::NotWholeSeconds(10)));
        assert_eq!(
            seconds::<i32, 1>("1500ms"),
            Err(InvalidDuration::NotWholeSeconds(1))
        );
        assert_eq!(seconds::<i32, 1>("30000d"), Err(InvalidDuration::TooLong));
    }
}
