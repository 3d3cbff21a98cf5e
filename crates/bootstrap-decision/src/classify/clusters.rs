//! Finds this Etcd's cluster among the clusters that answer.
//!
//! # Invariants
//!
//! - An address may lead to any etcd, and a join changes the member list there. So a cluster is accepted only if this
//!   Etcd has recorded it, if the member that answers is one of this Etcd's, or if the spec names it. While nothing is
//!   recorded, another member's data of that cluster counts as a record.
//! - If two clusters qualify equally, neither is chosen. Joining one would take sides in a split brain.
//!
//! # Example
//!
//! The only record that `main-2` can read says cluster `a`, but `main-0` has since restored cluster `b`, and answers
//! for that. Its peer URL is that of a member of this Etcd, so `b` is selected. If `main-1` also answered for `a`, then
//! `a` would be selected. If both clusters were recorded, or neither, a person would have to choose.

use std::collections::BTreeSet;

use crate::facts::ClusterView;

/// Selects the recorded cluster or, if that doesn't answer, the only cluster that members of this Etcd are in: after a
/// restore, the records may not have the new cluster yet.
///
/// Returns `None` if nobody has answered. Returns an error for users if only unrelated clusters answer, or several of
/// which a person has to choose one.
pub fn select_cluster<'a>(
    answers: &[&'a ClusterView],
    recorded: &BTreeSet<String>,
) -> Result<Option<&'a ClusterView>, String> {
    let is_recorded = |view: &ClusterView| recorded.contains(&view.id);
    let has_recorded = answers.iter().any(|view| is_recorded(view));
    let mut own = answers.to_vec();
    own.retain(|view| is_recorded(view) || (!has_recorded && view.is_from_wanted_member));
    match own.as_slice() {
        [] if answers.is_empty() => return Ok(None),
        [first, rest @ ..] if rest.iter().all(|view| view.id == first.id) => return Ok(Some(*first)),
        _ => {}
    }
    let mut parts: Vec<_> = answers
        .iter()
        .map(|view| format!("{} is in cluster {}", view.url, view.id))
        .collect();
    parts.push(if recorded.is_empty() {
        "no cluster ID is recorded for this Etcd".to_owned()
    } else {
        let recorded: Vec<_> = recorded.iter().map(String::as_str).collect();
        format!("this Etcd's cluster is {}", recorded.join(" or "))
    });
    if !own.is_empty() {
        parts.push(
            "the members are in more than one cluster, so an administrator has to choose the cluster to keep"
                .to_owned(),
        );
    }
    Err(parts.join(", "))
}

/// Keeps the answers of foreign members that are in the right cluster, and explains the others in `notes`.
///
/// The cluster that the spec names is right only while no cluster is `known`. After a recovery, the cluster that this
/// Etcd had once joined may still run, and must not be joined again.
pub(super) fn accept_foreign<'a>(
    answers: &'a [Result<ClusterView, String>],
    known: &BTreeSet<String>,
    notes: &mut Vec<String>,
) -> Vec<&'a ClusterView> {
    let mut accepted = Vec::new();
    for answer in answers {
        match answer {
            Ok(view) if known.contains(&view.id) || (known.is_empty() && view.is_named_in_spec) => {
                accepted.push(view);
            }
            Ok(view) => {
                let members: Vec<_> = view.members.values().map(String::as_str).collect();
                notes.push(format!(
                    "{} belongs to another cluster, with the members {}",
                    view.url,
                    members.join(", ")
                ));
            }
            Err(error) => notes.push(error.clone()),
        }
    }
    accepted
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row has the clusters that answer, the recorded clusters, and the selected cluster or the end of the error.
    /// Members of this Etcd answer for the clusters `a` and `c`, and an unrelated etcd for `b`.
    #[test]
    fn selects_only_this_etcds_cluster() {
        for (answers, recorded, expected) in [
            ("a", "", Ok("a")),
            ("b", "", Err("no cluster ID is recorded for this Etcd")),
            ("b a", "", Ok("a")),
            ("a c", "", Err("choose the cluster to keep")),
            ("a c", "c", Ok("c")),
            ("a c", "a c", Err("choose the cluster to keep")),
            ("a a", "a c", Ok("a")),
            ("b c", "a c", Ok("c")),
            // A restore has made a new cluster.
            ("a", "d", Ok("a")),
            ("b", "d", Err("is in cluster b, this Etcd's cluster is d")),
            ("b", "b", Ok("b")),
        ] {
            let view = |id: &str| ClusterView {
                id: id.to_owned(),
                is_from_wanted_member: id != "b",
                ..ClusterView::default()
            };
            let views: Vec<_> = answers.split(' ').map(view).collect();
            let recorded = recorded.split_whitespace().map(str::to_owned).collect();
            match (
                select_cluster(&views.iter().collect::<Vec<_>>(), &recorded),
                expected,
            ) {
                (Ok(Some(found)), Ok(id)) => assert_eq!(found.id, id),
                (Err(text), Err(end)) => assert!(text.ends_with(end), "{text}"),
                (found, _) => panic!("{answers} {recorded:?}: {found:?}"),
            }
        }
    }
}
