//! Fingerprints of what is restored. Members that restore the same state get the same one, and those with different
//! states must not form a cluster.

use std::{fs::File, io, path::Path};

use crc32c::{Crc32cWriter, crc32c};

use crate::{
    catalog::{Catalog, RestorePlan},
    cli::error::CliError,
};

pub(super) fn of_plan(catalog: &Catalog, plan: &RestorePlan) -> u32 {
    let last = catalog.snapshots(&plan.chain).last();
    let name = last.map(|stored| stored.name.to_string()).unwrap_or_default();
    crc32c(format!("{name} {:?}", plan.target).as_bytes())
}

pub(super) fn of_file(path: &Path) -> Result<u32, CliError> {
    let mut checksum = Crc32cWriter::new(io::sink());
    let read = File::open(path).and_then(|mut file| io::copy(&mut file, &mut checksum));
    read.map_err(CliError::io(format!("read {}", path.display())))?;
    Ok(checksum.crc32c())
}
