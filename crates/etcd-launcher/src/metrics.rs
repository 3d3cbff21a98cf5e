//! etcd's metrics, which say what it is doing without a call that needs credentials.

use std::net::SocketAddr;

use crate::client::get;

/// In the text format of Prometheus.
#[derive(Debug)]
pub(crate) struct Metrics(pub(crate) String);

impl Metrics {
    /// Reads the metrics, or returns `None` if etcd doesn't listen. There is no timeout for the answer.
    pub(crate) async fn read(etcd: SocketAddr) -> Option<Self> {
        let (_, body) = get(etcd, "/metrics").await.ok()?;
        String::from_utf8(body.into()).ok().map(Self)
    }

    /// The sum of the series of this name whose labels contain `label`; `None` if there are none.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "Prometheus writes counts as floats"
    )]
    pub(crate) fn sum(&self, name: &str, label: &str) -> Option<u64> {
        let value = |line: &str| {
            let (labels, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
            let matches = (labels.is_empty() || labels.starts_with('{')) && labels.contains(label);
            value.parse::<f64>().ok().filter(|_| matches)
        };
        let sum = self
            .0
            .lines()
            .filter_map(value)
            .reduce(|sum, value| sum + value)?;
        Some(sum as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_series_with_the_name_and_the_label_are_summed() {
        let text = "# TYPE a counter\na{b=\"1\",c=\"x\"} 1e+06\na{b=\"2\",c=\"x\"} 2\na{c=\"y\"} 4\na_b{c=\"x\"} 8\n";
        let metrics = Metrics(text.to_owned());
        assert_eq!(metrics.sum("a", "c=\"x\""), Some(1_000_002));
        assert_eq!(metrics.sum("a", "c=\"z\""), None);
    }
}
