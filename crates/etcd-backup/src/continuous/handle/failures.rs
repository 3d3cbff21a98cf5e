//! The failures that keep snapshots from being stored. Full snapshots and deltas are stored independently, so
//! each kind has its own.

use reason_codes::Reason;
use snapstore::SnapshotKind;
use tokio::time::Instant;

#[derive(Debug, Clone)]
pub struct BackupFailure {
    /// CamelCase, as in conditions and Events.
    pub reason: Reason,
    pub message: String,
    pub at: Instant,
}

/// The last failure of each kind, until a snapshot of that kind is stored.
#[derive(Debug, Clone, Default)]
pub struct BackupFailures {
    full: Option<BackupFailure>,
    delta: Option<BackupFailure>,
    /// A failure that affects both kinds.
    common: Option<BackupFailure>,
    /// A fault of the mounted Secrets, which needn't keep snapshots from being stored yet.
    pub(crate) secrets: Option<BackupFailure>,
}

impl BackupFailures {
    /// The newest failure of any kind. If the Secrets have a fault with the same reason, that fault is returned
    /// instead, because its message has the remedy.
    pub fn newest(&self) -> Option<&BackupFailure> {
        let all = [&self.common, &self.full, &self.delta, &self.secrets];
        let newest = all.into_iter().flatten().max_by_key(|failure| failure.at)?;
        let cause = self
            .secrets
            .as_ref()
            .filter(|fault| fault.reason == newest.reason);
        cause.or(Some(newest))
    }

    /// The newest failure that affects snapshots of this kind.
    pub fn newest_of(&self, kind: SnapshotKind) -> Option<&BackupFailure> {
        let of_kind = match kind {
            SnapshotKind::Full => &self.full,
            SnapshotKind::Delta => &self.delta,
        };
        let both = [&self.common, of_kind];
        both.into_iter().flatten().max_by_key(|failure| failure.at)
    }

    /// Records a failure. `kind` is `None` if the failure affects both kinds.
    pub(crate) fn add(&mut self, kind: Option<SnapshotKind>, failure: BackupFailure) {
        *match kind {
            Some(SnapshotKind::Full) => &mut self.full,
            Some(SnapshotKind::Delta) => &mut self.delta,
            None => &mut self.common,
        } = Some(failure);
    }

    /// Clears the failures that a stored snapshot of this kind disproves: that of its kind, and the common one.
    pub(crate) fn clear(&mut self, kind: SnapshotKind) {
        self.common = None;
        *match kind {
            SnapshotKind::Full => &mut self.full,
            SnapshotKind::Delta => &mut self.delta,
        } = None;
    }

    /// Keeps the failure of each kind only if its flag is set. A kind of which no snapshot is due would otherwise never
    /// have its failure cleared.
    pub(crate) fn retain(&mut self, keep_full: bool, keep_delta: bool) {
        self.full = self.full.take().filter(|_| keep_full);
        self.delta = self.delta.take().filter(|_| keep_delta);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn success_clears_only_failures_of_its_kind() {
        let failure = |reason, seconds| BackupFailure {
            reason,
            message: String::new(),
            at: Instant::now() + Duration::from_secs(seconds),
        };
        let reason = |failure: Option<&BackupFailure>| failure.map(|failure| failure.reason);
        let mut failures = BackupFailures::default();
        assert_eq!(reason(failures.newest()), None);
        failures.add(Some(SnapshotKind::Full), failure(Reason::Timeout, 1));
        failures.add(Some(SnapshotKind::Delta), failure(Reason::AccessDenied, 2));
        failures.add(None, failure(Reason::EtcdUnreachable, 3));
        assert_eq!(reason(failures.newest()), Some(Reason::EtcdUnreachable));
        failures.clear(SnapshotKind::Delta);
        assert_eq!(reason(failures.newest()), Some(Reason::Timeout));
        assert_eq!(reason(failures.newest_of(SnapshotKind::Delta)), None);
        assert_eq!(
            reason(failures.newest_of(SnapshotKind::Full)),
            Some(Reason::Timeout)
        );
        failures.clear(SnapshotKind::Full);
        assert_eq!(reason(failures.newest()), None);
    }
}
