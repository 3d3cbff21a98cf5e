//! Reads an event of a full snapshot's last revision from etcd, for the manifest. The next backup owner compares the
//! event with etcd's history, to prove that the snapshot is this cluster's. Without the event, it has to take a new
//! full snapshot.

use base64_simd::STANDARD as BASE64;
use etcd_client::proto::{PbEvent, PbKeyValue};
use etcd_storage::checksum::Sha256Sum;
use snapstore::manifest::LastEvent;
use tracing::debug;

use crate::{
    delta::MAX_EVENT_KEY_BYTES,
    etcd::{
        EtcdError,
        target::Target,
        watch::{Watch, is_delete},
    },
};

/// Returns an event of `revision`, or `None` if there is no usable one, or if etcd fails.
pub(super) async fn last_event(etcd: &Target, revision: i64) -> Option<LastEvent> {
    // Nothing was written yet.
    if revision <= 1 {
        return None;
    }
    let event = watch_revision(etcd, revision).await;
    event
        .inspect_err(|error| debug!(revision, %error, "the manifest gets no event"))
        .ok()
        .flatten()
}

async fn watch_revision(etcd: &Target, revision: i64) -> Result<Option<LastEvent>, EtcdError> {
    let events = Watch::all_keys(etcd, revision).await?.past_events().await?;
    Ok(choose(&events, revision))
}

/// Chooses a put of the revision if there is one, and a deletion otherwise. Checking a deletion needs the previous
/// revision too, which etcd compacts sooner.
fn choose(events: &[PbEvent], revision: i64) -> Option<LastEvent> {
    let is_usable = |kv: &&PbKeyValue| kv.mod_revision == revision && kv.key.len() <= MAX_EVENT_KEY_BYTES;
    let of_revision = || {
        events
            .iter()
            .filter_map(|event| Some((is_delete(event), event.kv.as_ref().filter(is_usable)?)))
    };
    let put = of_revision().find(|(deleted, _)| !deleted);
    let (deleted, kv) = put.or_else(|| of_revision().next())?;
    Some(LastEvent {
        key: BASE64.encode_to_string(&kv.key),
        deleted,
        version: kv.version,
        value_sha256: Sha256Sum::of(&kv.value).to_string(),
    })
}
