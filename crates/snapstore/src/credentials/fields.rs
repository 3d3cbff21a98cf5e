//! The values of a Secret as people and their tools write them. Each gives its clean value, or an error with its name.

use std::{
    cell::Cell,
    fmt,
    path::{Path, PathBuf},
};

use go_net::tls::Certificates;
use tracing::warn;
use user_input::saved_text::{self, unquote};

use crate::{
    environment::parse_bool,
    error::{Error, ErrorKind, Result},
};

/// What YAML, jq, Go's templates, Python and JavaScript print for a value that isn't set.
const NOT_SET: [&str; 8] = [
    "null",
    "~",
    "nil",
    "<nil>",
    "<no value>",
    "none",
    "undefined",
    "n/a",
];

/// Keys in Secrets for etcd-backup-restore that need no effect here.
const WITHOUT_EFFECT: [&str; 3] = ["bucketName", "authType", "responseChecksumValidation"];

/// Secret values by their names.
#[derive(Default)]
pub(crate) struct CredentialFields {
    fields: Vec<Field>,
    path: PathBuf,
}

struct Field {
    name: String,
    value: Vec<u8>,
    is_used: Cell<bool>,
}

impl CredentialFields {
    pub(crate) fn new(path: &Path, values: impl IntoIterator<Item = (String, Vec<u8>)>) -> Self {
        let fields = values.into_iter().map(|(name, value)| Field {
            is_used: Cell::new(WITHOUT_EFFECT.contains(&name.as_str())),
            name,
            value,
        });
        Self {
            fields: fields.collect(),
            path: path.to_owned(),
        }
    }

    /// The field with exactly this name, or else in another style, like `ACCESS_KEY_ID` for `accessKeyID`.
    fn find(&self, name: &str) -> Option<&Field> {
        let alike = self
            .fields
            .iter()
            .filter(|field| letters(&field.name) == letters(name));
        let field = alike.min_by_key(|field| field.name != name)?;
        field.is_used.set(true);
        Some(field)
    }

    /// The value as it is stored; empty if there is none.
    pub(crate) fn bytes(&self, name: &str) -> &[u8] {
        self.find(name).map_or_default(|field| field.value.as_slice())
    }

    fn text(&self, name: &str) -> Result<String> {
        saved_text::decode(self.bytes(name)).map_err(|error| self.error(name, format!("isn't text: {error}")))
    }

    /// A value of one line, unless it is empty. Words like `null` are taken literally.
    pub(crate) fn line(&self, name: &str) -> Result<Option<String>> {
        let text = self.text(name)?;
        let line = unquote(&text);
        if line.contains(char::is_control) {
            return Err(self.error(name, "has a line break or a control character in it"));
        }
        Ok((!line.is_empty()).then(|| line.to_owned()))
    }

    /// An optional value of one line.
    pub(crate) fn get(&self, name: &str) -> Result<Option<String>> {
        Ok(self.line(name)?.filter(|line| is_set(line)))
    }

    /// A required value of one line. It may be a word like `none`, which people choose where their server takes any.
    pub(crate) fn require(&self, name: &str) -> Result<String> {
        let missing = || {
            let found: Vec<_> = self
                .fields
                .iter()
                .filter(|field| !field.value.is_empty())
                .map(|field| field.name.as_str())
                .collect();
            match &found[..] {
                [] => self.error(name, "is missing"),
                found => self.error(
                    name,
                    format!(
                        "is missing; the fields that are set are {:.300}",
                        found.join(", ")
                    ),
                ),
            }
        };
        let line = self.line(name)?.ok_or_else(missing)?;
        if !is_set(&line) {
            warn!(
                key = name,
                "the value of this key of the store's credentials looks like a placeholder, and is used as \
                 it is"
            );
        }
        Ok(line)
    }

    /// A required value of which quotes and leading spaces may be a part.
    pub(crate) fn password(&self, name: &str) -> Result<String> {
        let (clean, text) = (self.require(name)?, self.text(name)?);
        let password = text.trim_end().trim_start_matches(['\r', '\n']);
        if password != clean {
            warn!(
                key = name,
                "the value of this key of the store's credentials has quotes or leading spaces, which are \
                 used as part of the value"
            );
        }
        Ok(password.to_owned())
    }

    pub(crate) fn flag(&self, name: &str) -> Result<bool> {
        let value = self.get(name)?.as_deref().map_or(Some(false), parse_bool);
        value.ok_or_else(|| self.error(name, "is neither true nor false"))
    }

    /// The certificates in `trustedCaCert`.
    pub(crate) fn trusted(&self) -> Result<Certificates> {
        let name = "trustedCaCert";
        let text = self.text(name)?;
        match unquote(&text) {
            pem if is_set(pem) => Certificates::from_pem(pem)
                .map_err(|error| self.invalid(name, format!("can't be used: {error}"))),
            _ => Ok(Certificates::default()),
        }
    }

    /// The file that holds a field, if the fields come from a folder.
    pub(crate) fn file(&self, name: &str) -> Option<PathBuf> {
        Some(self.path.join(&self.find(name)?.name)).filter(|path| path.is_file())
    }

    /// Logs the fields that weren't asked for: misspelled ones, or those of another provider or program.
    pub(crate) fn warn_of_unused(&self) {
        for field in self.fields.iter().filter(|field| !field.is_used.get()) {
            warn!(
                key = field.name,
                "this key of the store's credentials has no effect"
            );
        }
    }

    /// The error for a field that can't be read. `fault` must not quote the value.
    pub(crate) fn error(&self, name: &str, fault: impl fmt::Display) -> Error {
        Error::new(
            ErrorKind::CredentialsUnavailable,
            self.action(),
            format!("field {name} {fault}"),
        )
    }

    /// The error for a setting whose value makes no sense. `fault` must not quote the value.
    pub(crate) fn invalid(&self, name: &str, fault: impl fmt::Display) -> Error {
        Error::new(
            ErrorKind::InvalidConfig,
            self.action(),
            format!("field {name} {fault}"),
        )
    }

    fn action(&self) -> String {
        format!("read store credentials at {}", self.path.display())
    }
}

impl fmt::Debug for CredentialFields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set()
            .entries(self.fields.iter().map(|field| &field.name))
            .finish()
    }
}

/// What the spellings of a name have in common.
pub(super) fn letters(name: &str) -> String {
    name.trim().replace(['_', '-'], "").to_lowercase()
}

fn is_set(value: &str) -> bool {
    !value.is_empty() && !NOT_SET.iter().any(|word| word.eq_ignore_ascii_case(value))
}
