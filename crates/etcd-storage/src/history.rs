//! Reads the end of a database's history as the events that a watch would have reported.

use std::{collections::HashMap, io};

use prost::Message as _;

use crate::{
    bolt::{self, Db},
    delta::{Event, EventKind},
    mvcc::{KeyValue, RecordKey, Revision},
    raftpb::Lease,
    schema::bucket,
};

/// Calls `each` with the events from revision `first` on. They have no times.
pub(crate) fn for_each_event<E: From<io::Error>>(
    db: &Db,
    first: i64,
    mut each: impl FnMut(Event) -> Result<(), E>,
) -> Result<(), E> {
    let Some(records) = db.bucket(bucket::KEY).map_err(io::Error::other)? else {
        return Ok(());
    };
    let ttls = lease_ttls(db).map_err(io::Error::other)?;
    let mut cursor = records.cursor(db);
    let start = RecordKey::put(Revision { main: first, sub: 0 }).bytes();
    cursor.skip_to_leaf_of(start.as_ref()).map_err(io::Error::other)?;
    while let Some(entry) = cursor.next_entry().map_err(io::Error::other)? {
        let parsed = RecordKey::parse(entry.key).zip(KeyValue::parse(entry.value));
        let (key, record) = parsed.ok_or_else(|| {
            io::Error::other(
                "the database's bucket `key` contains an entry that isn't an etcd key-value record",
            )
        })?;
        if key.revision.main < first {
            continue;
        }
        each(Event {
            kind: if key.tombstone {
                EventKind::Delete
            } else {
                EventKind::Put
            },
            key: record.key.to_vec(),
            value: record.value.to_vec(),
            create_revision: record.create_revision,
            mod_revision: key.revision.main,
            version: record.version,
            lease: record.lease,
            lease_ttl: ttls.get(&record.lease).copied(),
            ..Event::default()
        })?;
    }
    Ok(())
}

/// The granted TTL of each lease, by its ID.
fn lease_ttls(db: &Db) -> Result<HashMap<i64, i64>, bolt::Error> {
    let mut ttls = HashMap::new();
    if let Some(leases) = db.bucket(bucket::LEASE)? {
        let mut cursor = leases.cursor(db);
        while let Some(entry) = cursor.next_entry()? {
            ttls.extend(Lease::decode(entry.value).map(|lease| (lease.id, lease.ttl)));
        }
    }
    Ok(ttls)
}
