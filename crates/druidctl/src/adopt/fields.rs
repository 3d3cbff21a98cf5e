//! Compares manifests field by field. Pure.

use serde_json::Value;

/// The keys that lead to a field. A key may have dots, as those of labels do.
pub(super) type Path = Vec<String>;

/// The paths of all values that have no fields of their own. A list counts as one value, as it does in a merge.
pub(super) fn leaves(value: &Value) -> Vec<Path> {
    let Some(fields) = value.as_object().filter(|fields| !fields.is_empty()) else {
        return vec![Path::new()];
    };
    let below = |(key, value): (&String, &Value)| {
        let paths = leaves(value).into_iter();
        paths
            .map(|path| [vec![key.clone()], path].concat())
            .collect::<Vec<_>>()
    };
    fields.iter().flat_map(below).collect()
}

/// Null if there is no such field.
pub(super) fn at<'a>(value: &'a Value, path: &[String]) -> &'a Value {
    path.iter().fold(value, |value, key| &value[key])
}

/// The fields of an object that have a value.
pub(super) fn entries(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let fields = object.as_object().into_iter().flatten();
    fields
        .map(|(key, value)| (key.as_str(), value))
        .filter(|(_, value)| !is_unset(value))
}

/// Whether a value means the same as leaving its field out.
pub(super) fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_unset),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Whether `whole` has all that `part` sets. A quantity may be a number in one, and text in the other.
pub(super) fn includes(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        _ if is_unset(part) => true,
        (_, Value::Object(fields)) => fields.iter().all(|(key, part)| includes(&whole[key], part)),
        (Value::Array(all), Value::Array(items)) => {
            items.iter().all(|item| all.iter().any(|one| includes(one, item)))
        }
        (Value::String(text), Value::Number(number)) | (Value::Number(number), Value::String(text)) => {
            *text == number.to_string()
        }
        _ => whole == part,
    }
}
