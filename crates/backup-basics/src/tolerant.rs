//! Deserialization of objects that an older or newer version has stored.

use serde::{Deserialize, Deserializer};

/// Decodes a `null` as the type's default, for lists, maps and structs that aren't in an `Option`.
pub fn null_as_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// For `skip_serializing_if`: a field manager must not own fields that it didn't set.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
