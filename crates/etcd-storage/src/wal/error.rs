use std::io;

/// Why a log can't be read. File names are without their folder.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("failed to read the write-ahead log")]
    Io(#[from] io::Error),
    #[error("there are no write-ahead log files")]
    Empty,
    /// A file of the sequence is missing.
    #[error("write-ahead log file {0} is missing")]
    Gap(String),
    #[error("write-ahead log file {file} is damaged at byte {at}: {what}")]
    Damaged {
        file: String,
        /// Offset of the record's frame.
        at: u64,
        what: &'static str,
    },
}
