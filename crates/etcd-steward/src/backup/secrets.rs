//! Reports a bad edit of the store's Secret or of the signing keys at once. Backups go on with the earlier credentials,
//! but only until the steward restarts, and a restore couldn't use them.

use std::{convert::Infallible, time::Duration};

use tokio::time::sleep;

use super::context::BackupContext;

/// Unless the files have changed, a check only reads their metadata.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn run(context: &BackupContext) -> Infallible {
    loop {
        let fault = context.store.check_secrets().err();
        context
            .report_secrets(fault.map(|error| context.store_error(error)))
            .await;
        sleep(CHECK_INTERVAL).await;
    }
}
