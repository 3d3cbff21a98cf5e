//! Files and functions that the docs name must exist.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use crate::pages::{files, prose};

/// The pages that speak of the code. The guides and the rest of the reference also name things of etcd and Kubernetes.
const PAGES: [&str; 10] = [
    "CONTRIBUTING.md",
    "crates/README.md",
    "docs/architecture.md",
    "docs/design",
    "docs/glossary.md",
    "docs/guarantees.md",
    "docs/reference/proposals.md",
    "docs/testing.md",
    "e2e/README.md",
    "e2e/cluster/README.md",
];

/// Names of Linux that those pages have.
const FOREIGN: [&str; 3] = ["CAP_SYS_RESOURCE", "CONFIG_NFT_QUEUE", "accept_ra"];

/// The names in the project's code.
struct Names {
    /// Each begins with a slash.
    paths: Vec<String>,
    words: BTreeSet<String>,
}

impl Names {
    fn read() -> Result<Self> {
        let folders = ["crates", "deploy", "e2e", "proto"];
        let mut code = files(&folders, &["rs", "sh", "proto", "go", "yaml", "toml", "patch"])?;
        code.retain(|path, _| !path.ends_with("docs/names.rs"));
        let lines = code.values().flat_map(|text| text.lines());
        // A comment may be as outdated as a page.
        let lines = lines.filter(|line| !line.trim_start().starts_with("//"));
        let paths: Vec<_> = code.keys().map(|path| format!("/{}", path.display())).collect();
        let texts = lines.chain(paths.iter().map(String::as_str)).chain(FOREIGN);
        let words = texts.flat_map(|text| text.split(|c| !is_in_word(c)));
        let words = words.map(str::to_owned).collect();
        Ok(Self { paths, words })
    }

    /// Whether `name` looks like a source file or an item of Rust, and none has that name. A file may be named by the end of
    /// its path.
    fn lacks(&self, name: &str) -> bool {
        let name = name.trim_start_matches("./").trim_end_matches("()");
        let is_path = name.chars().all(|c| is_in_word(c) || "/.-".contains(c));
        if is_path && matches!(name.rsplit_once('.'), Some((_, "rs" | "sh" | "proto"))) {
            return !self.paths.iter().any(|path| path.ends_with(&format!("/{name}")));
        }
        let is_item =
            name.chars().all(|c| is_in_word(c) || c == ':') && (name.contains('_') || name.contains("::"));
        is_item && name.split(':').any(|word| !self.words.contains(word))
    }
}

fn is_in_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

#[test]
fn missing_files_and_functions_are_noticed() -> Result<()> {
    let names = Names::read()?;
    for name in [
        "docs/links.rs",
        "e2e/install.sh",
        "check_generated",
        "pages::prose",
        "kubectl get",
    ] {
        ensure!(!names.lacks(name), "{name}");
    }
    for name in ["chain/lineage.rs", "ocs/links.rs", "roll_it_out", "pages::poetry"] {
        ensure!(names.lacks(name), "{name}");
    }
    Ok(())
}

#[test]
fn files_and_functions_that_pages_name_exist() -> Result<()> {
    let names = Names::read()?;
    let mut missing = Vec::new();
    for (path, text) in files(&PAGES, &["md"])? {
        let quoted = prose(&text).flat_map(|line| line.split('`').skip(1).step_by(2));
        let lacking = quoted.filter(|name| names.lacks(name));
        missing.extend(lacking.map(|name| format!("{}: {name}", path.display())));
    }
    ensure!(missing.is_empty(), "{}", missing.join("\n"));
    Ok(())
}
