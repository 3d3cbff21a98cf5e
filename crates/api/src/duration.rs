//! Durations in the text form of Go's `time.ParseDuration`: `30s`, `5m`, `1h30m`, `1.5h`, `0`.

use std::{borrow::Cow, fmt, time::Duration};

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use user_input::go_duration;
pub use user_input::go_duration::InvalidDuration;

/// A duration as the user wrote it: one or more groups of a decimal number and a unit (`ns`, `us`, `µs`,
/// `ms`, `s`, `m`, `h`), or a bare `0`. There is no unit for days.
///
/// The text is kept, so that what is read is written back unchanged; [`GoDuration::parse`] checks it.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(transparent)]
pub struct GoDuration(String);

impl GoDuration {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The length of time, exact to the nanosecond; fractions below are cut, as Go does.
    pub fn parse(&self) -> Result<Duration, InvalidDuration> {
        go_duration::parse(&self.0)
    }
}

impl fmt::Display for GoDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<Duration> for GoDuration {
    /// Writes whole hours, minutes and seconds, as Go prints them, and nanoseconds where there are any.
    fn from(duration: Duration) -> Self {
        let (seconds, nanos) = (duration.as_secs(), duration.subsec_nanos());
        let parts = [
            (seconds / 3600, "h"),
            (seconds / 60 % 60, "m"),
            (seconds % 60, "s"),
            (nanos.into(), "ns"),
        ];
        let parts = parts.iter().filter(|(number, _)| *number > 0);
        let text = parts
            .map(|(number, unit)| format!("{number}{unit}"))
            .collect::<Vec<_>>()
            .concat();
        Self(if text.is_empty() { "0s".to_owned() } else { text })
    }
}

/// In CEL: whether a string is a duration.
pub(crate) fn is_duration(string: &str) -> String {
    format!("{string}.matches('^(0|([0-9]+([.][0-9]+)?(ns|us|\u{b5}s|\u{3bc}s|ms|s|m|h))+)$')")
}

impl JsonSchema for GoDuration {
    fn schema_name() -> Cow<'static, str> {
        "Duration".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "maxLength": 32,
            "x-kubernetes-validations": [{
                "rule": is_duration("self"),
                "message": "must be a duration like 30s, 5m or 1h30m (units ns, us, ms, s, m, h; write a day as 24h)",
            }],
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// What is written is read back, whatever its length.
        #[test]
        fn reads_what_it_writes(nanos in 0..i64::MAX as u64) {
            let duration = Duration::from_nanos(nanos);
            prop_assert_eq!(GoDuration::from(duration).parse(), Ok(duration));
        }
    }
}
