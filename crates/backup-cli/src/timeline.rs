//! The flags that pick one of several timelines in a store.

use etcd_backup::restore::{Purpose, Rules};

#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct TimelineArgs {
    /// The timeline to use, as `list` shows it. Needed only if the store contains several timelines and the choice is
    /// ambiguous.
    #[arg(long, value_name = "ID")]
    pub timeline: Option<String>,
    /// UID of the Etcd whose backups to use, if several Etcds have stored backups under the same prefix.
    #[arg(long, value_name = "UID")]
    pub etcd_uid: Option<String>,
}

impl TimelineArgs {
    /// The rules for the newest state.
    pub(crate) fn rules(&self, purpose: Purpose) -> Rules {
        Rules {
            timeline: self.timeline.clone(),
            ..Rules::newest(purpose, self.etcd_uid.as_deref())
        }
    }
}
