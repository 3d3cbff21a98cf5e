//! The mounted ConfigMap. While pods are replaced, it has files for several pod templates, and a pod reads only its own.

use std::path::{Path, PathBuf};

use api::steward::{FILE, PROBATION_FILE, etcd_file, file_for_template};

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

    /// Whether the etcd-controller may still roll the members' setup back. It changes without a restart of the steward.
    pub fn is_on_probation(&self) -> bool {
        may_exist(&self.path.join(PROBATION_FILE))
    }

    /// The path of the file for this pod's template, or else of the common one. Don't cache it: a template's own file
    /// goes away when all pods have that template.
    fn file(&self, name: &str) -> PathBuf {
        let own = self
            .template
            .as_deref()
            .map(|id| self.path.join(file_for_template(id, name)));
        own.filter(|own| may_exist(own))
            .unwrap_or_else(|| self.path.join(name))
    }
}

/// Unlike [`Path::exists`], this doesn't take an error for a missing file.
fn may_exist(path: &Path) -> bool {
    !matches!(path.try_exists(), Ok(false))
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

    /// The common file may have the settings of another template.
    #[test]
    fn a_file_that_cannot_be_looked_up_is_not_absent() {
        let folder = tempfile::tempdir().unwrap();
        let config = ConfigFolder::new(folder.path(), Some("new".to_owned()));
        assert!(!config.is_on_probation());
        for name in ["new.steward.yaml", PROBATION_FILE] {
            std::os::unix::fs::symlink(name, folder.path().join(name)).unwrap();
        }
        assert_eq!(config.steward_file(), folder.path().join("new.steward.yaml"));
        assert!(config.is_on_probation());
    }
}
