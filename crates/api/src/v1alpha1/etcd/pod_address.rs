//! The address of a member's pod, for the time in which DNS may not have it yet.

use std::net::IpAddr;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `CoreDNS` keeps an answer for 30 seconds, and a cache on the node as long again.
const DNS_LAG: SignedDuration = SignedDuration::from_secs(90);

/// The IP address of a pod.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
pub struct PodAddress {
    /// `status.podIP` of the pod.
    #[schemars(length(max = 45))]
    pub ip: String,
    /// When it was first seen.
    pub since: Time,
}

impl PodAddress {
    /// Until when it is used in place of the pod's name. Afterwards DNS counts again: nobody may have been there to report
    /// a later address.
    pub fn expiry(&self) -> Timestamp {
        self.since.0.checked_add(DNS_LAG).unwrap_or(Timestamp::MIN)
    }

    /// The address, if it is to be used at this time.
    pub fn ip_at(&self, now: Timestamp) -> Option<IpAddr> {
        self.ip.parse().ok().filter(|_| now < self.expiry())
    }
}
