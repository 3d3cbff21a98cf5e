//! Compresses a snapshot while it is written. The stream is complete only after [`Encoder::finish`]: no
//! decoder here accepts what a dropped encoder leaves.

use std::{
    fmt,
    io::{self, Write},
};

use flate2::write::ZlibEncoder;
use weezl::{BitOrder, LzwStatus};

use super::{Compression, parallel_gzip::ParallelGzip};

/// The default of zlib and Go. libdeflate compresses gzip as well at this level, at twice the speed.
const DEFLATE_LEVEL: u8 = 6;
const FASTEST_DEFLATE_LEVEL: u8 = 1;

/// Bytes of compressed LZW output that are written at a time.
const LZW_BUFFER: usize = 64 << 10;

/// Compresses what is written to it into `W`.
#[must_use = "a stream is complete only after finish()"]
pub struct Encoder<W: Write> {
    compression: Compression,
    inner: Inner<W>,
}

enum Inner<W: Write> {
    None(W),
    Gzip(ParallelGzip<W>),
    Zlib(Box<ZlibEncoder<W>>),
    Lzw(Box<Lzw<W>>),
    Zstd(zstd::Encoder<'static, W>),
}

impl<W: Write> Encoder<W> {
    /// Compresses into `sink`. Gzip uses up to `threads` threads beside the caller's; with 0 or 1 the
    /// caller's thread does the work, as it does for the other compressions. Fails only for zstd, if memory
    /// runs out.
    pub fn new(compression: Compression, sink: W, threads: usize) -> io::Result<Self> {
        Self::with_level(compression, sink, threads, DEFLATE_LEVEL)
    }

    /// Compresses on the caller's thread, with the least CPU time. For deltas, which take that time from a busy etcd's
    /// node, and are kept for a shorter time than full snapshots.
    pub fn fastest(compression: Compression, sink: W) -> io::Result<Self> {
        Self::with_level(compression, sink, 1, FASTEST_DEFLATE_LEVEL)
    }

    fn with_level(compression: Compression, sink: W, threads: usize, deflate_level: u8) -> io::Result<Self> {
        let inner = match compression {
            Compression::None => Inner::None(sink),
            Compression::Gzip => Inner::Gzip(ParallelGzip::new(sink, deflate_level.into(), threads)),
            Compression::Zlib => Inner::Zlib(Box::new(ZlibEncoder::new(
                sink,
                flate2::Compression::new(deflate_level.into()),
            ))),
            Compression::Lzw => Inner::Lzw(Box::new(Lzw::new(sink))),
            Compression::Zstd => {
                let mut encoder = zstd::Encoder::new(sink, zstd::DEFAULT_COMPRESSION_LEVEL)?;
                encoder.include_checksum(true)?;
                Inner::Zstd(encoder)
            }
        };
        Ok(Self { compression, inner })
    }

    /// Writes the buffered bytes and the end of the stream, and returns the sink.
    pub fn finish(self) -> io::Result<W> {
        match self.inner {
            Inner::None(mut sink) => {
                sink.flush()?;
                Ok(sink)
            }
            Inner::Gzip(encoder) => encoder.finish(),
            Inner::Zlib(encoder) => encoder.finish(),
            Inner::Lzw(encoder) => encoder.finish(),
            Inner::Zstd(encoder) => encoder.finish(),
        }
    }
}

impl<W: Write> Write for Encoder<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.inner {
            Inner::None(sink) => sink.write(bytes),
            Inner::Gzip(encoder) => encoder.write(bytes),
            Inner::Zlib(encoder) => encoder.write(bytes),
            Inner::Lzw(encoder) => encoder.write(bytes),
            Inner::Zstd(encoder) => encoder.write(bytes),
        }
    }

    /// Flushes the sink, but not the compressor: only [`Encoder::finish`] does.
    fn flush(&mut self) -> io::Result<()> {
        match &mut self.inner {
            Inner::None(sink) => sink.flush(),
            Inner::Gzip(encoder) => encoder.flush(),
            Inner::Zlib(encoder) => encoder.get_mut().flush(),
            Inner::Lzw(encoder) => encoder.sink.flush(),
            Inner::Zstd(encoder) => encoder.get_mut().flush(),
        }
    }
}

impl<W: Write> fmt::Debug for Encoder<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Encoder").field(&self.compression).finish()
    }
}

struct Lzw<W> {
    sink: W,
    encoder: weezl::encode::Encoder,
    out: Vec<u8>,
}

impl<W: Write> Lzw<W> {
    fn new(sink: W) -> Self {
        let encoder = weezl::encode::Encoder::new(BitOrder::Lsb, 8);
        Self {
            sink,
            encoder,
            out: vec![0; LZW_BUFFER],
        }
    }

    fn encode(&mut self, input: &[u8]) -> io::Result<(usize, LzwStatus)> {
        let step = self.encoder.encode_bytes(input, &mut self.out);
        let status = step
            .status
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        self.sink.write_all(&self.out[..step.consumed_out])?;
        Ok((step.consumed_in, status))
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut written = 0;
        while written < bytes.len() {
            written += self.encode(&bytes[written..])?.0;
        }
        Ok(written)
    }

    fn finish(mut self) -> io::Result<W> {
        self.encoder.finish();
        while !matches!(self.encode(&[])?.1, LzwStatus::Done) {}
        self.sink.flush()?;
        Ok(self.sink)
    }
}
