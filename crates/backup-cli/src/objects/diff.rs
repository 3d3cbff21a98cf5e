//! `objects diff`: a unified diff of the objects' YAML at two points.

use etcd_storage::keys::Difference;
use serde_json::Value;
use similar::TextDiff;

use super::{
    SelectorArgs,
    document::{DisplayArgs, Documents, Syntax},
    selection,
};
use crate::{
    error::CliError,
    exit::Exit,
    keys::{
        printer::unreadable,
        source::{PointsArgs, SourceArgs},
    },
};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    objects: SelectorArgs,
    #[command(flatten)]
    points: PointsArgs,
    #[command(flatten)]
    display: DisplayArgs,
    #[command(flatten)]
    source: SourceArgs,
}

pub(super) async fn run(args: Args) -> Result<Exit, CliError> {
    let selector = args
        .objects
        .resolve(&args.source, Some(&args.points.from))
        .await?;
    let (differences, mut notes) = args
        .source
        .differences(selection(&selector), &args.points)
        .await?;
    let (mut documents, [earlier, later], mut count) =
        (Documents::new(&args.display), differences.revisions, 0);
    for difference in differences {
        let Difference { key, from, to } = difference.map_err(unreadable)?;
        let Some(id) = selector.registry().id(&key) else {
            continue;
        };
        let [mut from, mut to] = [from, to].map(|version| Some(documents.decode_or_describe(&id, &version?)));
        // Order matters: the later version is compared with the earlier one, whose values must not be hidden yet.
        if let Some(to) = &mut to {
            documents.protect(to, from.as_ref());
        }
        if let Some(from) = &mut from {
            documents.protect(from, None);
        }
        let (from, to) = (yaml(from.as_ref())?, yaml(to.as_ref())?);
        let [old, new] =
            [earlier, later].map(|revision| plain_text::escape_line(&format!("{id} at revision {revision}")));
        documents.print(
            &TextDiff::from_lines(&from, &to)
                .unified_diff()
                .header(&old, &new)
                .to_string(),
        )?;
        count += 1;
    }
    let summary = match count {
        0 => format!("no selected object differs{}", selector.near_names()),
        1 => "1 object differs".to_owned(),
        _ => format!("{count} objects differ"),
    };
    notes.insert(0, format!("from revision {earlier} to {later}: {summary}"));
    documents.finish(&notes).map(|()| Exit::Done)
}

fn yaml(object: Option<&Value>) -> Result<String, CliError> {
    object.map_or_else(|| Ok(String::new()), |object| Syntax::Yaml.render(object))
}
