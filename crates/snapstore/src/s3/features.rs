//! The newer features of uploads, which many S3-compatible servers lack.

use crate::error::{ErrorKind, Result};

/// What a request makes use of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Features {
    /// A SHA-256 checksum, which the store verifies and keeps. Otherwise `Content-MD5`.
    pub sha256: bool,
    /// `If-None-Match`. Otherwise only a request before the upload looks for the object.
    pub conditional: bool,
}

impl Features {
    /// For requests that have no condition.
    pub(super) fn unconditional(self) -> Self {
        Self {
            conditional: false,
            ..self
        }
    }

    /// Sends a request with fewer and fewer features while the store refuses it: errors don't say which one they mean.
    /// The condition protects backups, so it goes last, and only if the store has called something unsupported.
    pub(super) async fn negotiate<T, F>(self, send: impl Fn(Self) -> F) -> Result<(T, Self)>
    where
        F: Future<Output = Result<T>>,
    {
        let md5 = Self {
            sha256: false,
            ..self
        };
        let mut fallbacks = [
            self.sha256.then_some(md5),
            self.conditional.then_some(self.unconditional()),
            (self.sha256 && self.conditional).then_some(md5.unconditional()),
        ]
        .into_iter()
        .flatten();
        let (mut features, mut lacks_one) = (self, false);
        loop {
            let error = match send(features).await {
                Ok(response) => return Ok((response, features)),
                Err(error) => error,
            };
            lacks_one |= error.kind() == ErrorKind::Unsupported;
            match fallbacks.next() {
                Some(next) if error.is_refusal() && (lacks_one || next.conditional == self.conditional) => {
                    features = next;
                }
                _ => return Err(error),
            }
        }
    }
}
