//! The file of `-f`: reads it as people save it, and compares it with an Etcd that exists.

use std::path::Path;

use api::{labels::annotation, v1alpha1::Etcd};
use kube::Resource as _;
use serde_json::{Value, json};

use super::{
    facts::Facts,
    fields::{at, includes, is_unset, leaves},
};
use crate::error::{CtlError, Result, io_error, refuse};

const TOP_LEVEL: [&str; 4] = ["apiVersion", "kind", "metadata", "spec"];
/// druidctl writes this field, and removes it at the end of the move.
const JOIN: &str = "bootstrapWithExistingCluster";

/// Reads the part of an Etcd that is meant for this namespace.
pub(super) fn read(path: &Path, namespace: &str) -> Result<Value> {
    let action = format!("read {}", path.display());
    let text = saved_text::read(path).map_err(io_error(&action))?;
    parse(&text, namespace).map_err(|cause| CtlError::Refused(format!("{action}: {cause}")))
}

pub(super) fn parse(text: &str, namespace: &str) -> Result<Value, String> {
    for (line, number) in text.lines().zip(1..) {
        check_characters(line).map_err(|cause| format!("line {number} {cause}"))?;
    }
    let documents: Vec<Value> = serde_saphyr::from_multiple(text).map_err(|error| error.to_string())?;
    let [etcd] = <[Value; 1]>::try_from(documents).map_err(|documents| match documents.len() {
        0 => "the file is empty: expected an Etcd, or at least its spec".to_owned(),
        count => {
            format!("the file has {count} documents: keep only the Etcd, and apply the others with kubectl")
        }
    })?;
    check_type(&etcd)?;
    check_metadata(&etcd["metadata"], namespace)?;
    Ok(etcd)
}

/// YAML takes these characters for letters, so they would change a key or a value without an error.
fn check_characters(line: &str) -> Result<(), String> {
    let mut previous = ' ';
    let mut begins_value = true;
    for char in line.chars() {
        let what = match char {
            '#' if previous.is_ascii_whitespace() => break,
            '\u{a0}' | '\u{202f}' => Some(("a no-break space", "type a plain space")),
            '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{ad}' | '\u{feff}' => {
                Some(("an invisible character", "delete it"))
            }
            '‘' | '’' | '“' | '”' | '„' if begins_value => {
                Some(("a typographic quote", "type a plain one"))
            }
            _ if char.is_whitespace() && !char.is_ascii() => Some(("an unusual space", "type a plain one")),
            _ => None,
        };
        if let Some((what, remedy)) = what {
            return Err(format!("has {what} (U+{:04X}): {remedy}", u32::from(char)));
        }
        begins_value = ":-,[{".contains(char) || (begins_value && char.is_whitespace());
        previous = char;
    }
    Ok(())
}

fn check_type(etcd: &Value) -> Result<(), String> {
    let expected = "expected an Etcd, or at least its spec";
    for (field, wanted) in [("kind", Etcd::kind(&())), ("apiVersion", Etcd::api_version(&()))] {
        if let Some(found) = etcd.get(field).filter(|found| **found != *wanted) {
            return Err(format!("{expected}, and {field} is {found}, not {wanted}"));
        }
    }
    let mut keys = etcd.as_object().ok_or(expected)?.keys();
    if let Some(key) = keys.find(|key| !TOP_LEVEL.contains(&key.as_str())) {
        return Err(format!(
            "{key:?} is at the top level, which has only {}: correct its spelling or its indentation",
            TOP_LEVEL.join(", ")
        ));
    }
    if !etcd["spec"].is_object() {
        return Err(expected.to_owned());
    }
    Ok(())
}

fn check_metadata(metadata: &Value, namespace: &str) -> Result<(), String> {
    if !metadata.is_object() && !metadata.is_null() {
        return Err(format!(
            "metadata is {metadata}: write it like `metadata: {{name: main}}`"
        ));
    }
    if let Some(name) = metadata.get("name")
        && !name.as_str().is_some_and(is_object_name)
    {
        return Err(format!(
            "metadata.name is {name}: use lower-case letters, digits and dashes, and begin with a letter"
        ));
    }
    match metadata.get("namespace") {
        Some(other) if other != namespace && !is_unset(other) => Err(format!(
            "metadata.namespace is {other}, and the Etcd has to be beside the StatefulSet, in {namespace}: remove the field"
        )),
        _ => Ok(()),
    }
}

/// Fails if the API server's `refusal` of the Etcd is about a field that it doesn't know. Only the words tell that.
pub(super) fn check_fields(refusal: &str) -> Result<()> {
    let Some((before, _)) = refusal.split_once(": field not declared in schema") else {
        return Ok(());
    };
    let field = before.rsplit_once(" .").map_or(before, |(_, field)| field);
    refuse(format!(
        "an Etcd has no field {field:?}: correct its spelling or its indentation in the file of -f. docs/reference/api.md has the fields"
    ))
}

/// Whether a name can be part of a request's URL. The API server judges the rest.
pub(super) fn is_object_name(name: &str) -> bool {
    name.starts_with(|char: char| char.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|char| matches!(char, 'a'..='z' | '0'..='9' | '-' | '.'))
}

/// The fields to which the file gives another value than the existing Etcd has, and the merge patch that sets them.
pub(super) fn differences(facts: &Facts) -> (Vec<String>, Value) {
    let existing = json!(facts.etcd);
    let mut paths = leaves(&facts.wishes.etcd);
    paths.retain(|path| {
        let (wanted, found) = (at(&facts.matching, path), at(&existing, path));
        let is_same = includes(wanted, found) && includes(found, wanted);
        let is_transient = path.iter().any(|key| key == JOIN || key == annotation::OPERATION);
        facts.exists && !is_same && !is_transient && !at(&facts.wishes.etcd, path).is_object()
    });
    let mut patch = json!({});
    for path in &paths {
        *path.iter().fold(&mut patch, |value, key| &mut value[key]) = at(&facts.matching, path).clone();
    }
    (paths.iter().map(|path| path.join(".")).collect(), patch)
}

/// The fields of the existing Etcd that come neither from the file nor from the old pods. They may have left the file.
pub(super) fn surplus(facts: &Facts) -> Vec<String> {
    let existing = json!({"spec": facts.etcd.spec});
    let mut paths = leaves(&existing);
    paths.retain(|path| {
        let is_surplus = at(&facts.matching, path).is_null() && !is_unset(at(&existing, path));
        facts.wishes.has_file() && is_surplus && !path.iter().any(|key| key == JOIN)
    });
    paths.iter().map(|path| path.join(".")).collect()
}

/// The fields that the file leaves without a value, although the old pods give them none to remove. A wrong indentation does that.
pub(super) fn blanks(facts: &Facts) -> Vec<String> {
    let written = &facts.wishes.etcd;
    let paths = leaves(written).into_iter();
    let blank = paths.filter(|path| path.len() > 1 && path[0] == "spec" && at(written, path).is_null());
    let mut fields: Vec<_> = blank.map(|path| path.join(".")).collect();
    fields.retain(|field| {
        let mut settings = facts.settings.iter();
        !settings.any(|setting| setting.detail.starts_with(field))
    });
    fields
}
