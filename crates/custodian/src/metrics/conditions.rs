//! The conditions of Etcds as a metric, so that alerts and the status never disagree.

use api::{Namespaced, v1alpha1::Etcd};
use kube::ResourceExt as _;
use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, gauge::ConstGauge},
};

pub(super) fn encode<'a>(
    etcds: impl Iterator<Item = &'a Etcd>,
    encoder: &mut DescriptorEncoder<'_>,
) -> std::fmt::Result {
    let help = "1 for each condition of an Etcd, with its current status and reason";
    let mut gauge = encoder.encode_descriptor("etcddruid_etcd_condition", help, None, MetricType::Gauge)?;
    for etcd in etcds {
        let (namespace, name) = (etcd.namespace_any(), etcd.name_any());
        for condition in etcd.status.iter().flat_map(|status| &status.conditions) {
            let labels = [
                ("namespace", namespace.as_str()),
                ("etcd", name.as_str()),
                ("type", condition.type_.as_str()),
                ("status", condition.status.as_str()),
                ("reason", condition.reason.as_str()),
            ];
            ConstGauge::new(1_i64).encode(gauge.encode_family(&labels)?)?;
        }
    }
    Ok(())
}
