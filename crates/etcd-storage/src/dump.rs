//! Reads all records of a database: to print them, and to compute the hash by which etcd compares members.

use std::io::{self, Write};

use base64_simd::STANDARD;
use serde::Serialize;

use crate::{
    bolt::{self, Db},
    checksum::Sha256Sum,
    mvcc::{KeyValue, RecordKey},
    schema::{DbInfo, bucket},
};

/// Why a database can't be dumped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Database(#[from] bolt::Error),
    /// Bucket `key` has an entry that is no record.
    #[error("the database's bucket `key` contains {0:?}, which isn't an etcd key-value record")]
    NoRecord(Vec<u8>),
    #[error("failed to write the dump")]
    Write(#[from] io::Error),
}

/// One line of a dump.
#[derive(Serialize)]
struct Line<'a> {
    rev: i64,
    sub: i64,
    tombstone: bool,
    key: &'a str,
    create_revision: i64,
    mod_revision: i64,
    version: i64,
    lease: i64,
    value_sha256: &'a str,
}

/// Writes a line of JSON for each record, in the order of revisions: `rev`, `sub`, `tombstone`, `key`
/// (standard base64), `create_revision`, `mod_revision`, `version`, `lease`, `value_sha256` (hex).
pub fn dump(db: &Db, mut out: impl Write) -> Result<(), Error> {
    for_each_record(db, |key, value| {
        let record = KeyValue::parse(value).ok_or_else(|| Error::NoRecord(key.bytes().as_ref().to_vec()))?;
        let line = Line {
            rev: key.revision.main,
            sub: key.revision.sub,
            tombstone: key.tombstone,
            key: &STANDARD.encode_to_string(record.key),
            create_revision: record.create_revision,
            mod_revision: record.mod_revision,
            version: record.version,
            lease: record.lease,
            value_sha256: &Sha256Sum::of(record.value).to_string(),
        };
        serde_json::to_writer(&mut out, &line).map_err(io::Error::from)?;
        Ok(out.write_all(b"\n")?)
    })?;
    Ok(out.flush()?)
}

/// Calls `each` with the key and the stored value of every record, in the order of revisions. Stops at its
/// first error.
pub fn for_each_record(
    db: &Db,
    mut each: impl FnMut(RecordKey, &[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let Some(records) = db.bucket(bucket::KEY)? else {
        return Ok(());
    };
    let mut cursor = records.cursor(db);
    while let Some(entry) = cursor.next_entry()? {
        let key = RecordKey::parse(entry.key).ok_or_else(|| Error::NoRecord(entry.key.to_vec()))?;
        each(key, entry.value)?;
    }
    Ok(())
}

/// Computes the hash that an etcd with this database reports by `HashKV` at its last revision, as members
/// compare it. The database must not be in the middle of a compaction: etcd would finish that first.
pub fn hash_kv(db: &Db) -> Result<u32, Error> {
    let compact_revision = DbInfo::read(db)?.finished_compact;
    let mut hash = crc32c::crc32c(bucket::KEY);
    for_each_record(db, |key, value| {
        // Some versions of etcd keep a tombstone at the compact revision and others don't, so it never
        // counts.
        if !(key.tombstone && key.revision.main == compact_revision) {
            hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, key.bytes().as_ref()), value);
        }
        Ok(())
    })?;
    Ok(hash)
}
