//! Credential files as etcd-backup-restore reads them: a folder with one file per field, or one JSON file
//! with the same fields.

mod fields;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use serde_json::Value;
use tracing::warn;
use user_input::saved_text;

pub(crate) use self::fields::CredentialFields;
use crate::{
    config::{Provider, StoreConfig},
    error::{Error, ErrorKind, Result},
};

/// Files that count beside a JSON file that lacks them. Others could lead to another account or store.
const BESIDE_JSON: [&str; 4] = ["sseCustomerKey", "sseKmsKeyID", "trustedCaCert", "token"];

type Values = BTreeMap<String, Vec<u8>>;

/// Where the credentials of a store are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CredentialSource {
    Folder(PathBuf),
    Json(PathBuf),
}

impl CredentialSource {
    /// The file or folder to watch for changes, if `variable` is set.
    pub(crate) fn paths(config: &StoreConfig, variable: &str) -> Vec<PathBuf> {
        let source = Self::find(config, variable);
        source
            .map(|source| source.path().to_owned())
            .into_iter()
            .collect()
    }

    /// The credentials that `variable` names, if it is set.
    pub(crate) fn read_if_set(config: &StoreConfig, variable: &str) -> Result<Option<CredentialFields>> {
        Self::find(config, variable)
            .map(|source| source.read())
            .transpose()
    }

    /// `<role prefix><variable>_JSON` names a file and takes precedence over `<role prefix><variable>`, which
    /// names a folder.
    pub(crate) fn find(config: &StoreConfig, variable: &str) -> Option<Self> {
        let json = config
            .env(&format!("{variable}_JSON"))
            .map(|path| Self::Json(path.into()));
        json.or_else(|| config.env(variable).map(|path| Self::Folder(path.into())))
    }

    pub(crate) fn path(&self) -> &Path {
        match self {
            Self::Folder(path) | Self::Json(path) => path,
        }
    }

    /// Reads all fields. A JSON file in the folder takes precedence over the other files of the folder.
    pub(crate) fn read(&self) -> Result<CredentialFields> {
        let path = self.path();
        let failed = |detail: String| {
            let action = format!("read store credentials at {}", path.display());
            Error::new(ErrorKind::CredentialsUnavailable, action, detail)
        };
        let fields = match self {
            Self::Json(file) => read_json(file).map_err(failed)?,
            Self::Folder(folder) => read_folder(folder).map_err(failed)?,
        };
        Ok(CredentialFields::new(path, fields))
    }
}

/// Fails if the store names a Secret whose content isn't at `paths`. Providers would use the identity of the pod or its node then.
pub(crate) fn require_secret(config: &StoreConfig, paths: &[PathBuf]) -> Result<()> {
    let secret = config.secret.as_deref().or_else(|| config.mounted_secret());
    // ECS has its credentials in variables, and no other identity.
    let Some(secret) = secret.filter(|_| config.provider != Provider::Ecs) else {
        return Ok(());
    };
    match paths.first() {
        // A new configuration reaches a pod before its volumes do.
        None => Err(unavailable(format!(
            "Secret {secret} isn't mounted in this pod yet: the pod has to be recreated to mount it"
        ))),
        Some(path) if files(path).is_ok_and(|files| files.is_empty()) => Err(unavailable(format!(
            "Secret {secret} is missing or empty, or hasn't reached this pod yet"
        ))),
        Some(_) => Ok(()),
    }
}

/// Regular files of a folder. Names with two leading dots belong to the kubelet, which replaces a volume's
/// content by them.
fn files(folder: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().starts_with("..") && entry.path().is_file() {
            files.push(entry.path());
        }
    }
    files.sort();
    Ok(files)
}

fn read_folder(folder: &Path) -> Result<Values, String> {
    let files = files(folder).map_err(|e| e.to_string())?;
    let json = files
        .iter()
        .find(|file| file.extension().is_some_and(|e| e.eq_ignore_ascii_case("json")));
    let mut values = json.map(|file| read_json(file)).transpose()?.unwrap_or_default();
    for file in files.iter().filter(|file| Some(*file) != json) {
        let key = file.file_name().unwrap_or_default().display().to_string();
        let adds = BESIDE_JSON
            .iter()
            .any(|name| fields::letters(name) == fields::letters(&key))
            && !values.contains_key(&key);
        if json.is_none() || adds {
            let value = fs::read(file).map_err(|e| format!("{key}: {e}"))?;
            values.insert(key, value);
        } else {
            warn!(
                key,
                "this key of the store's credentials is ignored: the credentials also contain a JSON file, \
                 which takes precedence"
            );
        }
    }
    Ok(values)
}

/// Errors only have the position: serde's messages may quote the content.
fn read_json(file: &Path) -> Result<Values, String> {
    let name = file.file_name().unwrap_or_default().display();
    let text = saved_text::read(file).map_err(|e| format!("{name}: {e}"))?;
    let json: serde_json::Map<String, Value> = serde_json::from_str(&text).map_err(|e| {
        format!(
            "{name} is not a JSON object, see line {} column {}",
            e.line(),
            e.column()
        )
    })?;
    let values = json.into_iter().filter_map(|(key, value)| match value {
        Value::Null => None,
        Value::String(text) if text.trim().is_empty() => None,
        Value::String(text) => Some((key, text.into_bytes())),
        other => Some((key, other.to_string().into_bytes())),
    });
    Ok(values.collect())
}

/// The error for a store that can't be opened without credentials.
pub(crate) fn unavailable(detail: impl Into<String>) -> Error {
    Error::new(ErrorKind::CredentialsUnavailable, "open the store", detail)
}
