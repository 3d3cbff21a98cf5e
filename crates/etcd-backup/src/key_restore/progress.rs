//! Tells the caller how far a restore has got.

use std::{fmt, sync::Arc};

type Listener = dyn Fn(&str, i64, i64, &str) + Send + Sync;

/// The default one reports to nobody.
#[derive(Clone, Default)]
pub struct ProgressReporter(Option<Arc<Listener>>);

impl ProgressReporter {
    /// `listener` gets the arguments of each [report](Self::report).
    pub fn new(listener: impl Fn(&str, i64, i64, &str) + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(listener)))
    }

    /// `done` of `total`, counted in `unit`.
    pub fn report(&self, message: &str, done: i64, total: i64, unit: &str) {
        if let Some(listener) = &self.0 {
            listener(message, done, total, unit);
        }
    }
}

impl fmt::Debug for ProgressReporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProgressReporter").finish_non_exhaustive()
    }
}
