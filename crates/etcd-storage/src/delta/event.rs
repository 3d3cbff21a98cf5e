use jiff::Timestamp;

/// Most bytes of an event's key and value together. etcd accepts 1.5 MiB by default and advises against more
/// than 10. An event is held in memory, and a longer one was probably made to exhaust it.
pub const MAX_EVENT_SIZE: usize = 64 << 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EventKind {
    #[default]
    Put,
    Delete,
}

/// A change of one key, as etcd's watch reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Event {
    pub kind: EventKind,
    pub key: Vec<u8>,
    /// Empty for a delete.
    pub value: Vec<u8>,
    /// Revision in which the key was created; 0 for a delete.
    pub create_revision: i64,
    /// Revision of this change.
    pub mod_revision: i64,
    /// Number of puts since the key was created; 0 for a delete.
    pub version: i64,
    /// Id of the lease that the key is attached to; 0 for none.
    pub lease: i64,
    /// Granted TTL of that lease in seconds, if it is known.
    pub lease_ttl: Option<i64>,
    /// When the event was received; `None` if the delta has no time that can be parsed.
    pub time: Option<Timestamp>,
    /// Set if it may have been written long before it was received: not before this time.
    pub not_before: Option<Timestamp>,
}

impl Event {
    /// By how much the event changes the number of keys.
    pub fn new_keys(&self) -> i64 {
        match self.kind {
            EventKind::Put => i64::from(self.create_revision == self.mod_revision),
            EventKind::Delete => -1,
        }
    }
}
