//! Links between pages, and pages that the code and the chart name, must lead to a file and to a heading in it.

use std::path::Path;

use anyhow::{Result, ensure};

use crate::pages::{files, prose, read, root};

/// The anchor that GitHub gives to a heading.
fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase();
    title
        .replace(' ', "-")
        .replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
}

fn resolves(page: &Path, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() {
        page.to_owned()
    } else {
        page.with_file_name(file)
    };
    if fragment.is_empty() {
        return root().join(target).exists();
    }
    read(target).is_ok_and(|text| prose(&text).any(|line| line.starts_with('#') && anchor(line) == fragment))
}

#[test]
fn missing_files_and_headings_are_noticed() {
    let page = Path::new("docs/README.md");
    assert!(resolves(page, "../CONTRIBUTING.md#a-new-field-of-etcd"));
    assert!(!resolves(page, "../CONTRIBUTING.md#a-new-field"));
    assert!(!resolves(page, "CONTRIBUTING.md"));
}

#[test]
fn links_of_all_pages_resolve() -> Result<()> {
    let mut broken = Vec::new();
    let paths = [
        "README.md",
        "CHANGELOG.md",
        "CONTRIBUTING.md",
        "crates/README.md",
        "docs",
        "deploy",
        "e2e",
        "examples",
    ];
    for (path, text) in files(&paths, &["md"])? {
        let rests = prose(&text).flat_map(|line| line.split("](").skip(1));
        for link in rests.filter_map(|rest| rest.split(')').next()) {
            if !link.contains(':') && !resolves(&path, link) {
                broken.push(format!("{}: {link}", path.display()));
            }
        }
    }
    ensure!(broken.is_empty(), "{}", broken.join("\n"));
    Ok(())
}

#[test]
fn pages_that_code_and_chart_name_exist() -> Result<()> {
    let mut broken = Vec::new();
    let extensions = ["rs", "sh", "yaml", "json", "tpl", "proto"];
    for (path, text) in files(&["crates", "deploy", "e2e", "examples", "proto"], &extensions)? {
        for (start, _) in text.match_indices("docs/") {
            let mut words = text[start..].split(|c: char| !c.is_alphanumeric() && !"/.#-_".contains(c));
            let link = words.next().unwrap_or_default().trim_end_matches('.');
            let is_in_url = text[..start].ends_with('/');
            if link.contains(".md") && !is_in_url && !resolves(Path::new("README.md"), link) {
                broken.push(format!("{}: {link}", path.display()));
            }
        }
    }
    ensure!(broken.is_empty(), "{}", broken.join("\n"));
    Ok(())
}
