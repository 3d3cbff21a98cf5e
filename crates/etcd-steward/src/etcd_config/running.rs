//! The configuration that the running etcd was started with.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
};

use etcd_backup::etcd::quota::DEFAULT_QUOTA_BYTES;
use etcd_storage::safe_path::SafePath;
use serde_json::{Map, Value};
use tokio::sync::watch;

use super::{ConfigError, parse};

/// The size limit of the file, in bytes. A configuration of the etcd-controller has a few KiB.
const MAX_SIZE: u64 = 1 << 20;

/// The configuration that this process sent to the launcher, or else the one that an earlier process sent,
/// from the file where the launcher keeps it. Other programs in etcd's container can write to that folder, so
/// links in it aren't followed.
#[derive(Debug, Clone)]
pub struct RunningConfig {
    sent: watch::Sender<Option<String>>,
    file: SafePath,
}

impl RunningConfig {
    /// `file` is where the launcher keeps the configuration.
    pub fn new(file: &Path) -> Self {
        Self {
            sent: watch::Sender::default(),
            file: SafePath::in_trusted_parent(file),
        }
    }

    /// Remembers the configuration with which the launcher is about to start etcd.
    pub fn set(&self, yaml: &str) {
        self.sent.send_replace(Some(yaml.to_owned()));
    }

    /// The YAML text. An error if etcd hasn't been started yet, or the file can't be read.
    pub fn text(&self) -> io::Result<String> {
        let sent = self.sent.borrow().clone();
        match sent {
            Some(sent) => Ok(sent),
            None => self.file.read_text(MAX_SIZE),
        }
    }

    /// All options. An error like those of [`text`](Self::text), or if the text isn't a YAML mapping.
    pub fn options(&self) -> Result<Map<String, Value>, ConfigError> {
        let path = self.file.path();
        let text = self.text().map_err(|source| ConfigError::Read {
            path: path.clone(),
            source,
        })?;
        parse(&text, &path)
    }

    /// One option; `None` if it isn't set, or the configuration can't be read.
    pub fn option(&self, name: &str) -> Option<Value> {
        self.options().ok()?.remove(name)
    }

    /// Where etcd serves metrics and health in plain HTTP.
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        let urls = self.option("listen-metrics-urls")?;
        let url = urls.as_str()?.split(',').find(|url| url.starts_with("http://"))?;
        let port = url.parse::<http::Uri>().ok()?.port_u16()?;
        Some((Ipv4Addr::LOCALHOST, port).into())
    }

    /// Size of a database at which etcd refuses writes.
    pub fn quota_bytes(&self) -> u64 {
        let configured = self
            .option("quota-backend-bytes")
            .and_then(|quota| quota.as_u64());
        configured
            .filter(|quota| *quota > 0)
            .unwrap_or(DEFAULT_QUOTA_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn prefers_what_was_sent_and_reads_only_small_regular_files() {
        let (run, keys) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (file, key) = (run.path().join("etcd.conf.yaml"), keys.path().join("key"));
        let running = RunningConfig::new(&file);
        assert_eq!(running.text().unwrap_err().kind(), io::ErrorKind::NotFound);
        fs::write(&key, "quota-backend-bytes: 5\n").unwrap();
        for target in [key.as_path(), Path::new("/dev/zero")] {
            symlink(target, &file).unwrap();
            let error = running.text().unwrap_err().to_string();
            assert!(error.contains("is a link"), "{error}");
            assert_eq!(running.option("quota-backend-bytes"), None);
            fs::remove_file(&file).unwrap();
        }
        nix::unistd::mkfifo(&file, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let error = running.text().unwrap_err().to_string();
        assert!(error.contains("isn't a regular file"), "{error}");
        fs::remove_file(&file).unwrap();
        fs::copy(&key, &file).unwrap();
        assert_eq!(running.option("quota-backend-bytes"), Some(5.into()));
        running.set("quota-backend-bytes: 6\n");
        assert_eq!(running.option("quota-backend-bytes"), Some(6.into()));
        fs::write(&file, vec![b'#'; 2 << 20]).unwrap();
        assert!(running.text().is_ok());
        let error = RunningConfig::new(&file).text().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
    }
}
