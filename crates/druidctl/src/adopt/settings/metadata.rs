//! The labels and annotations of the old pods.

use std::collections::BTreeSet;

use api::{labels, port};

use super::{Account, Old};
use crate::adopt::{clients, fields::entries};

/// Labels that describe the old release.
const OF_RELEASE: [&str; 6] = [
    "app.kubernetes.io/instance",
    "app.kubernetes.io/version",
    "chart",
    "helm.sh/chart",
    "heritage",
    "release",
];
/// The port at which Prometheus scrapes a pod, by a common convention.
const SCRAPE_PORT: &str = "prometheus.io/port";

pub(super) fn account_for(account: &mut Account, old: Old<'_>) {
    let identifying = identifying_labels(old);
    for (key, value) in old.source.pod_labels() {
        let name = format!("label {key}");
        if identifying.contains(&key) || OF_RELEASE.contains(&key.as_str()) {
            let effect = "The new pods have Druid's labels, so update any selector that matches the old labels, such \
                 as a PodMonitor's";
            account.dropped(&name, effect);
        } else {
            account.carry(&name, &["labels", &key], value);
        }
    }
    let client_port = old.source.client_port().to_string();
    for (key, value) in entries(&old.source.manifest["spec"]["template"]["metadata"]["annotations"]) {
        let name = format!("annotation {key}");
        if key.starts_with("checksum/") || key.starts_with("kubectl.kubernetes.io/") {
            account.needless(
                &name,
                "Not needed, because this annotation only serves tools like Helm and \
                 kubectl, and Druid replaces the pods itself",
            );
        } else if key.starts_with("container.") {
            account.dropped(
                &name,
                "Such an annotation applies to one container of the old pods, and the new \
                 pods run different containers",
            );
        } else if key == SCRAPE_PORT && value.as_str() != Some(&client_port) {
            account.carry(&name, &["annotations", key], port::ETCD_METRICS.to_string());
        } else {
            account.carry(&name, &["annotations", key], value);
        }
    }
}

/// The keys that Druid sets itself, and those with which the old StatefulSet or a Service would take a new pod for an old one.
fn identifying_labels(old: Old<'_>) -> BTreeSet<String> {
    let selector = &old.source.spec.selector;
    let of_set = selector.match_labels.iter().flatten().map(|(key, _)| key.clone());
    let expressions = selector.match_expressions.iter().flatten();
    let of_services = clients::selecting(old.source, old.services)
        .flat_map(|service| clients::original_selector(service).into_keys());
    let of_druid = [
        labels::COMPONENT,
        labels::MANAGED_BY,
        labels::NAME,
        labels::PART_OF,
    ]
    .map(str::to_owned);
    of_set
        .chain(expressions.map(|expression| expression.key.clone()))
        .chain(of_services)
        .chain(of_druid)
        .collect()
}
