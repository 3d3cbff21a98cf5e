//! Passes etcd's log on, and extracts the error with which etcd exits. The exit code doesn't tell the errors apart.

use std::io::{self, BufRead, Write};

use serde::Deserialize;

/// Longer lines are passed on in parts.
const MAX_LINE: u64 = 64 << 10;

/// A line of etcd's log.
#[derive(Deserialize)]
struct Entry {
    level: String,
    msg: String,
    error: Option<String>,
}

/// Copies `log` to `output` until it ends. Returns the first fatal error in it.
pub(crate) fn forward(mut log: impl BufRead, mut output: impl Write) -> Option<String> {
    let (mut line, mut error) = (Vec::new(), None);
    while let Ok(1..) = io::Read::take(&mut log, MAX_LINE).read_until(b'\n', &mut line) {
        // Reading goes on after an error, or etcd would block on its next line.
        let _ = output.write_all(&line);
        error = error.or_else(|| fatal_error(&line));
        line.clear();
    }
    error
}

fn fatal_error(line: &[u8]) -> Option<String> {
    if line.starts_with(b"panic: ") || line.starts_with(b"fatal error: ") {
        return Some(String::from_utf8_lossy(line).trim().to_owned());
    }
    let Entry { level, msg, error } = serde_json::from_slice(line).ok()?;
    // etcd logs these two as warnings before it exits.
    let is_refusal = matches!(msg.as_str(), "failed to verify flags" | "failed to start");
    (is_refusal || level == "fatal" || level == "panic").then(|| match error {
        // etcd has this message for every error of its start.
        Some(error) if msg == "discovery failed" => error,
        Some(error) => format!("{msg}: {error}"),
        None => msg,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_passed_on_whole_and_only_a_fatal_error_is_kept() {
        for (line, expected) in [
            (r#"{"level":"warn","msg":"lost a peer","error":"EOF"}"#, None),
            (
                r#"{"level":"fatal","msg":"discovery failed","error":"disk full"}"#,
                Some("disk full"),
            ),
            ("panic: out of range", Some("panic: out of range")),
        ] {
            let log = format!("{}\n{line}\ngoroutine 1", "x".repeat(100_000));
            let mut output = Vec::new();
            assert_eq!(forward(log.as_bytes(), &mut output).as_deref(), expected);
            assert_eq!(output, log.as_bytes());
        }
    }
}
