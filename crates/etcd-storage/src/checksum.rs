//! The checksum that ends every snapshot, full or delta: the 32-byte SHA-256 of all bytes before it. It is
//! computed before compression.

mod background;

use std::{
    fmt::{self, Write as _},
    io::{self, Read},
};

use aws_lc_rs::digest::{Context, SHA256};

pub(crate) use self::background::BackgroundSha256;

/// Length of the checksum in bytes.
pub const LEN: usize = 32;

/// Bytes that are read at a time.
const CHUNK: usize = 256 << 10;

/// A SHA-256 value, displayed in lower-case hex.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Sha256Sum(pub [u8; LEN]);

impl Sha256Sum {
    pub fn of(bytes: &[u8]) -> Self {
        let mut hasher = Sha256::default();
        hasher.update(bytes);
        hasher.finish()
    }
}

impl fmt::Display for Sha256Sum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Sha256Sum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = String::new();
        write!(text, "{self}")?;
        f.debug_tuple("Sha256Sum").field(&text).finish()
    }
}

/// Computes a [`Sha256Sum`].
#[derive(Clone)]
pub struct Sha256(Context);

impl Sha256 {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub fn finish(self) -> Sha256Sum {
        let mut sum = [0; LEN];
        sum.copy_from_slice(self.0.finish().as_ref());
        Sha256Sum(sum)
    }
}

impl Default for Sha256 {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl fmt::Debug for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sha256").finish_non_exhaustive()
    }
}

/// Why the data of a stream can't be trusted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The stream can't be read or decompressed.
    #[error("the snapshot can't be read at byte {at} of the uncompressed data")]
    Read {
        at: u64,
        #[source]
        source: io::Error,
    },
    #[error("the snapshot is too short to hold data and a SHA-256 checksum (size in bytes: {len})")]
    TooShort { len: u64 },
    /// The stream was truncated or altered.
    #[error(
        "SHA-256 does not match: the snapshot ends with the checksum {stated}, but its {len} bytes of data \
         hash to {found}"
    )]
    Mismatch {
        stated: Sha256Sum,
        found: Sha256Sum,
        /// Length of the data without the checksum.
        len: u64,
    },
}

/// Returns the data of a stream without its checksum, and hashes it on the way.
pub(crate) struct ChecksummedReader<R> {
    source: R,
    /// `None` if the source vouches for the data.
    hasher: Option<BackgroundSha256>,
    buffer: Box<[u8]>,
    start: usize,
    /// End of the bytes that are data for certain, as 32 bytes follow. They are hashed already.
    data_end: usize,
    end: usize,
    eof: bool,
    position: u64,
}

impl<R: Read> ChecksummedReader<R> {
    pub(crate) fn new(source: R) -> Self {
        let buffer = vec![0; CHUNK + LEN].into_boxed_slice();
        Self {
            source,
            hasher: Some(BackgroundSha256::default()),
            buffer,
            start: 0,
            data_end: 0,
            end: 0,
            eof: false,
            position: 0,
        }
    }

    /// Takes the checksum as it is stated. Only for a [pinned](crate::object::Object::is_pinned) object.
    pub(crate) fn trust_checksum(&mut self) {
        self.hasher = None;
    }

    /// Offset of the next byte that [`ChecksummedReader::fill_buf`] returns.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// The buffered bytes, as `BufRead::fill_buf`: empty only at the end of the data.
    #[inline]
    pub(crate) fn fill_buf(&mut self) -> Result<&[u8], Error> {
        if self.start == self.data_end {
            self.refill()?;
        }
        Ok(&self.buffer[self.start..self.data_end])
    }

    #[inline]
    pub(crate) fn consume(&mut self, count: usize) {
        debug_assert!(
            count <= self.data_end - self.start,
            "consumed more than was returned"
        );
        self.start += count;
        self.position += count as u64;
    }

    #[cold]
    fn refill(&mut self) -> Result<(), Error> {
        while self.start == self.data_end && !self.eof {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            (self.start, self.data_end) = (0, 0);
            match self.source.read(&mut self.buffer[self.end..]) {
                Ok(0) => self.eof = true,
                Ok(count) => self.end += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(source) => {
                    return Err(Error::Read {
                        at: self.position,
                        source,
                    });
                }
            }
            self.data_end = self.end.saturating_sub(LEN);
            if let Some(hasher) = &mut self.hasher {
                hasher.update(&self.buffer[..self.data_end]);
            }
        }
        Ok(())
    }

    /// Reads the rest and compares its hash with the checksum.
    pub(crate) fn verify(mut self) -> Result<Sha256Sum, Error> {
        loop {
            let rest = self.fill_buf()?.len();
            if rest == 0 {
                break;
            }
            self.consume(rest);
        }
        let checksum = &self.buffer[self.start..self.end];
        let stated = match <[u8; LEN]>::try_from(checksum) {
            Ok(stated) if self.position > 0 => Sha256Sum(stated),
            _ => {
                return Err(Error::TooShort {
                    len: self.position + checksum.len() as u64,
                });
            }
        };
        let found = self.hasher.map_or(stated, |mut hasher| hasher.sum());
        if stated == found {
            Ok(found)
        } else {
            Err(Error::Mismatch {
                stated,
                found,
                len: self.position,
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use sha2::Digest as _;

    use super::*;

    /// Returns a few bytes at a time, so that the checksum is split everywhere.
    struct Slowly<'a>(&'a [u8], usize);

    impl Read for Slowly<'_> {
        fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
            let count = self.1.min(self.0.len()).min(out.len());
            out[..count].copy_from_slice(&self.0[..count]);
            self.0 = &self.0[count..];
            Ok(count)
        }
    }

    fn with_checksum(data: &[u8]) -> Vec<u8> {
        [data, &sha2::Sha256::digest(data)].concat()
    }

    #[test]
    fn separates_data_and_checksum_at_any_read_size() {
        let data: Vec<u8> = (0..200).collect();
        for step in 1..70 {
            let stream = with_checksum(&data);
            let mut reader = ChecksummedReader::new(Slowly(&stream, step));
            let mut data_read = Vec::new();
            loop {
                let chunk = reader.fill_buf().unwrap();
                if chunk.is_empty() {
                    break;
                }
                data_read.extend_from_slice(chunk);
                let count = chunk.len();
                reader.consume(count);
            }
            assert_eq!(data_read, data, "step {step}");
            assert_eq!(reader.verify().unwrap().0[..], stream[200..]);
        }
    }

    #[test]
    fn rejects_short_truncated_and_altered_data() {
        for len in 0..=LEN {
            let short = vec![7; len];
            let error = ChecksummedReader::new(&short[..]).verify().unwrap_err();
            assert!(matches!(error, Error::TooShort { len: found } if found == len as u64));
        }
        let stream = with_checksum(b"some data");
        for at in 0..stream.len() {
            let mut altered = stream.clone();
            altered[at] ^= 0x10;
            assert!(matches!(
                ChecksummedReader::new(&altered[..]).verify(),
                Err(Error::Mismatch { .. })
            ));
        }
        assert!(matches!(
            ChecksummedReader::new(&stream[..stream.len() - 1]).verify(),
            Err(Error::Mismatch { .. })
        ));
    }
}
