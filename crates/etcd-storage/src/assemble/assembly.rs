use std::{io, iter, path::PathBuf, thread};

use super::{
    base::{Base, write_base},
    error::Error,
    options::{AssembleOptions, Durability},
    prefetch::with_prefetch,
    progress::{OnProgress, ProgressReporter},
};
use crate::object::{Chain, Object, RestoreTarget};

/// An assembled chain whose meta pages aren't written yet.
pub(crate) struct Assembly {
    pub(super) path: PathBuf,
    pub(super) durability: Durability,
    pub(crate) base: Base,
    /// Last revision that is written.
    pub(crate) revision: i64,
}

/// Writes the chain up to the target into a new file. Every snapshot is verified to its end, even if the
/// target lies before it. After an error the file has to be deleted.
pub(crate) fn assemble(
    chain: &Chain,
    options: AssembleOptions<'_>,
    mut on_progress: OnProgress<'_>,
) -> Result<Assembly, Error> {
    let AssembleOptions {
        target, durability, ..
    } = options;
    let path = &options.file.path();
    let objects: Vec<&Object> = iter::once(&chain.base).chain(&chain.deltas).collect();
    let mut progress = ProgressReporter::new(objects.len(), &mut on_progress);
    with_prefetch(&objects, |readers| {
        let Some((object, reader)) = readers.next() else {
            return Err(Error::Stopped);
        };
        let mut base = write_base(object, reader, options, &mut progress)?;
        let Base { file, appender, .. } = &mut base;
        thread::scope(|scope| {
            // The pages of the base don't change any more, so they can be synced while others are added
            // behind them.
            let sync = (durability == Durability::Synced).then(|| scope.spawn(|| file.sync_data()));
            for (object, reader) in readers {
                appender.apply(object, reader, target, &mut progress)?;
            }
            let Some(sync) = sync else { return Ok(()) };
            let synced = sync
                .join()
                .unwrap_or_else(|_| Err(io::Error::other("the syncing thread died")));
            synced.map_err(Error::io("sync of", path))
        })?;
        let revision = base.appender.revision();
        match target {
            RestoreTarget::Revision(target) if revision < target => Err(Error::TargetNotReached {
                target,
                reached: revision,
            }),
            _ => Ok(Assembly {
                path: path.to_owned(),
                durability,
                base,
                revision,
            }),
        }
    })
}
