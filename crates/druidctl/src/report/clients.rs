//! What the clients of an Etcd can do, for the headline of `status`. Pure.

use api::{
    conditions::{cause, ready, tls_ready},
    v1alpha1::{Alarm, ConditionStatus, Etcd},
};
use serde::Serialize;

use super::{Problem, problems::ALARM};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) enum Clients {
    ReadAndWrite,
    /// The database is full.
    ReadAndDelete,
    /// The members serve, with a certificate that clients refuse.
    CannotConnect,
    NotServed,
    Unknown,
}

impl Clients {
    pub(super) fn of(etcd: &Etcd, problems: &[Problem]) -> Self {
        let has_expired = etcd
            .condition(tls_ready::TYPE)
            .is_some_and(|tls| tls.message.contains(cause::CLIENTS_REFUSE_CERTIFICATE));
        let has_alarm = |alarm: Alarm| {
            problems
                .iter()
                .any(|problem| problem.about == ALARM && problem.reason == alarm.as_str())
        };
        match etcd.condition(ready::TYPE).map(|ready| &ready.status) {
            Some(ConditionStatus::False | ConditionStatus::Inactive) => Self::NotServed,
            _ if has_expired => Self::CannotConnect,
            Some(ConditionStatus::True) if has_alarm(Alarm::Corrupt) => Self::NotServed,
            Some(ConditionStatus::True) if has_alarm(Alarm::NoSpace) => Self::ReadAndDelete,
            Some(ConditionStatus::True) => Self::ReadAndWrite,
            _ => Self::Unknown,
        }
    }

    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::ReadAndWrite => "clients can read and write",
            Self::ReadAndDelete => "clients can only read and delete",
            Self::CannotConnect => "clients can't connect",
            Self::NotServed => "clients aren't served",
            Self::Unknown => "clients may not be served",
        }
    }
}
