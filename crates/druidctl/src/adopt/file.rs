//! The file of `-f`: reads it as people save it, and compares it with an Etcd that exists.

mod characters;

use std::path::Path;

use api::{labels::annotation, v1alpha1::Etcd};
use kube::Resource as _;
use serde_json::{Value, json};
use user_input::saved_text;

use super::{
    facts::Facts,
    fields::{at, includes, is_unset, leaves},
};
use crate::error::{CtlError, Result, io_error, refuse};

const TOP_LEVEL: [&str; 4] = ["apiVersion", "kind", "metadata", "spec"];
/// druidctl writes this field, and removes it at the end of the adoption.
const JOIN: &str = "bootstrapWithExistingCluster";

/// The fields that druidctl sets, whatever the file says.
const OWN_FIELDS: [&[&str]; 3] = [&["apiVersion"], &["metadata", "name"], &["metadata", "namespace"]];

/// Reads a part of an Etcd, and refuses likely mistakes.
pub(super) fn read(path: &Path) -> Result<Value> {
    read_with(path, parse)
}

/// Reads the file without the checks. An abort takes only names and credentials from it, and no mistake in it may block
/// the abort.
pub(super) fn read_unchecked(path: &Path) -> Result<Value> {
    read_with(path, |text| {
        let mut all = documents(text)?.into_iter();
        let etcd = all.find(|document| document["spec"].is_object() && has_kind(document));
        Ok(etcd.unwrap_or_else(|| json!({})))
    })
}

fn read_with(path: &Path, parse: fn(&str) -> Result<Value, String>) -> Result<Value> {
    let action = format!("read {}", path.display());
    let text = saved_text::read(path).map_err(io_error(&action))?;
    parse(&text).map_err(|cause| CtlError::Refused(format!("failed to {action}: {cause}")))
}

/// Leaves out the status, which a file has if kubectl has printed it.
fn documents(text: &str) -> Result<Vec<Value>, String> {
    let mut all: Vec<Value> = serde_saphyr::from_multiple(text).map_err(|error| error.to_string())?;
    for fields in all.iter_mut().filter_map(Value::as_object_mut) {
        fields.remove("status");
    }
    Ok(all)
}

fn parse(text: &str) -> Result<Value, String> {
    characters::check(text)?;
    let documents = documents(text)?;
    let [etcd] = <[Value; 1]>::try_from(documents).map_err(|documents| match documents.len() {
        0 => "the file is empty: expected an Etcd, or at least its spec".to_owned(),
        count => {
            format!("the file has {count} documents: keep only the Etcd, and apply the others with kubectl")
        }
    })?;
    check_type(&etcd)?;
    check_metadata(&etcd["metadata"])?;
    Ok(etcd)
}

fn has_kind(etcd: &Value) -> bool {
    etcd.get("kind").is_none_or(|kind| *kind == *Etcd::kind(&()))
}

fn check_type(etcd: &Value) -> Result<(), String> {
    let expected = "expected an Etcd, or at least its spec";
    if !has_kind(etcd) {
        return Err(format!("{expected}, but kind is {}", etcd["kind"]));
    }
    let mut keys = etcd.as_object().ok_or(expected)?.keys();
    if let Some(key) = keys.find(|key| !TOP_LEVEL.contains(&key.as_str())) {
        return Err(format!(
            "{key:?} is at the top level, where only {} are allowed: correct its spelling or its \
             indentation",
            TOP_LEVEL.join(", ")
        ));
    }
    if !etcd["spec"].is_object() {
        return Err(expected.to_owned());
    }
    Ok(())
}

fn check_metadata(metadata: &Value) -> Result<(), String> {
    if !metadata.is_object() && !metadata.is_null() {
        return Err(format!(
            "metadata must be a map, but is {metadata}: write it like `metadata: {{name: main}}`"
        ));
    }
    if let Some(name) = metadata.get("name").filter(|name| !name.is_null())
        && !name.as_str().is_some_and(is_object_name)
    {
        return Err(format!(
            "metadata.name is {name}: use lower-case letters, digits and dashes, and begin with a letter"
        ));
    }
    Ok(())
}

/// Says where the Etcd doesn't get what the file has.
pub(super) fn overridden(facts: &Facts) -> Vec<String> {
    let notice = |path: &[&str]| {
        let pointer = format!("/{}", path.join("/"));
        let (written, own) = (
            facts.wishes.etcd.pointer(&pointer)?,
            facts.matching.pointer(&pointer)?,
        );
        (written != own).then(|| {
            format!(
                "Your manifest specifies {written} for the field {}, but druidctl sets this field itself, and \
                 uses {own} instead.",
                path.join(".")
            )
        })
    };
    OWN_FIELDS.into_iter().filter_map(notice).collect()
}

/// Fails if the API server's `refusal` of the Etcd is about a field that it doesn't know. Only the words tell that.
/// `written` is the file.
pub(super) fn check_fields(refusal: &str, written: &Value) -> Result<()> {
    let Some((before, _)) = refusal.split_once(": field not declared in schema") else {
        return Ok(());
    };
    let field = before.rsplit_once(" .").map_or(before, |(_, field)| field);
    // A list comes from the file as a whole, or not at all.
    let outside_lists = field.split('[').next().unwrap_or(field);
    let path: Vec<_> = outside_lists.split('.').map(str::to_owned).collect();
    let is_in_list = (1..path.len()).any(|length| at(written, &path[..length]).is_array());
    if at(written, &path).is_null() && !is_in_list {
        return refuse(format!(
            "the installed version of Druid doesn't know the field {field:?}, which is needed to carry over a \
             setting of the old pods: update Druid, or drop the setting with `{outside_lists}: null` in your \
             Etcd manifest (-f)"
        ));
    }
    refuse(format!(
        "an Etcd has no field {field:?}: correct its spelling or its indentation in your Etcd manifest \
         (-f). docs/reference/api.md lists all fields"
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
