//! Reads the environment variables that configure stores and their keys.

use std::{collections::BTreeMap, fmt, str::FromStr, sync::Arc};

use user_input::saved_text;

use crate::error::{Result, invalid};

/// Environment variables: those of the process, or others in tests.
#[derive(Clone)]
pub struct Environment(Arc<BTreeMap<String, String>>);

impl Environment {
    pub fn of_process() -> Self {
        let text = |os: std::ffi::OsString| os.into_string().ok();
        Self(Arc::new(
            std::env::vars_os()
                .filter_map(|(k, v)| Some((text(k)?, text(v)?)))
                .collect(),
        ))
    }

    /// The value of a variable; an empty one counts as absent.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// The value of a variable that goes into requests: one line, without the spaces around it.
    pub(crate) fn line(&self, name: &str) -> Result<Option<&str>> {
        let value = saved_text::trim(self.get(name).unwrap_or_default());
        if value.contains(char::is_control) {
            return Err(invalid(format!(
                "variable {name} has a line break or a control character in it"
            )));
        }
        Ok(Some(value).filter(|value| !value.is_empty()))
    }

    /// Whether a variable is set to true.
    pub(crate) fn flag(&self, name: &str) -> Result<bool> {
        let value = self.line(name)?.map_or(Some(false), parse_bool);
        value.ok_or_else(|| invalid(format!("variable {name} is neither true nor false")))
    }

    /// The variables with a prefix that are options of `object_store`.
    pub(crate) fn options<K: FromStr>(&self, prefix: &str) -> Result<Vec<(K, &str)>> {
        let mut options = Vec::new();
        for name in self.0.keys().filter(|name| name.starts_with(prefix)) {
            if let Ok(key) = name.to_lowercase().parse() {
                options.extend(self.line(name)?.map(|value| (key, value)));
            }
        }
        Ok(options)
    }
}

impl<K: Into<String>, V: Into<String>> FromIterator<(K, V)> for Environment {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(variables: I) -> Self {
        Self(Arc::new(
            variables.into_iter().map(|(k, v)| (k.into(), v.into())).collect(),
        ))
    }
}

/// Values may be secret.
impl fmt::Debug for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Environment({} variables)", self.0.len())
    }
}

/// The booleans of Go and of YAML 1.1, in any letter case.
pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    match text.to_lowercase().as_str() {
        "true" | "t" | "1" | "yes" | "y" | "on" => Some(true),
        "false" | "f" | "0" | "no" | "n" | "off" => Some(false),
        _ => None,
    }
}
