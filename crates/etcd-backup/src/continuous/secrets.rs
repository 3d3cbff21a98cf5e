//! Polls the mounted Secrets, and reports a bad edit of the store's credentials or of the keys at once. Such an edit
//! would otherwise stay hidden: backups go on with the earlier credentials until the steward restarts, but a restore
//! couldn't use them.

use std::{convert::Infallible, time::Duration};

use backup_basics::BackupAccess;
use tokio::time::sleep;

use super::context::BackupContext;

/// A check reads a few small files at most.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn run(context: &BackupContext) -> Infallible {
    let mut known = context.access();
    loop {
        let present = context.access();
        if present != known {
            if let Some((before, now)) = known.as_ref().zip(present.as_ref()) {
                verify_again(context, before, now);
            }
            known = present;
        }
        let fault = context.store.check_secrets().err();
        context
            .report_secrets(fault.map(|error| context.store_error(error)))
            .await;
        sleep(CHECK_INTERVAL).await;
    }
}

/// Discards the results of verification if a change of the Secrets may have made stored snapshots unreadable. Retention
/// must not delete a chain because a newer one was verified with keys that are gone.
fn verify_again(context: &BackupContext, before: &BackupAccess, now: &BackupAccess) {
    if now.opens(&before.any_chain()).is_err() {
        for name in context.verified.names() {
            context.verified.remove(&name);
        }
    }
    // A chain that doesn't open is replaced by the snapshotter, and the new one is verified anyway.
    if context
        .chain_identity()
        .is_none_or(|chain| now.opens(&chain).is_ok())
    {
        context.verified.request_recheck();
    }
}
