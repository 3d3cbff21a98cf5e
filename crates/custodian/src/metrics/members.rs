//! `status.members` of Etcds as a metric. A member's reason tells why it doesn't start, which no condition of its Etcd does.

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
    let help = "1 for each member of an Etcd, with its current status and reason";
    let mut gauge =
        encoder.encode_descriptor("etcddruid_etcd_member_status", help, None, MetricType::Gauge)?;
    for etcd in etcds {
        let (namespace, name) = (etcd.namespace_any(), etcd.name_any());
        for member in etcd.status.iter().flat_map(|status| &status.members) {
            let labels = [
                ("namespace", namespace.as_str()),
                ("etcd", name.as_str()),
                ("member", member.name.as_str()),
                ("status", member.status.as_str()),
                ("reason", member.reason.as_str()),
            ];
            ConstGauge::new(1_i64).encode(gauge.encode_family(&labels)?)?;
        }
    }
    Ok(())
}
