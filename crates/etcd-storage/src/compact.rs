//! Compacts a chain into a full snapshot that holds what etcd's own compaction and defragmentation would
//! leave.
//!
//! Of every key the newest record up to the compact revision stays, and everything later. A tombstone is left
//! out, except at the compact revision itself: etcd 3.5.16, 3.4.34 and all newer versions keep that one.
//! Older ones drop it, but their hashes agree all the same.
//!
//! The chain is assembled in a temporary file, which is then read twice more: once to find the layout of the
//! result, and once to stream it. Nothing else is on disk, and memory doesn't grow with the data.

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};

use crate::{
    assemble::{AssembleOptions, BucketRewrite, Durability, Error, LeaseReport, OnProgress, assemble},
    bolt::{self, BulkWriter, Db, Layout},
    checksum::{Sha256, Sha256Sum},
    full::{IntegrityOverrides, Warnings},
    keep_index::{KeepIndex, KeepIndexBuilder},
    mvcc::{KeyValue, RecordKey, Revision},
    object::{Chain, RestoreTarget},
    safe_path::SafePath,
    schema::{DbInfo, bucket, key},
};

/// Fill percent of buckets that are written to anywhere.
const FILL_PERCENT: usize = 90;

#[derive(Clone, Debug)]
pub struct Options {
    /// Folder for the temporary file, which becomes as large as the uncompacted database.
    pub work_dir: PathBuf,
    /// The compact revision; by default the last revision of the chain.
    pub revision: Option<i64>,
    /// Drop a tombstone at the compact revision, as etcd before 3.4.34 and 3.5.16 did.
    pub drop_last_tombstone: bool,
}

/// The result of a compaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compacted {
    /// Last revision of the chain, which belongs into the snapshot's name.
    pub revision: i64,
    /// Revision up to which the history is compacted.
    pub compact_revision: i64,
    pub records_kept: u64,
    pub records_dropped: u64,
    /// Length of the database in bytes, without the checksum.
    pub db_size: u64,
    /// SHA-256 of the database, as in the snapshot's checksum.
    pub sha256: Sha256Sum,
    /// Faults of the full snapshot that the chain begins with.
    pub warnings: Warnings,
    pub leases: LeaseReport,
}

/// Writes the compacted chain to `out` as an uncompressed full snapshot. After an error, what was written
/// isn't one.
pub fn compact(
    chain: &Chain,
    options: &Options,
    out: impl Write,
    on_progress: OnProgress<'_>,
) -> Result<Compacted, Error> {
    let temp_dir = tempfile::Builder::new()
        .prefix(".compaction-")
        .tempdir_in(&options.work_dir)
        .map_err(Error::io("creation of a folder in", &options.work_dir))?;
    let path = temp_dir.path().join("db");
    let assemble_options = AssembleOptions {
        file: &SafePath::in_trusted_parent(&path),
        target: RestoreTarget::Latest,
        durability: Durability::Temporary,
        overrides: IntegrityOverrides::default(),
    };
    let assembly = assemble(chain, assemble_options, on_progress)?;
    let warnings = assembly.base.warnings;
    let assembled = assembly.finalize(&[], None, &|_, _| BucketRewrite::Keep)?;
    // From here on the file disappears with its handle, whatever happens.
    fs::remove_file(&path).map_err(Error::io("removal of", &path))?;

    let plan = CompactionPlan::new(&assembled.db, options, &chain.base.name, temp_dir.path())?;
    let (layout, sha256) = plan.write_snapshot(out)?;
    Ok(Compacted {
        revision: assembled.revision,
        compact_revision: plan.compact_revision,
        records_kept: plan.keep.count + plan.later,
        records_dropped: plan.examined - plan.keep.count,
        db_size: layout.db_size(),
        sha256,
        warnings,
        leases: assembled.leases,
    })
}

/// The assembled database, and which of its records stay.
struct CompactionPlan<'a> {
    db: &'a Db,
    compact_revision: i64,
    /// Records up to the compact revision that stay.
    keep: KeepIndex,
    /// Number of records up to the compact revision.
    examined: u64,
    /// Number of records after the compact revision, which all stay.
    later: u64,
}

impl<'a> CompactionPlan<'a> {
    fn new(db: &'a Db, options: &Options, base: &str, temp_dir: &Path) -> Result<Self, Error> {
        let info = DbInfo::read(db).map_err(Error::Write)?;
        let compact_revision = options.revision.unwrap_or(info.revision);
        if compact_revision > info.revision {
            return Err(Error::TargetNotReached {
                target: compact_revision,
                reached: info.revision,
            });
        }
        let compacted = info.compact_revision();
        if compact_revision < compacted {
            return Err(Error::TargetCompacted {
                object: base.to_owned(),
                target: compact_revision,
                compacted,
            });
        }
        let mut keep = KeepIndexBuilder::new(temp_dir.to_owned());
        let (mut examined, mut later) = (0, 0);
        for_each_record(db, |page, key, value| {
            if key.revision.main > compact_revision {
                later += 1;
                return Ok(());
            }
            examined += 1;
            let what = "holds a value that is no record";
            let record = KeyValue::parse(value).ok_or(bolt::Error::Page { page, what })?;
            let stays = key.revision.main == compact_revision && !options.drop_last_tombstone;
            let added = keep.add(record.key, key.tombstone && !stays);
            added.map_err(bolt::Error::io("write of a temporary file"))
        })
        .map_err(Error::Write)?;
        let keep = keep.finish().map_err(bolt::Error::io("read of a temporary file"));
        Ok(Self {
            db,
            compact_revision,
            keep: keep.map_err(Error::Write)?,
            examined,
            later,
        })
    }

    /// Writes the database and its checksum.
    fn write_snapshot(&self, out: impl Write) -> Result<(Layout, Sha256Sum), Error> {
        let write_error = |error| Error::Write(bolt::Error::io("write of the snapshot")(error));
        let layout = self.write_pages(io::sink())?.1;
        let mut out = HashingWriter {
            out,
            hasher: Sha256::default(),
        };
        out.write_all(&layout.head()).map_err(write_error)?;
        let (mut out, written) = self.write_pages(out)?;
        if written != layout {
            return Err(write_error(io::Error::other(
                "the database changed while it was read",
            )));
        }
        let sha256 = out.hasher.finish();
        out.out
            .write_all(&sha256.0)
            .and_then(|()| out.out.flush())
            .map_err(write_error)?;
        Ok((layout, sha256))
    }

    /// Writes the pages that follow the database's head.
    fn write_pages<W: Write>(&self, out: W) -> Result<(W, Layout), Error> {
        let mut writer = BulkWriter::new(out, self.db.page_size());
        self.write_buckets(&mut writer)
            .and_then(|()| writer.finish())
            .map_err(Error::Write)
    }

    fn write_buckets<W: Write>(&self, writer: &mut BulkWriter<W>) -> Result<(), bolt::Error> {
        for found in self.db.buckets()? {
            match found.name() {
                bucket::KEY => {
                    writer.bucket(bucket::KEY, found.sequence(), 100)?;
                    let mut ordinal = 0;
                    for_each_record(self.db, |_, key, value| {
                        let stays = key.revision.main > self.compact_revision || self.keep.contains(ordinal);
                        ordinal += 1;
                        if stays {
                            writer.put(key.bytes().as_ref(), &[value])
                        } else {
                            Ok(())
                        }
                    })?;
                }
                name => {
                    writer.bucket(name, found.sequence(), FILL_PERCENT)?;
                    self.copy_bucket(&found, writer)?;
                }
            }
        }
        Ok(())
    }

    /// Copies a small bucket. `meta` gets the new compact revision.
    fn copy_bucket<W: Write>(
        &self,
        found: &bolt::Bucket,
        writer: &mut BulkWriter<W>,
    ) -> Result<(), bolt::Error> {
        let is_meta = found.name() == bucket::META;
        // In the order of their names, so that each can be written before the first key that sorts behind it.
        let mut compaction = [key::FINISHED_COMPACT, key::SCHEDULED_COMPACT]
            .into_iter()
            .peekable();
        let revision = RecordKey::put(Revision {
            main: self.compact_revision,
            sub: 0,
        })
        .bytes();
        let mut cursor = found.cursor(self.db);
        while let Some(entry) = cursor.next_entry()? {
            if entry.is_bucket {
                return Err(bolt::Error::Page {
                    page: found.root_page(),
                    what: "is the root of a bucket that holds buckets",
                });
            }
            while let Some(name) = compaction.next_if(|name| is_meta && *name <= entry.key) {
                writer.put(name, &[revision.as_ref()])?;
            }
            let is_replaced = is_meta && matches!(entry.key, key::FINISHED_COMPACT | key::SCHEDULED_COMPACT);
            if !is_replaced {
                writer.put(entry.key, &[entry.value])?;
            }
        }
        for name in compaction.filter(|_| is_meta) {
            writer.put(name, &[revision.as_ref()])?;
        }
        Ok(())
    }
}

/// Calls `each` with the bucket's root page, the key and the value of every record.
fn for_each_record(
    db: &Db,
    mut each: impl FnMut(u64, RecordKey, &[u8]) -> Result<(), bolt::Error>,
) -> Result<(), bolt::Error> {
    let Some(records) = db.bucket(bucket::KEY)? else {
        return Ok(());
    };
    let page = records.root_page();
    let mut cursor = records.cursor(db);
    while let Some(entry) = cursor.next_entry()? {
        let what = "is the root of bucket key, which holds a key that is no revision";
        let key = RecordKey::parse(entry.key).ok_or(bolt::Error::Page { page, what })?;
        each(page, key, entry.value)?;
    }
    Ok(())
}

struct HashingWriter<W> {
    out: W,
    hasher: Sha256,
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.out.write(bytes)?;
        self.hasher.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
