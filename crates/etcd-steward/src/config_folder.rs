//! The mounted ConfigMap. While pods are replaced, it has files for several pod templates, and a pod reads only its own.

use std::path::{Path, PathBuf};

use api::steward::{FILE, etcd_file, file_for_template};

#[derive(Debug, Clone)]
pub struct ConfigFolder {
    path: PathBuf,
    /// The ID of the template that this pod was created from.
    template: Option<String>,
}

impl ConfigFolder {
    pub fn new(path: impl Into<PathBuf>, template: Option<String>) -> Self {
        let path = path.into();
        Self { path, template }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn steward_file(&self) -> PathBuf {
        self.file(FILE)
    }

    pub fn etcd_file(&self, member: &str) -> PathBuf {
        self.file(&etcd_file(member))
    }

    /// The path of the file for this pod's template, or else of the common one. Don't cache it: a template's own file
    /// goes away when all pods have that template.
    fn file(&self, name: &str) -> PathBuf {
        let own = self
            .template
            .as_deref()
            .map(|id| self.path.join(file_for_template(id, name)));
        own.filter(|own| own.exists())
            .unwrap_or_else(|| self.path.join(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_reads_the_file_for_its_template_or_else_the_common_one() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("new.steward.yaml"), "").unwrap();
        for (template, expected) in [
            (Some("new"), "new.steward.yaml"),
            (Some("old"), FILE),
            (None, FILE),
        ] {
            let config = ConfigFolder::new(folder.path(), template.map(str::to_owned));
            assert_eq!(config.steward_file(), folder.path().join(expected));
            assert_eq!(config.etcd_file("a"), folder.path().join("etcd-a.yaml"));
        }
    }
}
