//! Keyspace events that only the store can detect: creation, expiration and eviction of keys, and
//! expiration of hash fields.
//!
//! They are recorded only while enabled. Commands take their events under the shard's lock. Events
//! of background work wait in the shard for its next command or the next maintenance tick, so
//! events of a key keep their order.

/// A change of a key that the store itself detects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyEvent {
    New,
    Expired,
    Evicted,
    /// Fields of the hash expired.
    FieldsExpired,
    /// The last field of the hash expired, which removed the key.
    LastFieldExpired,
}

/// An event and its key.
pub(crate) type KeyEventWithKey = (KeyEvent, Box<[u8]>);

/// An event in one of the databases of a shard.
#[derive(Debug)]
pub struct ShardEvent {
    pub db: usize,
    pub kind: KeyEvent,
    pub key: Box<[u8]>,
}

/// Events of one database in one shard that wait for delivery. Beyond that, all but the latest half
/// are dropped.
pub(super) const PENDING_EVENTS_MAX: usize = 16 * 1024;
