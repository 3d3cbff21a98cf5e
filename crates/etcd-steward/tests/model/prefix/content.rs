//! The least content with which a snapshot passes the verification of a copy, and the check for lost keys.

use std::{io::Write as _, iter, rc::Rc, sync::LazyLock};

use bytes::Bytes;
use etcd_storage::{
    bolt::BulkWriter,
    checksum::Sha256Sum,
    compression::{self, Compression},
    delta::{Encoder, Event, EventKind, Format},
    mvcc::{KeyValue, RecordKey, Revision},
};
use snapstore::{SnapshotKind, SnapshotName};

use crate::state::{State, time};

/// A full snapshot may have later revisions than its name says, and its manifest counts the keys. So one serves for all.
static COMPRESSED: LazyLock<Vec<Bytes>> = LazyLock::new(|| {
    Compression::ALL
        .map(|compression| compress(&database(), compression))
        .into()
});

fn database() -> Vec<u8> {
    let key = RecordKey {
        revision: Revision {
            main: 1 << 50,
            sub: 0,
        },
        tombstone: false,
    };
    let record = KeyValue {
        key: b"key",
        ..KeyValue::default()
    };
    let (mut before, mut after) = (Vec::new(), Vec::new());
    record.encode_around_value(&mut before, &mut after);
    let mut writer = BulkWriter::new(Vec::new(), 1024);
    writer.bucket(b"key", 0, 100).unwrap();
    writer.put(key.bytes().as_ref(), &[&before, &after]).unwrap();
    writer.bucket(b"meta", 0, 100).unwrap();
    let (pages, layout) = writer.finish().unwrap();
    let mut database = [layout.head(), pages].concat();
    database.extend(Sha256Sum::of(&database).0);
    database
}

/// The content of the snapshot that ends with `last`.
pub(super) fn of(name: &SnapshotName, last: &Rc<State>) -> Bytes {
    if name.kind == SnapshotKind::Full {
        let at = Compression::ALL
            .iter()
            .position(|known| *known == name.compression);
        return COMPRESSED[at.unwrap()].clone();
    }
    let states: Vec<_> = last
        .history()
        .take_while(|state| state.revision >= name.start_revision)
        .collect();
    let format = if name.is_packed {
        Format::Binary
    } else {
        Format::Json
    };
    let mut encoder = Encoder::with_format(format, Vec::new());
    for state in states.into_iter().rev() {
        let added = state.keys - state.previous.as_ref().unwrap().keys;
        let event = Event {
            kind: if added < 0 {
                EventKind::Delete
            } else {
                EventKind::Put
            },
            key: b"key".to_vec(),
            create_revision: if added > 0 { state.revision } else { 0 },
            mod_revision: state.revision,
            time: Some(time(state.time)),
            ..Event::default()
        };
        for event in iter::repeat_n(&event, usize::try_from(added.abs().max(1)).unwrap()) {
            encoder.push(event).unwrap();
        }
    }
    compress(&encoder.finish().unwrap().0, name.compression)
}

fn compress(content: &[u8], compression: Compression) -> Bytes {
    let mut encoder = compression::Encoder::new(compression, Vec::new(), 1);
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap().into()
}
