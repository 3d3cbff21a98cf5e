//! Follows an object: with a progress bar on a terminal, and else with a line for each change.

use std::time::Duration;

use futures::StreamExt as _;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use kube::runtime::{WatchStreamExt as _, watcher};

use crate::{
    error::{Outcome, Result, io_error, refuse, request_error},
    output::{
        self, escape_line,
        page::{Page, Tone},
    },
    scope::{Kind, Scope},
};

/// With the watcher's backoff, this outlasts a restart of the API server.
const MAX_WATCH_FAILURES: u32 = 7;
const SPINNER: &str = "{spinner:.cyan} {elapsed:>3.dim} {wide_msg}";
const BAR: &str = "{spinner:.cyan} {elapsed:>3.dim} {bar:24.cyan} {wide_msg}";

pub(crate) struct Progress {
    bar: ProgressBar,
}

impl Progress {
    pub(crate) fn start() -> Self {
        let bar = ProgressBar::new(100)
            .with_style(style(SPINNER))
            .with_finish(ProgressFinish::AndClear);
        bar.enable_steady_tick(Duration::from_millis(100));
        Self { bar }
    }

    pub(crate) fn show(&self, text: &str) {
        if self.bar.is_hidden() && self.bar.message() != escape_line(text) {
            output::note(&escape_line(text));
        }
        self.show_on_terminal(text);
    }

    pub(crate) fn show_on_terminal(&self, text: &str) {
        self.bar.set_message(escape_line(text));
    }

    /// Shows a bar while it is known how much is done.
    pub(crate) fn set_percent(&self, percent: Option<i64>) {
        self.bar
            .set_style(style(if percent.is_some() { BAR } else { SPINNER }));
        self.bar.set_position(percent.map_or(0, i64::unsigned_abs));
    }

    /// Leaves a line above the bar.
    pub(crate) fn record(&self, outcome: Outcome, text: &str) {
        let mark = match outcome {
            _ if self.bar.is_hidden() => Tone::Plain.of(""),
            Outcome::Success => Tone::Good.of("✓ "),
            _ => Tone::Bad.of("✗ "),
        };
        self.bar.suspend(|| {
            Page::for_stderr()
                .paragraph(&[mark], &Tone::Plain.of(text))
                .note();
        });
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_spinner())
}

/// Watches an object until `assess` returns a value. It gets `None` while the object doesn't exist.
pub(crate) async fn watch<K: Kind, T>(
    scope: &Scope,
    name: &str,
    mut assess: impl FnMut(Option<K>) -> Result<Option<T>>,
) -> Result<T> {
    let action = format!("watch {} {name}", K::kind(&()));
    let mut states = Box::pin(watcher::watch_object(scope.api::<K>(), name).default_backoff());
    let mut failures = 0;
    while let Some(state) = states.next().await {
        match state {
            Ok(object) => {
                failures = 0;
                if let Some(value) = assess(object)? {
                    return Ok(value);
                }
            }
            Err(
                watcher::Error::InitialListFailed(kube::Error::Api(status))
                | watcher::Error::WatchStartFailed(kube::Error::Api(status))
                | watcher::Error::WatchFailed(kube::Error::Api(status))
                | watcher::Error::WatchError(status),
            ) if matches!(status.code, 401 | 403) => {
                return Err(request_error(action)(kube::Error::Api(status)));
            }
            Err(error) if failures == MAX_WATCH_FAILURES => return Err(io_error(action)(error)),
            Err(_) => failures += 1,
        }
    }
    refuse(format!("failed to {action}: the watch ended unexpectedly"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_templates_are_valid() {
        for template in [SPINNER, BAR] {
            assert!(ProgressStyle::with_template(template).is_ok(), "{template}");
        }
    }
}
