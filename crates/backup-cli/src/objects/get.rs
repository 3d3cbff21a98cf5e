//! `objects get`: one object as kubectl prints it, or several as a List for `kubectl apply`.

use etcd_backup::keys::Keys;
use kube_objects::{Match, Selector, view};
use serde_json::json;
use user_input::time_flags::{self, RestorePoint};

use super::{
    SelectorArgs,
    document::{DisplayArgs, Documents, Syntax},
    selection,
};
use crate::{
    error::CliError,
    exit::Exit,
    keys::{
        printer::{note, unreadable},
        source::SourceArgs,
    },
};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    objects: SelectorArgs,
    /// A revision, a time, or the name of a snapshot. By default the newest state.
    #[arg(long, value_name = "POINT", value_parser = time_flags::point)]
    at: Option<RestorePoint>,
    /// How to print the objects.
    #[arg(short = 'o', long = "output", value_name = "FORMAT", value_enum, default_value_t = Syntax::Yaml)]
    syntax: Syntax,
    #[command(flatten)]
    display: DisplayArgs,
    #[command(flatten)]
    source: SourceArgs,
}

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    let selector = args.objects.resolve(&args.source, args.at.as_ref()).await?;
    let (mut keys, caveats) = args.source.state(selection(&selector), args.at.as_ref()).await?;
    let mut documents = Documents::new(&args.display);
    let first = keys.next().transpose().map_err(unreadable)?;
    let Some((id, version)) = first.and_then(|(key, version)| Some((selector.registry().id(&key)?, version)))
    else {
        documents.finish(&caveats)?;
        return Err(CliError::NoSuchObject {
            revision: keys.revision(),
            near_names: selector.near_names(),
        });
    };
    let mut unmatched = Vec::new();
    if selector.names_one_object() && keys.next().is_none() {
        let mut object = documents.decode_or_describe(&id, &version);
        documents.protect(&mut object, None);
        documents.print(&args.syntax.render(&object)?)?;
    } else {
        unmatched = print_list(&selector, keys, args.syntax, &mut documents)?;
    }
    documents.finish(&caveats)?;
    if unmatched.is_empty() {
        return Ok(Exit::Done);
    }
    let message = format!("not found: {}{}", unmatched.join(", "), selector.near_names());
    Err(CliError::Other(message.into()))
}

/// Prints one item at a time, because the list may not fit into memory. Returns the names that no object has.
fn print_list(
    selector: &Selector,
    mut keys: Keys,
    syntax: Syntax,
    documents: &mut Documents<'_>,
) -> Result<Vec<String>, CliError> {
    let (mut derived, mut named) = (view::Derived::default(), Vec::new());
    keys.rewind().map_err(unreadable)?;
    for entry in &mut keys {
        let (key, version) = entry.map_err(unreadable)?;
        if let Some(id) = selector.registry().id(&key) {
            derived.learn(&id, &version.value);
            named.extend((selector.matches(&id) == Some(Match::Name)).then_some(id));
        }
    }
    let mut count = 0;
    // kubectl creates the items in their order.
    for pass in 0..3 {
        keys.rewind().map_err(unreadable)?;
        for entry in &mut keys {
            let (key, version) = entry.map_err(unreadable)?;
            let id = selector.registry().id(&key);
            let Some(id) = id.filter(|id| view::pass(id) == pass) else {
                continue;
            };
            let is_implied = selector.matches(&id) == Some(Match::Contained);
            if is_implied && derived.contains(&id, &version.value) {
                continue;
            }
            let decoded = documents.decode(&id, &version);
            let Ok(mut object) = decoded.inspect_err(|cause| note(&format!("{id} is left out: {cause}")))
            else {
                continue;
            };
            if is_implied && view::has_ended(&id, &object) {
                note(&format!(
                    "{id} is left out: it has finished, and would run again if applied"
                ));
                continue;
            }
            view::make_portable(&id, &mut object);
            documents.protect(&mut object, None);
            documents.print(&list_item(syntax, object, count == 0)?)?;
            count += 1;
        }
    }
    documents.print(&match (syntax, count) {
        (_, 0) => syntax.render(&json!({"apiVersion": "v1", "items": [], "kind": "List"}))?,
        (Syntax::Yaml, _) => "kind: List\n".to_owned(),
        (Syntax::Json, _) => "\n    ],\n    \"kind\": \"List\"\n}\n".to_owned(),
    })?;
    Ok(selector.unmatched(&named.iter()))
}

/// The text of an item, with the beginning of the List or the separator before it.
fn list_item(syntax: Syntax, object: serde_json::Value, is_first: bool) -> Result<String, CliError> {
    let before = match (syntax, is_first) {
        (Syntax::Yaml, true) => "apiVersion: v1\nitems:\n",
        (Syntax::Yaml, false) => "",
        (Syntax::Json, true) => "{\n    \"apiVersion\": \"v1\",\n    \"items\": [",
        (Syntax::Json, false) => ",",
    };
    let item = match syntax {
        Syntax::Yaml => syntax.render(&vec![object].into())?,
        Syntax::Json => syntax
            .render(&object)?
            .lines()
            .flat_map(|line| ["\n        ", line])
            .collect(),
    };
    Ok(format!("{before}{item}"))
}
