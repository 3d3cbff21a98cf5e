//! Gzip members of limited size with their own length in an extra field (RFC 1952, 2.3.1.1), which other
//! readers skip. So the end of a member is known before it is decompressed, and several can be decompressed
//! in parallel.

use std::io;

use libdeflater::{CompressionLvl, Compressor, Decompressor, crc32};

use super::{frame_size::FrameSize, pool::Block};

/// Length of a member's header: the fixed part and the extra field.
const HEADER: usize = 20;

/// The fixed part of the header: magic number, deflate, only extra fields follow, no time, unknown system.
const FIXED: [u8; 10] = [0x1f, 0x8b, 8, 4, 0, 0, 0, 0, 0, 255];

/// Length of all extra fields, then id and length of the only one. The member's length in 32 bits follows.
const EXTRA_FIELD: [u8; 6] = [8, 0, b'm', b'l', 4, 0];

/// Length of what ends a member: the CRC-32 and the length of the data.
const TRAILER: usize = 8;

pub(super) fn compress(data: &[u8], level: i32) -> Block {
    let level = CompressionLvl::new(level).map_err(|_| invalid_data("no such compression level"))?;
    let mut compressor = Compressor::new(level);
    let mut member = vec![0; HEADER + compressor.deflate_compress_bound(data.len()) + TRAILER];
    let deflated = compressor
        .deflate_compress(data, &mut member[HEADER..])
        .map_err(io::Error::other)?;
    member.truncate(HEADER + deflated);
    member.extend(crc32(data).to_le_bytes());
    member.extend(encoded_len(data)?);
    let len = encoded_len(&member)?;
    let header = [&FIXED[..], &EXTRA_FIELD, &len].concat();
    member[..HEADER].copy_from_slice(&header);
    member.shrink_to_fit();
    Ok(member)
}

fn encoded_len(bytes: &[u8]) -> io::Result<[u8; 4]> {
    let len = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    Ok(len.to_le_bytes())
}

/// The size of the member that `bytes` begin with. `None` if it is incomplete, or another encoder has written it.
pub(super) fn size(bytes: &[u8]) -> Option<FrameSize> {
    let (fixed, extra) = bytes.get(..HEADER)?.split_at(FIXED.len());
    let stored = usize::try_from(last_u32(extra)).ok()?;
    let has_len = fixed == FIXED && extra.starts_with(&EXTRA_FIELD) && stored >= HEADER + TRAILER;
    let member = bytes.get(..stored).filter(|_| has_len)?;
    let data = usize::try_from(last_u32(member)).ok()?;
    Some(FrameSize { stored, data })
}

/// `member` has a [`size`], with `len` bytes of data.
pub(super) fn decompress(member: &[u8], len: usize) -> Block {
    let (deflated, end) = member[HEADER..].split_at(member.len() - HEADER - TRAILER);
    let mut data = vec![0; len];
    let inflated = Decompressor::new().deflate_decompress(deflated, &mut data);
    let inflated = inflated.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    if inflated != len || end[..4] != crc32(&data).to_le_bytes() {
        return Err(invalid_data(
            "a part of the gzip stream doesn't match its checksum",
        ));
    }
    Ok(data)
}

fn last_u32(bytes: &[u8]) -> u32 {
    bytes.last_chunk().copied().map_or(0, u32::from_le_bytes)
}

fn invalid_data(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
