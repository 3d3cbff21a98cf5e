//! What kind of data is on a member's volume, as the members' stewards tell one another while they start.

use bootstrap_decision::facts::VolumeContents;
use snapstore::lineage::Lineage;
use tokio::sync::watch;

/// How far the data on a volume reaches. Unknown values are 0.
#[derive(Debug, Clone, Default)]
pub struct DataPosition {
    pub applied_index: u64,
    /// The last revision of the database, if that is intact.
    pub revision: i64,
    /// The highest revision that intact data can have once its log is applied.
    pub reachable_revision: i64,
    /// The lineage of the cluster that the volume was last used for.
    pub lineage: Lineage,
}

/// The contents of this member's volume: written by the bootstrap, read by the API that other members'
/// stewards ask.
#[derive(Debug, Clone, Default)]
pub struct OwnVolumeContents(watch::Sender<(VolumeContents, DataPosition)>);

impl OwnVolumeContents {
    pub fn get(&self) -> VolumeContents {
        self.get_with_position().0
    }

    pub fn get_with_position(&self) -> (VolumeContents, DataPosition) {
        self.0.borrow().clone()
    }

    pub fn set(&self, contents: VolumeContents) {
        self.set_with_position(contents, DataPosition::default());
    }

    pub fn set_with_position(&self, contents: VolumeContents, position: DataPosition) {
        self.0.send_replace((contents, position));
    }
}
