//! Prints the helps of a program's commands so that a flag which several of them share is described once.

use std::{collections::BTreeMap, fmt::Write as _};

use anyhow::Result;

/// A section for each command in `helps`, which has their names and helps, and one for the shared flags.
pub fn describe(helps: &[(String, String)]) -> Result<String> {
    let helps: Vec<_> = helps.iter().map(|(name, help)| (name, parts(help))).collect();
    let shared = shared_flags(helps.iter().flat_map(|(_, parts)| parts));
    let is_shared = |part: &&String| flag(part).and_then(|name| shared.get(name)) == Some(&part.trim_end());
    let mut page = String::new();
    for (name, parts) in &helps {
        let (common, own): (Vec<_>, Vec<_>) = parts.iter().partition(is_shared);
        let own: String = own.into_iter().map(String::as_str).collect();
        let level = "#".repeat(name.split(' ').count());
        writeln!(
            page,
            "\n#{level} {name}\n\n```text\n{}\n```",
            without_empty_groups(&own)
        )?;
        let common: Vec<_> = common.into_iter().filter_map(|part| flag(part)).collect();
        if !common.is_empty() {
            writeln!(
                page,
                "\n[Shared flags](#shared-flags): `{}`.",
                common.join("`, `")
            )?;
        }
    }
    if !shared.is_empty() {
        let flags: Vec<_> = shared.into_values().collect();
        writeln!(page, "\n### Shared flags\n\n```text\n{}\n```", flags.join("\n\n"))?;
    }
    Ok(page)
}

/// Splits a help before each flag and before each line that isn't indented.
fn parts(help: &str) -> Vec<String> {
    let mut parts: Vec<String> = Vec::new();
    for line in help.lines() {
        let continues = (line.is_empty() || line.starts_with(' ')) && flag(line).is_none();
        match parts.last_mut() {
            Some(part) if continues => part.extend([line, "\n"]),
            _ => parts.push(format!("{line}\n")),
        }
    }
    parts
}

/// The long name of the flag whose description begins `text`.
fn flag(text: &str) -> Option<&str> {
    let is_flag = text.starts_with("  -") || text.starts_with("      --");
    text.split_whitespace()
        .find(|word| is_flag && word.starts_with("--"))
}

/// The most frequent description of each flag, if it occurs more than once.
fn shared_flags<'a>(parts: impl Iterator<Item = &'a String>) -> BTreeMap<&'a str, &'a str> {
    let mut counts = BTreeMap::<_, usize>::new();
    for part in parts {
        *counts.entry(part.trim_end()).or_default() += 1;
    }
    let mut repeated: Vec<_> = counts.into_iter().filter(|(_, count)| *count > 1).collect();
    repeated.sort_by_key(|(_, count)| *count);
    repeated
        .into_iter()
        .filter_map(|(part, _)| Some((flag(part)?, part)))
        .collect()
}

/// Leaves out the headings whose flags are all shared.
fn without_empty_groups(help: &str) -> String {
    let is_bare_heading =
        |part: &String| part.trim_end().ends_with(':') && part.trim_end().lines().count() == 1;
    let mut parts = parts(help).into_iter().peekable();
    let mut text = String::new();
    while let Some(part) = parts.next() {
        if !is_bare_heading(&part) || parts.peek().is_some_and(|next| flag(next).is_some()) {
            text.push_str(&part);
        }
    }
    text.trim_end().to_owned()
}

#[test]
fn only_identical_flags_are_shared() -> Result<()> {
    let help = |own: &str| {
        format!("Options:\n      --at <POINT>\n          {own}\n\nStore:\n  -p, --prefix\n          Folder")
    };
    let page = describe(&[
        ("p a".to_owned(), help("First")),
        ("p b".to_owned(), help("Second")),
    ])?;
    let counts = ["First", "Second", "Folder", "`--prefix`", "Options:", "Store:"]
        .map(|text| page.matches(text).count());
    anyhow::ensure!(counts == [1, 1, 1, 2, 2, 0], "{page}");
    Ok(())
}
