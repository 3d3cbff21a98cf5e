//! `druidctl explain`: the entries of the catalog for a reason.

use api::{Namespaced, v1alpha1::Etcd};
use kube::ResourceExt as _;

use crate::{
    error::{Outcome, Result, refuse},
    output::page::{Page, Tone},
    reasons::{self, Subject},
    target::path_of,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// From a status, an Event, an alert or a log, like QuorumLost.
    reason: String,
}

pub(crate) fn run(args: &Args) -> Result<Outcome> {
    let (mut page, wanted) = (Page::for_stdout(), args.reason.to_lowercase());
    let similar: Vec<_> = reasons::names()
        .into_iter()
        .filter(|name| name.to_lowercase().contains(&wanted))
        .collect();
    let Some(name) = similar.iter().find(|name| name.len() == wanted.len()) else {
        let hint = if similar.is_empty() {
            "a part of its name finds similar ones".to_owned()
        } else {
            format!("try {}", similar.join(", "))
        };
        return refuse(format!("there is no reason {}: {hint}", args.reason));
    };
    for (section, entry) in reasons::all(name) {
        let with = entry
            .with
            .as_ref()
            .map(|with| format!(": {with}"))
            .unwrap_or_default();
        page.line(&[
            Tone::Strong.of(name),
            Tone::Faint.of(format!("  {}{with}", section.title)),
        ]);
        page.paragraph(
            &[Tone::Plain.of("  ")],
            &Tone::Plain.of(entry.meaning.to_string()),
        );
        if let Some(next) = &entry.next {
            page.paragraph(&[Tone::Advice.of("  → ")], &Tone::Advice.of(next.to_string()));
        }
        page.line(&[]);
    }
    page.print().map(|()| Outcome::Success)
}

/// What the catalog advises. Its commands name the namespace, because the user's default one may have an Etcd of the same name.
pub(crate) fn next_step(
    subject: Subject,
    condition: Option<&str>,
    reason: &str,
    etcd: &Etcd,
) -> Option<String> {
    let text = reasons::find(subject, condition, reason)?
        .next
        .as_ref()?
        .to_string();
    let namespace = etcd.namespace_any();
    Some(
        text.replace("NAME", &path_of(etcd))
            .replace("<etcd>", &etcd.name_any())
            .replace("replace MEMBER", &format!("replace {namespace}/MEMBER"))
            .replace("`kubectl ", &format!("`kubectl -n {namespace} ")),
    )
}
