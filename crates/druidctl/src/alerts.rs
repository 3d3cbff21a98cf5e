//! The alerts of the chart, read from the file that defines them.

use std::{collections::BTreeMap, sync::LazyLock};

use serde::Deserialize;

const SOURCE: &str = include_str!("../../../deploy/helm/druid/monitoring/alerts.yaml");

#[expect(clippy::expect_used, reason = "the file is compiled in, and tests parse it")]
pub(crate) static ALERTS: LazyLock<BTreeMap<String, Alert>> =
    LazyLock::new(|| serde_saphyr::from_str(SOURCE).expect("valid alerts"));

#[derive(Debug, Deserialize)]
pub(crate) struct Alert {
    pub(crate) severity: String,
    summary: String,
}

impl Alert {
    /// The summary, with `<pod>` in place of `{{ $labels.pod }}`.
    pub(crate) fn meaning(&self) -> String {
        let (mut text, mut rest) = (String::new(), self.summary.as_str());
        while let Some((before, tail)) = rest.split_once("{{ $")
            && let Some((expression, after)) = tail.split_once(" }}")
        {
            let name = expression.strip_prefix("labels.").unwrap_or("value");
            text.extend([before, "<", name, ">"]);
            rest = after;
        }
        text + rest
    }

    pub(crate) fn is_about_an_etcd(&self) -> bool {
        self.summary.contains("$labels.etcd")
    }
}
