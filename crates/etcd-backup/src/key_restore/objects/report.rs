//! Says what a restore of objects would do, or what has come of it. This module does no I/O.

use std::collections::{BTreeMap, HashSet};

use kube_objects::{
    ObjectId,
    undelete::{Action, Plan, Problem},
};
use restore_preview::{Group, Preview};

use super::{controllers::Examination, moment::Moment};
use crate::key_restore::{Consent, Summary};

pub(super) struct Outcome {
    result: Preview,
    pub(super) problems: Vec<Problem>,
    pub(super) warnings: Vec<String>,
}

impl Outcome {
    pub(super) fn planned(plan: &Plan, moment: &Moment, start_revision: i64) -> Self {
        let writes = plan
            .writes()
            .map(|write| (write.id.clone(), write.action))
            .collect();
        Self::written(plan, &writes, moment, start_revision)
    }

    /// `plan` is the one after the `writes`. Objects that were created after `start_revision` count as written by an earlier
    /// attempt.
    pub(super) fn written(
        plan: &Plan,
        writes: &BTreeMap<ObjectId, Action>,
        moment: &Moment,
        start_revision: i64,
    ) -> Self {
        let mut result = Preview::default();
        let unwritten = plan.identical.iter().filter(|(id, _)| !writes.contains_key(id));
        let (earlier, identical): (Vec<_>, Vec<_>) =
            unwritten.partition(|(_, created)| *created > start_revision);
        let earlier = earlier.into_iter().map(|(id, _)| (id, &Action::Create));
        for (id, action) in writes.iter().chain(earlier) {
            *result.kinds.entry(id.kind()).or_default() += 1;
            let (group, state) = match action {
                Action::Create => (&mut result.created, ""),
                // Kubernetes has only just created such a namesake, so nothing is lost with it.
                Action::Replace if id.comes_with_namespace() => {
                    (&mut result.repaired, " has been created again")
                }
                Action::Replace if id.is_container() => (
                    &mut result.overwritten,
                    " has been created again, and keeps its new objects",
                ),
                Action::Replace => (
                    &mut result.overwritten,
                    " has been created again, and what it owns now goes with it",
                ),
                Action::Overwrite => (&mut result.overwritten, ""),
                Action::Rescue if id.is_container() => (&mut result.repaired, " is terminating"),
                Action::Rescue => (&mut result.repaired, " is being deleted"),
                Action::Reconnect if id.is_container() => {
                    (&mut result.repaired, " has to account for a restored object")
                }
                Action::Reconnect => (&mut result.repaired, " has lost its tie to a restored object"),
            };
            add(group, &format!("{id}{state}"));
        }
        for (id, _) in identical {
            add(&mut result.identical, id);
        }
        for id in &plan.different {
            add(&mut result.different, id);
        }
        Self {
            result,
            problems: plan.problems.clone(),
            warnings: [&moment.warnings[..], &plan.warnings].concat(),
        }
    }

    pub(super) fn add_problems(&mut self, problems: impl IntoIterator<Item = Problem>) {
        let known: HashSet<_> = self.problems.iter().cloned().collect();
        self.problems
            .extend(problems.into_iter().filter(|problem| !known.contains(problem)));
    }

    pub(super) fn add_examination(&mut self, examination: Examination) {
        match examination {
            Examination::Done => {}
            Examination::Missing => self.problems.push(Problem::Unchecked),
            Examination::Stopped => self.warnings.push(
                "no controller manager runs, so Kubernetes hasn't examined the objects yet: start it, and run the \
                 command again to check the result"
                    .to_owned(),
            ),
        }
    }

    pub(super) fn into_result(mut self, consent: Consent) -> Summary {
        for problem in &self.problems {
            add(&mut self.result.problems, problem);
            self.result.left_out += i64::from(problem.leaves_out());
        }
        Summary {
            consent,
            keys: self.result,
            warnings: self.warnings,
        }
    }
}

fn add(group: &mut Group, item: &impl ToString) {
    group.count += 1;
    group.names.push(plain_text::escape_line(&item.to_string()));
}
