//! Makes databases for the tests of this crate.

use std::{env, fs, path::Path};

use super::{BulkWriter, Error};

/// Writes a database file with the buckets and records that `fill` adds.
pub(crate) fn create(
    path: &Path,
    page_size: usize,
    fill: impl FnOnce(&mut BulkWriter<Vec<u8>>) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut writer = BulkWriter::new(Vec::new(), page_size);
    fill(&mut writer)?;
    fs::write(path, finish(writer)?).map_err(Error::io("write the database"))
}

/// The bytes of the whole database.
pub(crate) fn finish(writer: BulkWriter<Vec<u8>>) -> Result<Vec<u8>, Error> {
    let (pages, layout) = writer.finish()?;
    let database = [layout.head(), pages].concat();
    judge(&database);
    Ok(database)
}

/// Has bbolt check a database if `DRUID_BBOLT_CHECK` is set, as in `just test`: `just check` must work without Go.
pub(crate) fn judge(database: &[u8]) {
    if env::var_os("DRUID_BBOLT_CHECK").is_some() {
        testkit::judges::assert_bbolt_accepts(database);
    }
}
