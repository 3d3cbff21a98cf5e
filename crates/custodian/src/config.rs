//! The configuration under `controller`.

use kube::core::Duration;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Config {
    /// Age of the last heartbeat at which a member becomes Unknown.
    pub unknown_threshold: Duration,
    /// Time after which an Unknown member becomes NotReady.
    pub not_ready_threshold: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            unknown_threshold: std::time::Duration::from_mins(1).into(),
            not_ready_threshold: std::time::Duration::from_mins(5).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations_and_refuses_unknown_keys() {
        let config: Config = serde_saphyr::from_str("unknownThreshold: 90s\n").unwrap();
        assert_eq!(config.unknown_threshold, std::time::Duration::from_secs(90));
        assert_eq!(config.not_ready_threshold, Config::default().not_ready_threshold);
        let error = serde_saphyr::from_str::<Config>("threshold: 1m\n")
            .unwrap_err()
            .to_string();
        assert!(error.contains("unknown field"), "{error}");
    }
}
