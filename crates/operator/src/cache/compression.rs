//! Compresses the JSON of cached objects. Those of one kind differ in little more than their names, so the first one serves as
//! the dictionary for all.

use lz4_flex::block::{compress_prepend_size_with_dict, decompress_size_prepended_with_dict};

/// A longer dictionary would slow down each write, and hardly any object of Druid's is larger.
const MAX_DICTIONARY_BYTES: usize = 16 << 10;

/// Bytes that only the [`Compressor`] that made them can read.
pub(super) struct Compressed(Box<[u8]>);

#[derive(Default)]
pub(super) struct Compressor {
    /// Never changes once it is set.
    dictionary: Option<Box<[u8]>>,
}

impl Compressor {
    pub(super) fn compress(&mut self, json: &[u8]) -> Compressed {
        let dictionary = self
            .dictionary
            .get_or_insert_with(|| json[..json.len().min(MAX_DICTIONARY_BYTES)].into());
        // LZ4 returns a vector with a far larger capacity. Copying it frees the whole buffer, whereas shrinking it
        // would leave a hole in the heap.
        Compressed(compress_prepend_size_with_dict(json, dictionary)[..].into())
    }

    pub(super) fn decompress(&self, Compressed(bytes): &Compressed) -> Vec<u8> {
        let dictionary = self.dictionary.as_deref().unwrap_or_default();
        decompress_size_prepended_with_dict(bytes, dictionary)
            .unwrap_or_else(|error| unreachable!("`compress` has used the same dictionary: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_like_the_first_takes_little_more_than_its_difference() {
        let fields: Vec<_> = (0_u32..500)
            .map(|number| number.wrapping_mul(2_654_435_761))
            .collect();
        let object = |name: &str| serde_json::to_vec(&(name, &fields)).unwrap();
        let mut compressor = Compressor::default();
        let objects = [object("first"), object("second"), vec![b'x'; 1 << 20], Vec::new()];
        let compressed = objects.each_ref().map(|json| compressor.compress(json));
        assert!(compressed[1].0.len() < objects[1].len() / 20);
        assert_eq!(compressed.map(|bytes| compressor.decompress(&bytes)), objects);
    }
}
