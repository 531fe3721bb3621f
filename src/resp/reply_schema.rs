//! Reply schemas: the possible replies of a command, as `const` data in its specification. Tests
//! check every reply against them.
//!
//! One schema covers both protocol versions. In RESP2, a map is a flat array, a set an array, a
//! double its text, a boolean 0 or 1, and verbatim text a bulk string. Errors are always allowed
//! and not part of a schema.

/// The schema of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schema {
    /// `+OK`
    Ok,
    /// Any simple string.
    Simple,
    /// A particular simple string.
    Exactly(&'static str),
    Integer,
    Bulk,
    BulkOrNull,
    /// Null of any type.
    Null,
    /// Any number of elements of one schema.
    Array(&'static Schema),
    ArrayOrNull(&'static Schema),
    /// Exactly these elements.
    Tuple(&'static [Schema]),
    /// Keys and values; a flat array in RESP2.
    Map(&'static Schema, &'static Schema),
    /// An array in RESP2.
    Set(&'static Schema),
    /// A push message of exactly these elements; an array in RESP2.
    Push(&'static [Schema]),
    /// Its text in RESP2.
    Double,
    DoubleOrNull,
    /// 0 or 1 in RESP2.
    Boolean,
    /// A bulk string in RESP2.
    Verbatim,
    OneOf(&'static [Schema]),
    Any,
    /// The command returns only errors.
    Nothing,
}
