//! `own`: gives folders of the node, which belong to root when they are made, to the user that the steward
//! runs as.

use std::{os::unix::fs::chown, path::PathBuf};

use anyhow::Context as _;

/// Flags of `own`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Folders whose owner is changed.
    #[arg(required = true)]
    folders: Vec<PathBuf>,
    /// Numeric ID of the new owner, used for both the user and the group.
    #[arg(long)]
    user: u32,
}

/// Changes the owner of the folders themselves, not of what is in them.
pub fn run(args: &Args) -> anyhow::Result<()> {
    for folder in &args.folders {
        file_system::unless_fixed_by_mount(chown(folder, Some(args.user), Some(args.user))).with_context(
            || {
                format!(
                    "failed to change the owner of {} to user {}",
                    folder.display(),
                    args.user
                )
            },
        )?;
    }
    Ok(())
}
