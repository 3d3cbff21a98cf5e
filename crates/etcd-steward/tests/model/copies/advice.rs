//! Follows the advice of a refusal, which has to give the state that it names.

use std::rc::Rc;

use anyhow::{Context as _, Result, bail, ensure};
use etcd_backup::{
    etcd::hex_id,
    key_counts::{LastGood, WayBack},
    restore::{Collapse, Refusal, RestorePoint, Rules},
};
use snapstore::timeline::Undecided;

use super::{Seen, keys::Reader};
use crate::{prefix::folder::Folder, state::State};

/// Picks each timeline that is offered with a state, and returns what these give.
pub(super) async fn follow_choices(
    folder: &Folder,
    reader: &Reader,
    undecided: &Undecided,
) -> Result<Vec<Rc<State>>> {
    let mut given = Vec::new();
    for choice in &undecided.choices {
        let Some(newest) = choice.newest.as_ref().filter(|_| choice.first_revision.is_some()) else {
            continue;
        };
        let named = Rc::clone(&folder.taken(newest).last);
        let rules = Rules {
            timeline: Some(choice.id.clone()),
            // The advice about lost keys is followed apart from this.
            has_consent: true,
            ..Rules::default()
        };
        let mut restored = folder.restore(&reader.keyring, rules).await?;
        // A snapshot that lacks its manifest may stop the timeline. The advice offers the snapshot's name as well.
        if restored.as_ref().is_err_and(Refusal::is_damage) && has_snapshot_without_manifest(folder) {
            restored = folder
                .restore(&reader.keyring, by_name(newest.to_string()))
                .await?;
        }
        match restored {
            Ok(restored) => {
                ensure!(
                    restored.includes(&named),
                    "a choice gives another state than it names: {restored:?} for {choice}"
                );
                given.push(restored);
            }
            Err(refusal) if folder.reaches(&named, reader.since) => {
                bail!("a choice is refused: {choice}: {refusal}")
            }
            Err(_) => {}
        }
    }
    Ok(given)
}

/// Restores the last good state, which has to be one of `good` if the store has any, and the newest state anyway.
pub(super) async fn follow_collapse(
    folder: &Folder,
    reader: &Reader,
    collapse: &Collapse,
    good: &[Rc<State>],
) -> Result<Option<Seen>> {
    follow_name(folder, reader, &collapse.newest).await?;
    let LastGood {
        timeline,
        revision,
        way,
    } = &collapse.last_good;
    let reachable = good.iter().find(|good| folder.reaches(good, reader.since));
    let restored = match way {
        WayBack::Snapshot(snapshot) => follow_name(folder, reader, snapshot)
            .await
            .with_context(|| format!("the last good snapshot fails: {collapse}"))?,
        WayBack::TimelineAndRevision => {
            let rules = Rules {
                timeline: Some(timeline.clone()),
                point: RestorePoint::Revision(*revision),
                ..Rules::default()
            };
            let restored = folder.restore(&reader.keyring, rules).await?;
            Some(restored.with_context(|| format!("the last good revision is refused: {collapse}"))?)
        }
        WayBack::NotInStore => {
            let present = reachable.filter(|good| hex_id(good.cluster) == *timeline);
            ensure!(
                present.is_none(),
                "the last good state is said to be elsewhere: {present:?}: {collapse}"
            );
            None
        }
    };
    let Some(restored) = restored else {
        return Ok(None);
    };
    ensure!(
        hex_id(restored.cluster) == *timeline && restored.revision == *revision,
        "the last good point gives another state: {restored:?}: {collapse}"
    );
    // A store that lacks the end of the good timeline can only offer what it has of it.
    let is_good = |good: &Rc<State>| {
        good.content == restored.content || (good.includes(&restored) && !folder.reaches(good, reader.since))
    };
    ensure!(
        reachable.is_none() || good.iter().any(is_good),
        "the advice leads to another than the last good state: {restored:?}, not {reachable:?}: {collapse}"
    );
    Ok(Some(Seen::FollowedLastGood))
}

/// Restores the snapshot that an advice names. `None` if the reader has to fetch an earlier signing key for that.
pub(super) async fn follow_name(folder: &Folder, reader: &Reader, name: &str) -> Result<Option<Rc<State>>> {
    let named = folder.taken(&name.parse()?);
    if named.at < reader.since {
        return Ok(None);
    }
    let restored = folder.restore(&reader.keyring, by_name(name.to_owned())).await?;
    let restored = restored.with_context(|| format!("an advised snapshot is refused: {name}"))?;
    ensure!(
        restored.content == named.last.content,
        "an advised snapshot gives another state: {restored:?} for {name}"
    );
    Ok(Some(restored))
}

fn by_name(snapshot: String) -> Rules {
    Rules {
        point: RestorePoint::Snapshot(snapshot),
        ..Rules::default()
    }
}

fn has_snapshot_without_manifest(folder: &Folder) -> bool {
    let paths = folder.bucket.paths();
    let mut taken = paths.iter().filter_map(|path| folder.taken_at(path));
    taken.any(|taken| !folder.bucket.has(&taken.manifest_path()))
}
