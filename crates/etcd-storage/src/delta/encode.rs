//! Writes a delta event by event. Memory doesn't grow with the number or the size of the events.

use std::{
    fmt,
    io::{self, Write},
};

use jiff::Timestamp;

use super::event::{Event, EventKind, MAX_EVENT_SIZE};
use crate::checksum::{self, Sha256, Sha256Sum};

/// Bytes that are buffered before they are hashed and written.
const BUFFER: usize = 64 << 10;

/// Bytes of a value that are encoded at a time: a multiple of 3, so that only the last chunk gets padding.
const VALUE_CHUNK: usize = 48 << 10;

/// Why a delta can't be written.
#[derive(Debug, thiserror::Error)]
pub enum EncodeError {
    #[error("failed to write the delta snapshot")]
    Write(#[from] io::Error),
    /// Events must be written in the order of their revisions. `last` is 0 for the first event.
    #[error("the events of a delta snapshot must be in order, but revision {found} follows revision {last}")]
    Order { last: i64, found: i64 },
    /// [`Decoder`](super::Decoder) wouldn't accept the event.
    #[error(
        "an event of revision {revision} has {len} bytes, but a delta snapshot allows at most \
         {MAX_EVENT_SIZE} bytes per event"
    )]
    TooLarge { revision: i64, len: usize },
    #[error("a delta snapshot must contain at least one event")]
    Empty,
}

/// What a complete delta holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeltaSummary {
    /// Number of events.
    pub events: u64,
    pub first_revision: i64,
    pub last_revision: i64,
    /// Uncompressed length in bytes, with the checksum.
    pub len: u64,
    /// SHA-256 of the JSON, as in the checksum.
    pub sha256: Sha256Sum,
}

/// Writes the uncompressed bytes of a delta into `W`.
#[must_use = "a delta is complete only after finish()"]
pub struct Encoder<W> {
    sink: W,
    buffer: Vec<u8>,
    hasher: Sha256,
    flushed: u64,
    events: u64,
    first: i64,
    last: i64,
}

impl<W: Write> Encoder<W> {
    pub fn new(sink: W) -> Self {
        let buffer = Vec::with_capacity(BUFFER + 2 * VALUE_CHUNK);
        Self {
            sink,
            buffer,
            hasher: Sha256::default(),
            flushed: 0,
            events: 0,
            first: 0,
            last: 0,
        }
    }

    /// Uncompressed length in bytes so far.
    pub fn len(&self) -> u64 {
        self.flushed + self.buffer.len() as u64
    }

    /// Whether there is no event yet.
    pub fn is_empty(&self) -> bool {
        self.events == 0
    }

    /// Adds an event. Its sub-revision is its index among the events of its revision.
    pub fn push(&mut self, event: &Event) -> Result<(), EncodeError> {
        if event.mod_revision < self.last.max(1) {
            return Err(EncodeError::Order {
                last: self.last,
                found: event.mod_revision,
            });
        }
        let len = event.key.len() + event.value.len();
        if len > MAX_EVENT_SIZE {
            let revision = event.mod_revision;
            return Err(EncodeError::TooLarge { revision, len });
        }
        self.buffer.push(if self.is_empty() { b'[' } else { b',' });
        self.write_event(event)?;
        if self.is_empty() {
            self.first = event.mod_revision;
        }
        self.last = event.mod_revision;
        self.events += 1;
        Ok(())
    }

    fn write_event(&mut self, event: &Event) -> io::Result<()> {
        self.buffer.extend_from_slice(match event.kind {
            EventKind::Put => br#"{"etcdEvent":{"kv":{"#,
            EventKind::Delete => br#"{"etcdEvent":{"type":1,"kv":{"#,
        });
        // `mod_revision` is never 0, so the commas can be written with the fields around it.
        if !event.key.is_empty() {
            self.write_base64("key", &event.key)?;
            self.buffer.push(b',');
        }
        if event.create_revision != 0 {
            write!(self.buffer, r#""create_revision":{},"#, event.create_revision)?;
        }
        write!(self.buffer, r#""mod_revision":{}"#, event.mod_revision)?;
        if event.version != 0 {
            write!(self.buffer, r#","version":{}"#, event.version)?;
        }
        if !event.value.is_empty() {
            self.buffer.push(b',');
            self.write_base64("value", &event.value)?;
        }
        if event.lease != 0 {
            write!(self.buffer, r#","lease":{}"#, event.lease)?;
        }
        // Go's reader fails without a time.
        write!(
            self.buffer,
            r#"}}}},"time":"{}""#,
            event.time.unwrap_or(Timestamp::UNIX_EPOCH)
        )?;
        if let Some(time) = event.not_before {
            write!(self.buffer, r#","notBefore":"{time}""#)?;
        }
        if let Some(ttl) = event.lease_ttl {
            write!(self.buffer, r#","leaseTTL":{ttl}"#)?;
        }
        self.buffer.push(b'}');
        self.flush_full()
    }

    fn write_base64(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        write!(self.buffer, r#""{name}":""#)?;
        for chunk in bytes.chunks(VALUE_CHUNK) {
            base64_simd::STANDARD.encode_append(chunk, &mut self.buffer);
            self.flush_full()?;
        }
        self.buffer.push(b'"');
        Ok(())
    }

    fn flush_full(&mut self) -> io::Result<()> {
        if self.buffer.len() < BUFFER {
            Ok(())
        } else {
            self.flush()
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.hasher.update(&self.buffer);
        self.sink.write_all(&self.buffer)?;
        self.flushed += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Writes the end and the checksum, and returns the sink. Fails if there was no event.
    pub fn finish(mut self) -> Result<(W, DeltaSummary), EncodeError> {
        if self.is_empty() {
            return Err(EncodeError::Empty);
        }
        self.buffer.push(b']');
        self.flush()?;
        let sha256 = self.hasher.finish();
        self.sink.write_all(&sha256.0)?;
        let summary = DeltaSummary {
            events: self.events,
            first_revision: self.first,
            last_revision: self.last,
            len: self.flushed + checksum::LEN as u64,
            sha256,
        };
        Ok((self.sink, summary))
    }
}

impl<W> fmt::Debug for Encoder<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Encoder")
            .field("events", &self.events)
            .field("last", &self.last)
            .finish_non_exhaustive()
    }
}
