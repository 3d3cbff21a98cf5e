//! Conditions, as in `metav1.Condition`, with the extra update time that older objects carry.

use backup_basics::tolerant::null_as_default;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use reason_codes::Reason;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_with::skip_serializing_none;

use super::Cause;
use crate::{conditions::READY, open_enum::open_enum};

open_enum! {
    /// Whether a condition holds.
    pub enum ConditionStatus {
        /// The condition holds.
        True,
        /// The condition doesn't hold.
        False,
        /// It isn't known whether the condition holds.
        Unknown,
        /// Only of `Ready`: it doesn't hold, because the spec doesn't ask for that. Unlike with the other two, Helm and
        /// Flux don't wait for it to become `True`.
        Inactive,
    }
}

/// One aspect of an object's state.
#[skip_serializing_none]
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Condition {
    /// What the condition is about, in CamelCase; unique in its list.
    #[serde(rename = "type")]
    #[schemars(length(min = 1, max = 316))]
    pub type_: String,
    /// Whether the condition holds.
    pub status: ConditionStatus,
    /// The generation of the object that the condition was determined for.
    pub observed_generation: Option<i64>,
    /// When `status` last changed.
    pub last_transition_time: Option<Time>,
    /// When the condition was last determined. Only etcd-druid sets it: Druid doesn't write an unchanged status.
    pub last_update_time: Option<Time>,
    /// The reason for the status, as one CamelCase word.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 1024))]
    pub reason: String,
    /// The reason in a sentence, and what to do, if anything.
    #[serde(default, deserialize_with = "null_as_default")]
    #[schemars(length(max = 32768))]
    pub message: String,
    /// The cause in machine-readable form.
    pub cause: Option<Box<Cause>>,
}

impl Condition {
    pub fn new(
        type_: impl Into<String>,
        status: ConditionStatus,
        reason: impl Into<String>,
        message: impl Into<String>,
    ) -> Self {
        Self {
            type_: type_.into(),
            status,
            observed_generation: None,
            last_transition_time: None,
            last_update_time: None,
            reason: reason.into(),
            message: message.into(),
            cause: None,
        }
    }

    pub fn because(mut self, cause: impl Into<Cause>) -> Self {
        self.cause = cause.into().into_field();
        self
    }

    /// An empty cause if the condition names none.
    pub fn cause(&self) -> Cause {
        self.cause.as_deref().cloned().unwrap_or_default()
    }

    /// Sets the generation that the condition was determined for.
    pub fn observed(mut self, generation: Option<i64>) -> Self {
        self.observed_generation = generation;
        self
    }

    /// Sets the transition time: that of the same condition in `previous` if the status is the same, else
    /// `now`.
    pub fn since(mut self, previous: &[Self], now: Timestamp) -> Self {
        let unchanged = find(previous, &self.type_).filter(|old| old.status == self.status);
        self.last_transition_time = unchanged
            .and_then(|old| old.last_transition_time.clone())
            .or(Some(Time(now)));
        self
    }

    /// `Ready` of an object before a controller has reported on it. Helm 4 and Flux take an object without a status for ready.
    pub(crate) fn placeholder() -> Self {
        let message = "no controller has reported on this object yet";
        Self::new(READY, ConditionStatus::Unknown, Reason::NotChecked, message)
    }

    pub fn is_placeholder(&self) -> bool {
        self.type_ == READY && self.status == ConditionStatus::Unknown && self.reason == Reason::NotChecked
    }

    pub fn is_true(&self) -> bool {
        self.status == ConditionStatus::True
    }

    pub fn is_false(&self) -> bool {
        self.status == ConditionStatus::False
    }
}

/// The schema of a status's `conditions`: up to `MAX`, one for each type, so that each can have its own writer.
pub(super) fn conditions<const MAX: usize>(generator: &mut SchemaGenerator) -> Schema {
    let mut schema = Vec::<Condition>::json_schema(generator);
    schema.insert("maxItems".to_owned(), json!(MAX));
    schema.insert("x-kubernetes-list-type".to_owned(), json!("map"));
    schema.insert("x-kubernetes-list-map-keys".to_owned(), json!(["type"]));
    schema
}

/// The condition of a type, if the list has one.
pub fn find<'a>(conditions: &'a [Condition], type_: &str) -> Option<&'a Condition> {
    conditions.iter().find(|condition| condition.type_ == type_)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn transition_time_follows_the_status_only() {
        let ready = |status, reason: &str| Condition::new("Ready", status, reason, "");
        let first = ready(ConditionStatus::True, "Quorate").since(&[], at(1));
        assert_eq!(first.last_transition_time, Some(Time(at(1))));
        let other = Condition::new("Other", ConditionStatus::False, "Quorate", "").since(&[], at(0));
        let previous = [other, first];
        let same = ready(ConditionStatus::True, "Again").since(&previous, at(2));
        assert_eq!(same.last_transition_time, Some(Time(at(1))));
        let changed = ready(ConditionStatus::False, "QuorumLost").since(&previous, at(3));
        assert_eq!(changed.last_transition_time, Some(Time(at(3))));
    }

    #[test]
    fn conditions_without_a_time_get_one() {
        let old = Condition::new("Ready", ConditionStatus::True, "Quorate", "");
        let new = old.clone().since(&[old], at(5));
        assert_eq!(new.last_transition_time, Some(Time(at(5))));
    }
}
