//! Reads the identities that `age-keygen` writes. No error quotes a line of these files.

use std::{
    fmt::Display,
    fs,
    io::{self, Write},
    iter,
    path::{Path, PathBuf},
};

use age::{Encryptor, Identity, Recipient, pq, stream::StreamWriter, x25519};
use user_input::saved_text::{self, keys::age_identities};

use crate::error::{Error, ErrorKind, Result};

pub(crate) struct Key {
    /// Name of its file.
    pub(super) file: String,
    /// The public key. Of a post-quantum one, which has 2,000 characters, only as many as a classic one has.
    pub(super) public: String,
    identity: Box<dyn Identity + Send + Sync>,
    recipient: Box<dyn Recipient + Send + Sync>,
}

impl Key {
    fn new(
        file: &Path,
        recipient: impl Recipient + Display + Send + Sync + 'static,
        identity: impl Identity + Send + Sync + 'static,
    ) -> Self {
        Self {
            file: file
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned(),
            public: recipient.to_string().chars().take(62).collect(),
            identity: Box::new(identity),
            recipient: Box::new(recipient),
        }
    }

    fn parse(file: &Path, line: &str) -> Option<Self> {
        if let Ok(identity) = line.parse::<x25519::Identity>() {
            return Some(Self::new(file, identity.to_public(), identity));
        }
        let identity = line.parse::<pq::Identity>().ok()?;
        Some(Self::new(file, identity.to_public(), identity))
    }

    pub(super) fn identity(&self) -> &dyn Identity {
        self.identity.as_ref()
    }

    /// Writes the header to `sink`, and returns the writer for the content.
    pub(super) fn writer<W: Write>(&self, sink: W) -> io::Result<StreamWriter<W>> {
        let recipient: &dyn Recipient = self.recipient.as_ref();
        Encryptor::with_recipients(iter::once(recipient))
            .map_err(io::Error::other)?
            .wrap_output(sink)
    }

    pub(super) fn encrypt(&self, plain: &[u8]) -> io::Result<Vec<u8>> {
        let mut writer = self.writer(Vec::new())?;
        writer.write_all(plain)?;
        writer.finish()
    }
}

/// All keys of a file or a folder, by the names of their files. One bad file fails all: it may be meant to replace a key
/// that has leaked.
pub(super) fn read(path: &Path) -> Result<Vec<Key>> {
    let unusable = |path: &Path, error: io::Error| {
        let action = format!("read the encryption keys in {}", path.display());
        Error::new(ErrorKind::InvalidConfig, action, error.to_string())
    };
    let mut keys = Vec::new();
    for file in files(path).map_err(|error| unusable(path, error))? {
        keys.extend(read_file(&file).map_err(|error| unusable(&file, error))?);
    }
    Ok(keys)
}

fn files(path: &Path) -> io::Result<Vec<PathBuf>> {
    if path.is_file() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        // The kubelet's own entries, by which it replaces a Secret's content.
        if !entry.file_name().to_string_lossy().starts_with("..") {
            files.push(entry.path());
        }
    }
    files.sort();
    Ok(files)
}

fn read_file(file: &Path) -> io::Result<Vec<Key>> {
    let wrong = |what: &str| io::Error::other(format!("{what}: use the file that `age-keygen` writes"));
    let mut keys = Vec::new();
    for (number, line) in age_identities(&saved_text::read(file)?) {
        let what = if line.starts_with("age1") {
            "a public key, which can't decrypt"
        } else {
            "not an age secret key"
        };
        keys.push(Key::parse(file, line).ok_or_else(|| wrong(&format!("line {number} is {what}")))?);
    }
    if keys.is_empty() {
        return Err(wrong("the file contains no key"));
    }
    Ok(keys)
}
