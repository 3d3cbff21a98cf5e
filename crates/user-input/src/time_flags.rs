//! Durations and times as people type them, for the flags of druidctl and etcd-steward.
//!
//! Durations in Kubernetes manifests are stricter, because Go programs read them too: see [`crate::go_duration`].

mod duration;
mod point;
mod time;

pub use self::duration::{InvalidDuration, duration, seconds};
pub use self::point::{InvalidPoint, RestorePoint, point, since};
pub use self::time::{InvalidTime, time};
