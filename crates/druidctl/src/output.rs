//! Everything that is printed. Tenants choose much of the text in a cluster, so all of it is escaped here.

pub(crate) mod page;
pub(crate) mod prompt;

use std::io::{self, IsTerminal as _, Write as _};

use jiff::Timestamp;
pub(crate) use plain_text::{escape, escape_line};
use serde::Serialize;

use crate::error::{CtlError, Result, io_error};

/// Output format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    #[default]
    Table,
    Wide,
    #[value(alias = "json-raw")]
    Json,
    Yaml,
}

impl Format {
    pub(crate) fn is_for_people(self) -> bool {
        matches!(self, Self::Table | Self::Wide)
    }

    /// The value as JSON if that is the format, else as YAML.
    pub(crate) fn encode<T: Serialize>(self, value: &T) -> Result<String> {
        if self == Self::Json {
            return Ok(serde_json::to_string_pretty(value).map_err(io_error("encode the output"))? + "\n");
        }
        serde_saphyr::to_string(value).map_err(io_error("encode the output"))
    }
}

/// Prints to standard output. A closed pipe isn't an error.
pub(crate) fn print(text: &str) -> Result<()> {
    ignore_closed_pipe(write(escape(text).as_bytes()))
}

pub(crate) fn ignore_closed_pipe(result: Result<()>) -> Result<()> {
    match result {
        Err(CtlError::PipeClosed) => Ok(()),
        other => other,
    }
}

/// Prints a part of a stream. Files and pipes get the bytes as they are.
pub(crate) fn relay(bytes: &[u8]) -> Result<()> {
    if io::stdout().is_terminal() {
        write(escape(&String::from_utf8_lossy(bytes)).as_bytes())
    } else {
        write(bytes)
    }
}

fn write(bytes: &[u8]) -> Result<()> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(CtlError::PipeClosed),
        other => other.map_err(io_error("write the output")),
    }
}

/// Prints a message for people to standard error, so that it isn't part of the output.
pub(crate) fn note(text: &str) {
    write_to_stderr(&(escape(text) + "\n"));
}

fn write_to_stderr(text: &str) {
    // If standard error is closed, there is nowhere to report to.
    let _ = io::stderr().write_all(text.as_bytes());
}

pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// A size, rounded down: `512Ki`, `1.5Gi`.
pub(crate) fn size(bytes: u64) -> String {
    let step = bytes.checked_ilog2().unwrap_or(0) / 10;
    let unit = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"][step as usize];
    let tenths = (u128::from(bytes) * 10) >> (10 * step);
    match (tenths / 10, tenths % 10) {
        (whole @ 0..10, tenth @ 1..) => format!("{whole}.{tenth}{unit}"),
        (whole, _) => format!("{whole}{unit}"),
    }
}

/// The time since then in one unit: `45s`, `12m`, `5h`, `3d`. The unit changes at two of the next one.
pub(crate) fn age(since: Timestamp, now: Timestamp) -> String {
    let seconds = now.duration_since(since).as_secs().max(0);
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7200 => format!("{}m", seconds / 60),
        7200..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_json_means_the_same() {
        let text = "ä\u{1b}[2J\r\u{9b}\u{202e}\n";
        let json = escape(&Format::Json.encode(&text).unwrap());
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), text);
    }

    #[test]
    fn rounds_sizes() {
        assert_eq!(
            [0, 1023, 1536 << 20, 8 << 30, u64::MAX].map(size),
            ["0", "1023", "1.5Gi", "8Gi", "15Ei"]
        );
    }

    #[test]
    fn prints_ages_in_one_unit() {
        let now = Timestamp::from_second(10_000_000).unwrap();
        for (seconds, want) in [
            (-5, "0s"),
            (0, "0s"),
            (119, "119s"),
            (120, "2m"),
            (7199, "119m"),
            (7200, "2h"),
            (172_799, "47h"),
            (172_800, "2d"),
        ] {
            let since = Timestamp::from_second(10_000_000 - seconds).unwrap();
            assert_eq!(age(since, now), want);
        }
    }
}
