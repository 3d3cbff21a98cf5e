//! Text as editors and shells save it: UTF-8 or UTF-16, with or without a byte order mark.

pub mod keys;

use std::{fs, io, path::Path};

const BYTE_ORDER_MARK: char = '\u{feff}';
const ZERO_WIDTH_SPACE: char = '\u{200b}';

/// The text without its byte order mark.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let text = match bytes {
        // Without a mark, the zero in the first ASCII character tells the byte order, as in YAML.
        [0xff, 0xfe, ..] | [_, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, _, ..] => utf16(bytes, u16::from_be_bytes),
        _ => String::from_utf8(bytes.to_vec()).ok(),
    };
    let unknown = || {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "the encoding is neither UTF-8 nor UTF-16",
        )
    };
    let text = text.filter(|text| !text.contains('\0')).ok_or_else(unknown)?;
    Ok(text.trim_start_matches(BYTE_ORDER_MARK).to_owned())
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (pairs, []) = bytes.as_chunks::<2>() else {
        return None;
    };
    char::decode_utf16(pairs.iter().copied().map(unit))
        .map(Result::ok)
        .collect()
}

/// Reads and [decodes](decode) a file.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&fs::read(path)?)
}

/// Removes the invisible characters that copying and pasting leaves around a value.
pub fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || matches!(c, BYTE_ORDER_MARK | ZERO_WIDTH_SPACE))
}

/// A value without the spaces around it, and without the quotes that jq and env files leave.
pub fn unquote(value: &str) -> &str {
    let value = trim(value);
    let within = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
    within('"').or_else(|| within('\'')).unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_encodings_give_the_same_text() {
        for text in ["grün", "\u{feff}grün"] {
            assert_eq!(decode(text.as_bytes()).unwrap(), "grün");
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                let bytes: Vec<u8> = text.encode_utf16().flat_map(order).collect();
                assert_eq!(decode(&bytes).unwrap(), "grün");
            }
        }
        for other in [&b"gr\xfcn"[..], b"\xff\xfeg", b"\xff\xfe\0\0g\0\0\0"] {
            assert_eq!(
                decode(other).unwrap_err().kind(),
                io::ErrorKind::InvalidData,
                "{other:?}"
            );
        }
    }
}
