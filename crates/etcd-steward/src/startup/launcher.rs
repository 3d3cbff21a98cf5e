//! Serves the launcher on a unix socket that only the containers of this pod reach.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::Context as _;
use etcd_backup::restore::RestorePoint;
use nix::sys::stat::{Mode, umask};
use snapstore::SnapshotStore;
use steward_proto::v1::bootstrap_service_server::BootstrapServiceServer;
use tokio::{net::UnixListener, time::sleep};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::Server;

use super::{Setup, stores, tasks::Tasks};
use crate::{
    bootstrap::{Bootstrap, backup_source::BackupSource, launcher_service::LauncherService},
    member::MemberContext,
    volume,
};

/// How long a shutdown waits for the server. A graceful one would never finish, because the launcher never ends its
/// session.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) fn spawn(
    setup: &Setup,
    context: MemberContext,
    store: Option<Arc<SnapshotStore>>,
    tasks: &Tasks,
) -> anyhow::Result<()> {
    let spec = &setup.config.backup;
    let endpoint = spec
        .store
        .as_ref()
        .and_then(|store| store.endpoint_override.clone());
    let source = setup.args.restore_from.as_ref();
    let bootstrap = Bootstrap {
        context,
        restore_source: source
            .map(|source| stores::restore_source(setup, source))
            .transpose()?,
        may_start_empty: spec.start_empty_if_data_lost == Some(true),
        gateway_with_tls: setup.args.gateway_with_tls,
        backups: store.map(|store| BackupSource {
            store,
            endpoint,
            bump_revision: spec.raises_revision(),
            may_lose_auth: spec.restore_without_authentication == Some(true),
            point: RestorePoint::Latest,
            timeline: None,
        }),
    };
    let service = LauncherService::new(bootstrap, setup.running_config.clone());
    let listener = listen(&setup.args.socket)?;
    let shutdown = tasks.shutdown.clone();
    tasks.spawn_fallible("service for the launcher", async move {
        let serving = Server::builder()
            .add_service(BootstrapServiceServer::new(service))
            .serve_with_incoming_shutdown(
                UnixListenerStream::new(listener),
                shutdown.clone().cancelled_owned(),
            );
        tokio::select! {
            result = serving => Ok(result?),
            () = async { shutdown.cancelled().await; sleep(SHUTDOWN_TIMEOUT).await } => Ok(()),
        }
    });
    Ok(())
}

fn listen(socket: &Path) -> anyhow::Result<UnixListener> {
    // An earlier process may have left its socket, to which nothing can be bound.
    volume::remove(socket)?;
    // The umask sets the mode, because a chmod afterwards would be a race: another container could replace the socket
    // by a link to another file meanwhile.
    let previous = umask(Mode::from_bits_truncate(0o177));
    let listener = UnixListener::bind(socket)
        .with_context(|| format!("failed to listen on {} for the launcher", socket.display()));
    umask(previous);
    listener
}
