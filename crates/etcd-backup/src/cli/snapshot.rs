//! `snapshot --once`: stores a full snapshot of a running etcd.

use std::{
    env,
    io::{self, Write},
    path::PathBuf,
};

use etcd_client::{Client, ConnectOptions, TlsOptions};
use etcd_storage::compression::Compression;
use indicatif::HumanBytes;
use jiff::Timestamp;
use serde::Serialize;
use snapstore::{Body, SnapshotName, manifest::SnapshotMetadata, name::next_time};
use tonic::transport::{Certificate, Identity};

use super::{
    error::CliError,
    exit::Exit,
    output::{Report, SnapshotView},
    progress::ProgressBar,
    store::CommonArgs,
};
use crate::{
    catalog::Catalog,
    etcd,
    full::{self, FullError, StoreAhead},
};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pub(super) common: CommonArgs,
    /// Take one snapshot and exit. `serve` takes them on a schedule.
    #[arg(long, required = true)]
    once: bool,
    #[command(flatten)]
    etcd: EtcdArgs,
    /// Folder for the compressed snapshot until it is stored.
    #[arg(long, value_name = "FOLDER", default_value_os_t = env::temp_dir())]
    temp_dir: PathBuf,
    /// none, gzip, zlib, lzw or zstd.
    #[arg(long, value_name = "NAME", default_value_t = Compression::Gzip)]
    compression: Compression,
    /// Mark the snapshot as the last one of its cluster.
    #[arg(long)]
    r#final: bool,
}

/// The etcd to connect to, with etcdctl's flags. $ETCDCTL_USER and $ETCDCTL_PASSWORD are used if they are
/// set.
#[derive(Debug, clap::Args)]
struct EtcdArgs {
    /// Client URLs.
    #[arg(long, value_name = "URL", value_delimiter = ',', default_value = "http://127.0.0.1:2379")]
    endpoints: Vec<String>,
    /// Certificate of the authority that has signed etcd's certificate.
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Client certificate.
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Key of the client certificate.
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
}

impl EtcdArgs {
    async fn connect(&self) -> Result<Client, CliError> {
        let mut options = etcd::options();
        if let Some((user, password)) = user() {
            options = options.with_user(user, password);
        }
        let options = self.with_tls(options).await?;
        let client = etcd::connect(&self.endpoints, options).await;
        Ok(client.map_err(FullError::Etcd)?)
    }

    async fn with_tls(&self, options: ConnectOptions) -> Result<ConnectOptions, CliError> {
        let Some(ca) = &self.cacert else {
            if self.cert.is_some() || self.endpoints.iter().any(|url| url.starts_with("https:")) {
                return Err(CliError::Usage("https needs --cacert".to_owned()));
            }
            return Ok(options);
        };
        let mut tls = TlsOptions::new().ca_certificate(Certificate::from_pem(read(ca).await?));
        if let (Some(cert), Some(key)) = (&self.cert, &self.key) {
            tls = tls.identity(Identity::from_pem(read(cert).await?, read(key).await?));
        }
        Ok(options.with_tls(tls))
    }
}

/// As etcdctl reads them: `$ETCDCTL_USER` may be `name:password`.
fn user() -> Option<(String, String)> {
    let user = env::var("ETCDCTL_USER").ok()?;
    match env::var("ETCDCTL_PASSWORD") {
        Ok(password) => Some((user, password)),
        Err(_) => user
            .split_once(':')
            .map(|(user, password)| (user.to_owned(), password.to_owned())),
    }
}

async fn read(path: &PathBuf) -> Result<Vec<u8>, CliError> {
    let action = format!("read {}", path.display());
    tokio::fs::read(path).await.map_err(CliError::io(action))
}

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    let store = args.common.store.open()?;
    let catalog = Catalog::new(store.list().await?);
    let client = args.etcd.connect().await?;
    let bar = ProgressBar::spinner("reading the snapshot");
    let spooled = full::fetch(client, args.compression, &args.temp_dir, None).await?;
    let revision = spooled.summary.revision;
    // A restore would never choose this snapshot while the store has newer ones of another history.
    let newest = catalog.last_revision();
    if newest > revision {
        return Err(CliError::StoreAhead(StoreAhead {
            stored: newest,
            cluster: revision,
        }));
    }
    bar.set_message("storing the snapshot".to_owned());
    let time = catalog
        .newest_full_time(revision)
        .map_or_else(Timestamp::now, next_time);
    let name = SnapshotName::full(revision, time, args.compression).with_final(args.r#final);
    let body = Body::from_file(spooled.file.path()).await;
    let metadata = SnapshotMetadata {
        keys: spooled.summary.keys,
        database_sha256: Some(spooled.summary.sha256.to_string()),
        ..SnapshotMetadata::default()
    };
    let body = body
        .map_err(CliError::io("read the scratch space"))?
        .with_metadata(move || metadata);
    let stored = store.put(&name, body).await?;
    drop(bar);
    args.common.output.print(&SnapshotReport {
        snapshot: SnapshotView::new(&stored),
        db_size: spooled.summary.db_size,
        sha256: spooled.summary.sha256.to_string(),
    })?;
    Ok(Exit::Done)
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SnapshotReport {
    snapshot: SnapshotView,
    /// Bytes of the database, uncompressed.
    db_size: u64,
    /// SHA-256 of the database.
    sha256: String,
}

impl Report for SnapshotReport {
    fn table(&self, out: &mut dyn Write) -> io::Result<()> {
        let SnapshotView { name, size, .. } = &self.snapshot;
        let (size, database) = (HumanBytes(*size), HumanBytes(self.db_size));
        writeln!(out, "stored {name} ({size}, database {database})")
    }
}
