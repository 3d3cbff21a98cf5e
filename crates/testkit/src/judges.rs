//! What etcd's own code says about files that Druid has written.

use std::{fs, path::Path, process::Command};

use anyhow::ensure;
use etcd_storage::schema::MinorVersion;
use tempfile::NamedTempFile;

use crate::machine::tool;

/// bbolt reads so many bytes to find the page size. Only databases with the tiny pages of tests are shorter.
const MIN_FILE_LEN: usize = 4096;

/// Runs `bbolt check` in the version that an etcd imports. It doesn't change the file.
///
/// bbolt ignores what follows the last page, such as a snapshot's checksum. In a database without a freelist, it takes
/// all unreachable pages for free.
pub fn bbolt_check(minor: MinorVersion, database: &Path) -> anyhow::Result<()> {
    let output = Command::new(tool(&format!("etcd-{minor}/bbolt"))?)
        .arg("check")
        .arg(database)
        .output()?;
    ensure!(
        output.status.success(),
        "the bbolt of etcd {minor} refuses {}: {}{}",
        database.display(),
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

/// Panics unless a database or snapshot passes [`bbolt_check`] in each version.
pub fn assert_bbolt_accepts(database: &[u8]) {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, database).unwrap();
    let len = database.len().max(MIN_FILE_LEN);
    file.as_file().set_len(len as u64).unwrap();
    for minor in MinorVersion::ALL {
        bbolt_check(minor, file.path()).unwrap();
    }
}

/// Checks the log of an etcd that has run with `ETCD_VERIFY=all`, and has ended on `SIGTERM`.
///
/// | when | versions | etcd verifies that |
/// |---|---|---|
/// | at the start | 3.6, 3.7 | the revisions ascend |
/// | with each entry and Raft snapshot | 3.6, 3.7 | the consistent index advances, and fits the snapshot |
/// | with a change of members | 3.5, 3.6 | the v2 store has the same members as the database |
/// | at a clean stop | all | the log is intact, and has committed the database's index and term |
pub fn check_verification(log: &str) -> anyhow::Result<()> {
    let is_failure = |line: &&str| line.starts_with("panic:") || line.contains("Verification failed");
    let failures: Vec<_> = log.lines().filter(is_failure).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    // Not the line that calls the verification successful: 3.5 logs that for a wrong index too.
    ensure!(
        log.contains("verification: consistentIndex OK"),
        "etcd hasn't verified its data directory"
    );
    Ok(())
}
