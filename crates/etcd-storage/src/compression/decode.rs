//! Decompresses a snapshot while it is read. A stream that ends early, or has more bytes after its end, is an
//! error of kind `UnexpectedEof` or `InvalidData`.

use std::{
    fmt,
    io::{self, BufRead, BufReader, Read},
};

use flate2::bufread::ZlibDecoder;
use weezl::{BitOrder, LzwStatus};

use super::{
    Compression,
    frames::{Format, FrameReader},
};

/// Bytes of compressed input that are buffered.
const INPUT_BUFFER: usize = 64 << 10;

/// The decompressed bytes of `R`.
pub struct Decoder<R: Read> {
    compression: Compression,
    inner: Inner<R>,
}

enum Inner<R: Read> {
    None(BufReader<R>),
    Frames(Box<FrameReader<R>>),
    Zlib(Box<StrictZlib<BufReader<R>>>),
    Lzw(Box<Lzw<BufReader<R>>>),
}

impl<R: Read> Decoder<R> {
    pub fn new(compression: Compression, source: R) -> Self {
        let source = BufReader::with_capacity(INPUT_BUFFER, source);
        let inner = match compression {
            Compression::None => Inner::None(source),
            Compression::Gzip => Inner::Frames(Box::new(FrameReader::new(Format::Gzip, source))),
            Compression::Zlib => Inner::Zlib(Box::new(StrictZlib {
                decoder: ZlibDecoder::new(source),
                done: false,
            })),
            Compression::Lzw => Inner::Lzw(Box::new(Lzw::new(source))),
            Compression::Zstd => Inner::Frames(Box::new(FrameReader::new(Format::Zstd, source))),
        };
        Self { compression, inner }
    }
}

impl<R: Read> Read for Decoder<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        match &mut self.inner {
            Inner::None(reader) => reader.read(out),
            Inner::Frames(reader) => reader.read(out),
            Inner::Zlib(reader) => reader.read(out),
            Inner::Lzw(reader) => reader.read(out),
        }
    }
}

impl<R: Read> fmt::Debug for Decoder<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Decoder").field(&self.compression).finish()
    }
}

/// A zlib stream that nothing may follow: unlike gzip, zlib has no members.
struct StrictZlib<R> {
    decoder: ZlibDecoder<R>,
    done: bool,
}

impl<R: BufRead> Read for StrictZlib<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let read = self.decoder.read(out)?;
        if read == 0 && !out.is_empty() && !self.done {
            self.done = true;
            expect_end(self.decoder.get_mut())?;
        }
        Ok(read)
    }
}

/// LZW has neither a checksum nor a length: only the end code shows that a stream is complete.
struct Lzw<R> {
    source: R,
    decoder: weezl::decode::Decoder,
    done: bool,
}

impl<R> Lzw<R> {
    fn new(source: R) -> Self {
        Self {
            source,
            decoder: weezl::decode::Decoder::new(BitOrder::Lsb, 8),
            done: false,
        }
    }
}

impl<R: BufRead> Read for Lzw<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if out.is_empty() || self.done {
            return Ok(0);
        }
        loop {
            let input = self.source.fill_buf()?;
            let is_end = input.is_empty();
            let step = self.decoder.decode_bytes(input, out);
            self.source.consume(step.consumed_in);
            let status = step
                .status
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            if matches!(status, LzwStatus::Done) {
                self.done = true;
                expect_end(&mut self.source)?;
            } else if step.consumed_out == 0 {
                if is_end {
                    return Err(io::Error::new(
                        io::ErrorKind::UnexpectedEof,
                        "lzw stream has no end code",
                    ));
                }
                continue;
            }
            return Ok(step.consumed_out);
        }
    }
}

fn expect_end(source: &mut impl BufRead) -> io::Result<()> {
    if source.fill_buf()?.is_empty() {
        Ok(())
    } else {
        Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "there is extra data after the end of the compressed stream",
        ))
    }
}
