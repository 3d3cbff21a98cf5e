//! `snapshot --once`: stores a full snapshot of a running etcd.

use std::{
    cmp::Reverse,
    env,
    io::{self, Write},
    path::{Path, PathBuf},
};

use etcd_client::Client;
use etcd_storage::compression::Compression;
use futures::future::join_all;
use indicatif::HumanBytes;
use jiff::Timestamp;
use serde::Serialize;
use snapstore::{Body, Listing, SnapshotKind, SnapshotName, manifest::SnapshotMetadata, name::next_time};
use tracing::warn;

use super::{
    error::CliError,
    exit::Exit,
    output::{Report, SnapshotView},
    progress::ProgressBar,
    store::CommonArgs,
};
use crate::{
    catalog::Catalog,
    etcd::{self, CALL_TIMEOUT, EtcdError, Tls},
    full::{self, FullError, SpooledSnapshot, StoreAhead},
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
    /// Client URLs of members. The snapshot comes from the most current one that answers.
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
    /// Takes the snapshot from the first member that delivers one.
    async fn fetch(&self, compression: Compression, temp: &Path) -> Result<SpooledSnapshot, CliError> {
        let tls = self.tls().await?;
        let mut failure = CliError::Usage("--endpoints names no URL".to_owned());
        for url in self.most_current_first(tls.as_ref()).await {
            let fetch =
                async { full::fetch(connect(url, tls.as_ref()).await?, compression, temp, None).await };
            match fetch.await {
                Err(error @ (FullError::Etcd(_) | FullError::Damaged(_))) => {
                    warn!(url, %error, "this member gave no snapshot");
                    failure = error.into();
                }
                result => return Ok(result?),
            }
        }
        Err(failure)
    }

    /// The endpoints by their revisions: a member that is cut off from its peers still serves snapshots, of an old state.
    async fn most_current_first(&self, tls: Option<&Tls>) -> Vec<&str> {
        let urls: Vec<_> = self
            .endpoints
            .iter()
            .map(|url| url.trim())
            .filter(|url| !url.is_empty())
            .collect();
        if urls.len() < 2 {
            return urls;
        }
        let revisions = join_all(urls.iter().map(|url| revision(url, tls))).await;
        let mut members: Vec<_> = urls.into_iter().zip(revisions).collect();
        members.sort_by_key(|(_, revision)| Reverse(*revision));
        members.into_iter().map(|(url, _)| url).collect()
    }

    async fn tls(&self) -> Result<Option<Tls>, CliError> {
        let Some(ca) = &self.cacert else {
            if self.cert.is_some() || self.endpoints.iter().any(|url| url.starts_with("https:")) {
                return Err(CliError::Usage("https needs --cacert".to_owned()));
            }
            return Ok(None);
        };
        let tls = Tls::read(ca, self.cert.as_deref().zip(self.key.as_deref())).await;
        Ok(Some(tls.map_err(FullError::Etcd)?))
    }
}

async fn connect(url: &str, tls: Option<&Tls>) -> Result<Client, EtcdError> {
    let mut options = etcd::options();
    if let Some((user, password)) = user() {
        options = options.with_user(user, password);
    }
    etcd::connect(&[url], options, tls).await
}

/// The revision of a member, if it answers.
async fn revision(url: &str, tls: Option<&Tls>) -> Option<i64> {
    let mut client = connect(url, tls).await.ok()?;
    let status = etcd::call("read the status", CALL_TIMEOUT, client.status())
        .await
        .ok()?;
    Some(status.header()?.revision())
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

/// The time in the name of a new full snapshot. With that of another one at its revision it couldn't be stored, and with an
/// earlier one a restore wouldn't choose it.
pub(super) fn next_full_time(listing: &Listing, revision: i64) -> Timestamp {
    let names = listing.snapshots.iter().map(|stored| &stored.name);
    let rivals = names.filter(|name| name.kind == SnapshotKind::Full && name.last_revision == revision);
    rivals
        .map(|name| name.created_on)
        .max()
        .map_or_else(Timestamp::now, next_time)
}

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    let store = args.common.store.open()?;
    let listing = store.list().await?;
    let bar = ProgressBar::spinner("reading the snapshot");
    let spooled = args.etcd.fetch(args.compression, &args.temp_dir).await?;
    let revision = spooled.summary.revision;
    let time = next_full_time(&listing, revision);
    // A restore would never choose this snapshot while the store has newer ones of another history.
    let newest = Catalog::new(listing).last_revision();
    if newest > revision {
        return Err(CliError::StoreAhead(StoreAhead {
            stored: newest,
            cluster: revision,
        }));
    }
    bar.set_message("storing the snapshot".to_owned());
    let name = SnapshotName::full(revision, time, args.compression).with_final(args.r#final);
    let body = Body::from_file(spooled.file.path()).await;
    let metadata = SnapshotMetadata {
        keys: spooled.summary.keys,
        scheduled: Some(false),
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
