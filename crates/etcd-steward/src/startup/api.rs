//! Serves the steward's API.

use std::{sync::Arc, time::Duration};

use anyhow::Context as _;
use tokio::time::sleep;

use super::{Setup, tasks::Tasks};
use crate::{
    member::Status,
    server::{self, Api, Security, tls::Certificates},
};

/// Files are read this often instead of being watched: the stewards of a node share the inotify instances of their user, and
/// each needs two already.
const RECHECK_INTERVAL: Duration = Duration::from_secs(15);

pub(super) fn spawn(setup: &Setup, api: Api, tasks: &Tasks) {
    let (args, cluster) = (&setup.args, &setup.config.cluster);
    let port = u16::try_from(setup.config.backup.port()).unwrap_or_default();
    let address = args.listen.unwrap_or_else(|| ([0, 0, 0, 0], port).into());
    let security = if args.insecure_api {
        Security::Loopback
    } else {
        let folder = args.steward_tls.clone();
        let certificates = Arc::new(Certificates::new(folder, &cluster.namespace, &cluster.name));
        let report = report_trusted_cas(Arc::clone(&certificates), api.context.status.clone());
        let shutdown = tasks.shutdown.clone();
        tasks.spawn("certificates", async move {
            tokio::select! {
                () = report => {}
                () = shutdown.cancelled() => {}
            }
        });
        Security::MutualTls(certificates)
    };
    let shutdown = tasks.shutdown.clone();
    tasks.spawn_fallible("API", async move {
        server::serve(address, api, security, shutdown)
            .await
            .with_context(|| format!("serve on {address}"))
    });
}

/// Reports whom this steward trusts, so that the etcd-controller can replace the CA, and each change of its Secret, which
/// only the kubelet watches.
async fn report_trusted_cas(certificates: Arc<Certificates>, status: Status) {
    loop {
        if let Ok(loaded) = certificates.load() {
            let hash = loaded.ca_hash.clone();
            status.update(|status| status.observed_steward_tls_hash = Some(hash));
        }
        let hash = certificates.secret_hash();
        status.update(|status| status.observed_secret_hash = hash);
        sleep(RECHECK_INTERVAL).await;
    }
}
