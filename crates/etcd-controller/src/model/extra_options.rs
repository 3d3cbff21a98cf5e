//! Options of etcd that the spec sets by their name in etcd's configuration file. etcd ignores options of that file
//! that it doesn't know, so they are checked here.

pub(crate) mod in_pod;
mod rules;

use api::{
    duration::GoDuration,
    etcd_options::{Kind, MANAGED, field_of, find},
    etcd_version::EtcdVersion,
};
use serde_json::Value;

pub use self::rules::check;

/// Why an option can't be set. Each message is printed after the option's name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OptionError {
    #[error("Druid sets this option. Use {0} instead")]
    HasField(&'static str),
    #[error("Druid sets this option itself")]
    Managed,
    #[error("etcd has no such option in its configuration file, or Druid doesn't support it")]
    Unknown,
    #[error("etcd {version} doesn't know this option{}", .instead.map_or_default(|name| format!(": use {name}")))]
    OtherVersion {
        version: EtcdVersion,
        /// The option that has taken its place.
        instead: Option<&'static str>,
    },
    #[error("etcd wouldn't start, because the option {0}")]
    Refused(String),
    #[error("{value:?} is not {expected}")]
    Value { value: String, expected: &'static str },
}

/// Checks an option, and converts its value to that of the configuration file. `version` is that of the image, if
/// it is known.
pub fn convert(name: &str, value: &str, version: Option<EtcdVersion>) -> Result<Value, OptionError> {
    if let Some(field) = field_of(name) {
        return Err(OptionError::HasField(field));
    }
    if MANAGED.contains(&name) {
        return Err(OptionError::Managed);
    }
    let option = find(name).ok_or(OptionError::Unknown)?;
    if let Some(version) = version.filter(|version| !option.is_known_to(version.minor)) {
        let instead = name.strip_prefix("experimental-").and_then(find);
        return Err(OptionError::OtherVersion {
            version,
            instead: instead
                .filter(|option| option.is_known_to(version.minor))
                .map(|option| option.name),
        });
    }
    parse(option.kind, value)
}

fn parse(kind: Kind, value: &str) -> Result<Value, OptionError> {
    let (parsed, expected) = match kind {
        Kind::Boolean => (value.parse().ok().map(Value::Bool), "true or false"),
        Kind::Duration => {
            let duration = GoDuration::new(value).parse().ok();
            let nanoseconds = duration.and_then(|duration| u64::try_from(duration.as_nanos()).ok());
            (nanoseconds.map(Value::from), "a duration like 5m")
        }
        Kind::Integer => (
            value.parse::<u64>().ok().map(Value::from),
            "a non-negative integer",
        ),
        Kind::List => (Some(value.split(',').map(str::trim).collect()), "a list"),
        Kind::Text => (Some(Value::from(value)), "a string"),
    };
    parsed.ok_or_else(|| OptionError::Value {
        value: value.to_owned(),
        expected,
    })
}

#[cfg(test)]
mod tests {
    use api::etcd_options::OPTIONS;
    use serde_json::json;

    use super::*;

    #[test]
    fn options_are_checked_and_converted() {
        let version = |text| EtcdVersion::parse(text);
        for (name, value, version, expected) in [
            ("max-txn-ops", "512", None, Ok(json!(512))),
            ("pre-vote", "false", version("3.6.1"), Ok(json!(false))),
            (
                "corrupt-check-time",
                "1m",
                version("3.7.0"),
                Ok(json!(60_000_000_000_u64)),
            ),
            ("cipher-suites", "A, B", None, Ok(json!(["A", "B"]))),
            ("log-level", "debug", None, Ok(json!("debug"))),
            (
                "max-txn-ops",
                "-1",
                None,
                Err("\"-1\" is not a non-negative integer"),
            ),
            ("pre-vote", "yes", None, Err("\"yes\" is not true or false")),
            ("corrupt-check-time", "60", None, Err("is not a duration")),
            (
                "quota-backend-bytes",
                "1",
                None,
                Err("Use spec.etcd.quota instead"),
            ),
            (
                "force-new-cluster",
                "true",
                None,
                Err("Druid sets this option itself"),
            ),
            ("max-txn-opps", "1", None, Err("etcd has no such option")),
            (
                "max-learners",
                "1",
                version("3.5.30"),
                Err("etcd 3.5.30 doesn't know this option"),
            ),
            (
                "experimental-corrupt-check-time",
                "1m",
                version("3.7.0"),
                Err("3.7.0 doesn't know this option: use corrupt-check-time"),
            ),
            (
                "experimental-corrupt-check-time",
                "1m",
                version("3.6.0"),
                Ok(json!(60_000_000_000_u64)),
            ),
        ] {
            match (convert(name, value, version), expected) {
                (Ok(found), Ok(expected)) => assert_eq!(found, expected, "{name}"),
                (Err(error), Err(text)) => assert!(error.to_string().contains(text), "{name}: {error}"),
                (found, expected) => panic!("{name}: {found:?}, not {expected:?}"),
            }
        }
    }

    #[test]
    fn no_option_is_listed_twice() {
        let managed = MANAGED
            .iter()
            .copied()
            .chain(api::etcd_options::WITH_FIELD.iter().map(|(name, _)| *name));
        let mut names: Vec<_> = OPTIONS.iter().map(|option| option.name).chain(managed).collect();
        let count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count);
    }
}
