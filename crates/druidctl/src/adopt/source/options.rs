//! Finds etcd's options in a command, and in a configuration file. Pure.

use serde_json::{Map, Value};

/// The options by the names of their flags.
pub(super) type Found = Vec<(String, String)>;

/// The name of the flag for which a variable like `ETCD_MAX_TXN_OPS` stands.
pub(super) fn of_variable(variable: &str, prefix: &str) -> Option<String> {
    Some(variable.strip_prefix(prefix)?.to_lowercase().replace('_', "-"))
}

/// The flags of etcd's own arguments. Go accepts them with one dash too.
pub(super) fn in_arguments(arguments: &[String]) -> Found {
    let words = arguments.iter().map(|word| match word.strip_prefix('-') {
        Some(flag) if flag.starts_with(char::is_alphabetic) => format!("--{flag}"),
        _ => word.clone(),
    });
    flags(words)
}

/// The variables that a script for a shell sets for etcd, and then its flags. Comments don't count.
pub(super) fn in_script(script: &str) -> Found {
    let words = script
        .lines()
        .flat_map(|line| line.split_whitespace().take_while(|word| !word.starts_with('#')));
    let words = words
        .map(|word| word.replace(['"', '\'', '\\', ';'], ""))
        .filter(|word| !word.is_empty());
    let variables = words.clone().filter_map(|word| {
        let (variable, value) = word.split_once('=')?;
        Some((of_variable(variable, "ETCD_")?, value.to_owned()))
    });
    variables.chain(flags(words)).collect()
}

fn flags(words: impl Iterator<Item = String>) -> Found {
    let (mut words, mut flags) = (words.peekable(), Found::new());
    while let Some(word) = words.next() {
        let Some(flag) = word.strip_prefix("--").filter(|flag| !flag.is_empty()) else {
            continue;
        };
        flags.push(if let Some((name, value)) = flag.split_once('=') {
            (name.to_owned(), value.to_owned())
        } else {
            let value = words.next_if(|next| !next.starts_with("--"));
            (flag.to_owned(), value.unwrap_or_else(|| "true".to_owned()))
        });
    }
    flags
}

/// `None` if the text isn't a configuration file.
pub(super) fn in_file(file: &str) -> Option<Found> {
    let text = |value: &Value| match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        Value::Array(all) => all.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    };
    let mut options = Found::new();
    for (name, value) in serde_saphyr::from_str::<Map<String, Value>>(file).ok()? {
        match &value {
            Value::Object(section) => options.extend(
                section
                    .iter()
                    .map(|(key, value)| (in_section(&name, key), text(value))),
            ),
            _ => options.push((name, text(&value))),
        }
    }
    Some(options)
}

fn in_section(section: &str, key: &str) -> String {
    match (section, key.starts_with("allowed-")) {
        ("peer-transport-security", true) => format!("peer-cert-{key}"),
        ("peer-transport-security", false) => format!("peer-{key}"),
        ("client-transport-security", true) => format!("client-cert-{key}"),
        ("client-transport-security", false) => key.to_owned(),
        _ => format!("{section}.{key}"),
    }
}
