//! Command flags. The names and their order are Redis's, the values are not.

/// A set of command flags.
pub type Flags = u32;

/// May change the data set.
pub const WRITE: Flags = 1 << 0;
/// Reads keys and changes none.
pub const READONLY: Flags = 1 << 1;
/// May use more memory. Rejected if `maxmemory` is reached and no key can be evicted.
pub const DENYOOM: Flags = 1 << 2;
/// Administrative. MONITOR omits it; its categories include `@admin` and `@dangerous`.
pub const ADMIN: Flags = 1 << 3;
/// Publishes, or changes subscriptions.
pub const PUBSUB: Flags = 1 << 4;
/// Not allowed in scripts.
pub const NOSCRIPT: Flags = 1 << 5;
/// May block the client.
pub const BLOCKING: Flags = 1 << 6;
/// Allowed while data is being loaded.
pub const LOADING: Flags = 1 << 7;
/// Allowed on a node whose data may be stale.
pub const STALE: Flags = 1 << 8;
/// Omitted by MONITOR.
pub(crate) const SKIP_MONITOR: Flags = 1 << 9;
/// Omitted by SLOWLOG.
pub(crate) const SKIP_SLOWLOG: Flags = 1 << 10;
/// Served without ASKING in a slot that is in Redis's state IMPORTING.
pub const ASKING: Flags = 1 << 11;
/// Constant or logarithmic time.
pub const FAST: Flags = 1 << 12;
/// Allowed before authentication.
pub(crate) const NO_AUTH: Flags = 1 << 13;
/// Publishes without writing, so CLIENT PAUSE WRITE holds it back. As in Redis, COMMAND does not
/// print it.
pub(crate) const MAY_REPLICATE: Flags = 1 << 14;
/// Keys are optional.
pub const NO_MANDATORY_KEYS: Flags = 1 << 15;
/// Rejected while a replica loads data in the background.
pub(crate) const NO_ASYNC_LOADING: Flags = 1 << 16;
/// Not allowed in MULTI.
pub(crate) const NO_MULTI: Flags = 1 << 17;
/// First, last and step do not find all keys. Derived by [`finish`](super::SpecBuilder::finish).
pub const MOVABLEKEYS: Flags = 1 << 18;
/// Allowed while a script exceeds its time limit.
pub(crate) const ALLOW_BUSY: Flags = 1 << 19;

/// Printed names of the flags, in the order of COMMAND.
pub const FLAG_NAMES: &[(Flags, &str)] = &[
    (WRITE, "write"),
    (READONLY, "readonly"),
    (DENYOOM, "denyoom"),
    (ADMIN, "admin"),
    (PUBSUB, "pubsub"),
    (NOSCRIPT, "noscript"),
    (BLOCKING, "blocking"),
    (LOADING, "loading"),
    (STALE, "stale"),
    (SKIP_MONITOR, "skip_monitor"),
    (SKIP_SLOWLOG, "skip_slowlog"),
    (ASKING, "asking"),
    (FAST, "fast"),
    (NO_AUTH, "no_auth"),
    (NO_MANDATORY_KEYS, "no_mandatory_keys"),
    (NO_ASYNC_LOADING, "no_async_loading"),
    (NO_MULTI, "no_multi"),
    (MOVABLEKEYS, "movablekeys"),
    (ALLOW_BUSY, "allow_busy"),
];
