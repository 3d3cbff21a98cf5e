//! The rights that a look needs beyond reading. They are asked for beforehand: a denial halfway would leave objects behind,
//! and has the same status code as the refusal of a quota or a policy.

use futures::future::try_join_all;

use crate::{error::Result, scope::Scope};

const DRUID: &str = "druid.gardener.cloud";
const CORE: &str = "";

pub(super) struct Rule {
    group: &'static str,
    resource: &'static str,
    verbs: &'static [&'static str],
}

/// For the dry run of the Etcd.
pub(super) const TO_APPLY: &[Rule] = &[Rule::new(DRUID, "etcds", &["create", "patch"])];
/// For the trial, besides [`TO_APPLY`].
pub(super) const TO_TRY: &[Rule] = &[
    Rule::new(DRUID, "etcds", &["list", "watch", "delete"]),
    Rule::new("apps", "statefulsets", &["get"]),
    Rule::new(CORE, "pods", &["get", "watch", "create", "delete"]),
    Rule::new(CORE, "pods/exec", &["get", "create"]),
    Rule::new(CORE, "events", &["list"]),
    Rule::new(CORE, "secrets", &["get"]),
    Rule::new(CORE, "serviceaccounts", &["get"]),
];

impl Rule {
    const fn new(group: &'static str, resource: &'static str, verbs: &'static [&'static str]) -> Self {
        Self {
            group,
            resource,
            verbs,
        }
    }
}

/// Says which of the rights the user lacks, if any.
pub(super) async fn lack(scope: &Scope, rules: &[Rule]) -> Result<Option<String>> {
    let rights = rules
        .iter()
        .flat_map(|rule| rule.verbs.iter().map(move |verb| (rule, verb)));
    let reviews = rights.map(|(rule, verb)| async move {
        let is_allowed = scope.may(verb, rule.group, rule.resource).await;
        is_allowed.map(|is_allowed| (!is_allowed).then(|| format!("{verb} {}", rule.resource)))
    });
    let missing: Vec<_> = try_join_all(reviews).await?.into_iter().flatten().collect();
    Ok((!missing.is_empty()).then(|| format!("you may not {}", missing.join(", "))))
}
