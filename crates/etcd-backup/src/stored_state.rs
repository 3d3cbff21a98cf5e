//! Compares the keys that the backups have at a revision with those that etcd had at that revision.
//!
//! A cluster that Druid doesn't run keeps its ID when it is restored or set up again, and the same script may write the same
//! last event. Only the whole state shows that the backups are of the history that etcd has now.

use std::io;

use etcd_client::{Client, GetOptions, KeyValue};
use tokio::task::spawn_blocking;

use crate::{
    etcd::{CALL_TIMEOUT, EtcdError, Fault, call_on_keys, session::Session, target::Target},
    keys::{Keys, Version},
    keyspace::Cursor,
};

/// One read compares at most this many keys, and stops earlier at this many bytes.
const PAGE_KEYS: usize = 512;
const PAGE_BYTES: usize = 2 << 20;
/// The bytes of an answer that aren't keys or values.
const ANSWER_OVERHEAD: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum ComparisonError {
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    #[error("failed to read the keys of the backups")]
    Keys(#[from] io::Error),
}

type Page = Vec<(Vec<u8>, Version)>;

/// Whether etcd had exactly these `keys` below `prefix` at their revision. Fails if etcd has compacted that revision.
pub(crate) async fn is_in_etcd(
    etcd: &Target,
    prefix: &[u8],
    mut keys: Keys,
) -> Result<bool, ComparisonError> {
    let (session, revision) = (Session::new(etcd), keys.revision());
    // etcd rejects the empty key, and takes a zero byte as the end of the keyspace.
    let mut start = if prefix.is_empty() {
        vec![0]
    } else {
        prefix.to_vec()
    };
    loop {
        let page;
        (keys, page) = spawn_blocking(move || next_page(keys))
            .await
            .map_err(io::Error::from)??;
        let end = match page.last() {
            Some((last, _)) => [last, &[0][..]].concat(),
            None => Cursor::end_of(prefix).unwrap_or_else(|| vec![0]),
        };
        let limit = i64::try_from(page.len()).unwrap_or(i64::MAX) + 1;
        let options = GetOptions::new()
            .with_range(end.clone())
            .with_revision(revision)
            .with_limit(limit);
        let (from, options, max_bytes) = (&start, &options, bytes_of(&page) + ANSWER_OVERHEAD);
        let get = |client: Client| async move {
            let mut reader = client.kv_client().max_decoding_message_size(max_bytes);
            reader.get(from.clone(), Some(options.clone())).await
        };
        let read = session.request(|client| async move {
            call_on_keys("compare keys with the backups", CALL_TIMEOUT, &client, get).await
        });
        let answer = match read.await {
            Err(error) if error.is(Fault::AnswerTooLarge) => return Ok(false),
            answer => answer?,
        };
        if answer.kvs().len() != page.len() || !answer.kvs().iter().zip(&page).all(is_same) {
            return Ok(false);
        }
        if page.is_empty() {
            return Ok(true);
        }
        start = end;
    }
}

fn next_page(mut keys: Keys) -> io::Result<(Keys, Page)> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    while page.len() < PAGE_KEYS
        && bytes < PAGE_BYTES
        && let Some((key, version)) = keys.next().transpose()?
    {
        bytes += key.len() + version.value.len();
        page.push((key, version));
    }
    Ok((keys, page))
}

fn bytes_of(page: &Page) -> usize {
    page.iter()
        .map(|(key, version)| key.len() + version.value.len())
        .sum()
}

fn is_same((live, (key, stored)): (&KeyValue, &(Vec<u8>, Version))) -> bool {
    live.key() == key
        && live.value() == stored.value
        && live.mod_revision() == stored.mod_revision
        && live.version() == stored.version
}
