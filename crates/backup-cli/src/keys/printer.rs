//! Prints results that may not fit into memory, a line at a time.

use std::{
    fmt,
    fs::File,
    io::{self, Seek as _, Write as _},
    sync::Arc,
};

use base64_simd::STANDARD as BASE64;
use indicatif::HumanBytes;
use serde::Serialize;
pub(crate) use terminal::note;

use etcd_backup::keys::{Printable, Version};

use crate::{error::CliError, progress::ProgressBar};

const BUFFER_BYTES: usize = 64 << 10;

/// Standard output. What it holds is lost without a last [`Printer::flush`].
#[derive(Default)]
pub(crate) struct Printer {
    buffer: Vec<u8>,
    /// Progress that is shown at the same time.
    bar: Option<Arc<ProgressBar>>,
    /// Takes the output while that has to wait for what comes before it.
    held: Option<File>,
}

impl Printer {
    pub(crate) fn beside(bar: Arc<ProgressBar>) -> Self {
        Self {
            bar: Some(bar),
            ..Self::default()
        }
    }

    /// Keeps all output in this temporary file until it is [released](Self::release).
    pub(crate) fn hold(&mut self, file: File) {
        self.held = Some(file);
    }

    /// Prints the `heading`, which has to be escaped, and then the output that was held.
    pub(crate) fn release(&mut self, heading: &str) -> Result<(), CliError> {
        self.flush()?;
        let held = self.held.take();
        self.bytes(heading.as_bytes())?;
        self.flush()?;
        if let Some(mut held) = held {
            held.rewind().map_err(unreadable)?;
            self.show(|| io::copy(&mut held, &mut io::stdout()).map(drop))?;
        }
        Ok(())
    }

    fn show(&self, print: impl FnOnce() -> io::Result<()>) -> Result<(), CliError> {
        let print = || print().and_then(|()| io::stdout().flush());
        let printed = match &self.bar {
            Some(bar) => bar.suspend(print),
            None => print(),
        };
        printed.map_err(failed)
    }

    /// Escapes the text.
    pub(crate) fn line(&mut self, text: fmt::Arguments<'_>) -> Result<(), CliError> {
        self.bytes(plain_text::escape_line(&text.to_string()).as_bytes())?;
        self.bytes(b"\n")
    }

    pub(crate) fn json(&mut self, value: &impl Serialize) -> Result<(), CliError> {
        let text = serde_json::to_string(value).map_err(|error| failed(error.into()))?;
        self.line(format_args!("{text}"))
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    pub(crate) fn flush(&mut self) -> Result<(), CliError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let written = match &mut self.held {
            Some(file) => file
                .write_all(&self.buffer)
                .map_err(CliError::io("write a temporary file")),
            None => self.show(|| io::stdout().write_all(&self.buffer)),
        };
        self.buffer.clear();
        written
    }
}

fn failed(source: io::Error) -> CliError {
    CliError::io("print the result")(source)
}

/// For `map_err` on an item of an answer.
pub(crate) fn unreadable(source: io::Error) -> CliError {
    CliError::io("read a temporary file")(source)
}

/// A key as JSON output has it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct KeyView {
    /// As tables have it, and as the commands accept it.
    key: String,
    key_base64: String,
}

impl KeyView {
    pub(crate) fn new(key: &[u8]) -> Self {
        Self {
            key: Printable(key).to_string(),
            key_base64: BASE64.encode_to_string(key),
        }
    }
}

/// A version of a key as JSON output has it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct VersionView {
    create_revision: i64,
    mod_revision: i64,
    version: i64,
    lease: Option<String>,
    value_base64: String,
}

impl VersionView {
    pub(crate) fn new(version: &Version) -> Self {
        Self {
            create_revision: version.create_revision,
            mod_revision: version.mod_revision,
            version: version.version,
            lease: lease_id(version.lease),
            value_base64: BASE64.encode_to_string(&version.value),
        }
    }
}

/// The size of a value, as tables have it. [`HumanBytes`] formats even whole bytes as a float, which costs more than the rest
/// of a line.
pub(crate) fn value_size(bytes: u64) -> String {
    if bytes < 1024 {
        format!("{bytes} B")
    } else {
        HumanBytes(bytes).to_string()
    }
}

/// In hexadecimal digits, as etcdctl takes it. Many readers of JSON would round a number that large.
pub(crate) fn lease_id(lease: i64) -> Option<String> {
    (lease != 0).then(|| format!("{lease:016x}"))
}
