//! Values in Redis's RDB format: a type byte and a body. Used by DUMP, RESTORE, snapshots and slot
//! migration.
//!
//! ```text
//! write         encodes values for Redis 7.0 and later, for Valkey, or for other nodes
//! read          decodes every format that Redis ever wrote
//! streams       streams with their consumer groups
//! ziplist       packed encodings older than listpacks
//! lzf           compressed strings
//! chunked       large collections in parts
//! stepwise      large collections as one value, encoded in several steps
//! delta         changes of collections that other nodes have
//! list_delta    parts and changes of lists
//! stream_delta  parts and changes of streams
//! ```
//!
//! Input is untrusted. Every length and packed encoding is validated, and nothing panics. A length
//! allocates no memory before its bytes are present. [`DECOMPRESSED_MAX_BYTES`] limits
//! decompression.

mod chunked;
mod delta;
mod list_delta;
mod lzf;
mod read;
mod stepwise;
pub(crate) mod stream_delta;
pub(crate) mod streams;
mod write;
mod ziplist;

pub use crate::value::rdb::chunked::{PartStart, append_part, encode_part, needs_parts};
pub(crate) use crate::value::rdb::chunked::{expand, merge};
pub use crate::value::rdb::delta::{CollectionDelta, PartSize, encode_delta};
pub use read::{DECOMPRESSED_MAX_BYTES, MalformedValue, RdbReader, decode, decode_body};
pub(crate) use read::{KnownDictionaries, decode_stored, require};
pub use stepwise::{StepStart, encode_step};
pub use streams::stream_end;
pub use write::{encode, encode_fields_with_ttls, put_length, put_string as put_text};

/// The readers that must understand the encoded value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// Redis 7.0 and later, and Valkey. Only Redis 7.4 and later read hashes with field TTLs.
    #[default]
    Redis,
    /// The same, but only Valkey 9 and later read hashes with field TTLs.
    Valkey,
    /// As these two, with LZF for the strings that shrink (`rdbcompression yes`).
    RedisLzf,
    ValkeyLzf,
    /// Nodes of this version and later; encodes without any loss.
    Internal,
    /// The same, for a reader that has some dictionaries: one bit for each of their numbers. Their
    /// elements stay compressed.
    Stored(u8),
}

/// Type byte of a body (`RDB_TYPE_…` in Redis).
pub mod kind {
    pub const STRING: u8 = 0;
    pub const LIST: u8 = 1;
    pub const SET: u8 = 2;
    /// Scores as text.
    pub const ZSET: u8 = 3;
    pub const HASH: u8 = 4;
    /// Scores as binary doubles.
    pub const ZSET_2: u8 = 5;
    /// A value of a module, which only the module can decode.
    pub const MODULE: u8 = 7;
    pub const HASH_ZIPMAP: u8 = 9;
    pub(crate) const LIST_ZIPLIST: u8 = 10;
    pub(crate) const SET_INTSET: u8 = 11;
    pub(crate) const ZSET_ZIPLIST: u8 = 12;
    pub(crate) const HASH_ZIPLIST: u8 = 13;
    /// Sequence of ziplists.
    pub const LIST_QUICKLIST: u8 = 14;
    /// Streams of Redis 5 and 6.
    pub const STREAM_LISTPACKS: u8 = 15;
    pub(crate) const HASH_LISTPACK: u8 = 16;
    pub(crate) const ZSET_LISTPACK: u8 = 17;
    /// Sequence of listpacks and single elements.
    pub const LIST_QUICKLIST_2: u8 = 18;
    /// Streams of Redis 7.0: with first and greatest deleted ID, and the number of entries added.
    pub const STREAM_LISTPACKS_2: u8 = 19;
    pub(crate) const SET_LISTPACK: u8 = 20;
    /// Streams of Redis 7.2: consumers have both a seen and an active time.
    pub const STREAM_LISTPACKS_3: u8 = 21;
    /// Fields and values with TTLs, as Valkey 9 writes them. Release candidates of Redis 7.4 used
    /// this number, too.
    pub const VALKEY_HASH: u8 = 22;
    /// Fields and values with TTLs.
    pub const HASH_METADATA: u8 = 24;
    /// Listpack of field, value, expiration time.
    pub const HASH_LISTPACK_EX: u8 = 25;
    /// Streams of Redis 8.6: with the IDs of idempotent producers.
    pub const STREAM_LISTPACKS_4: u8 = 26;
    /// Streams of Redis 8.8: with pending entries that have no consumer.
    pub const STREAM_LISTPACKS_5: u8 = 27;
    /// Arrays of Redis 8.8, which Larder lacks.
    pub const ARRAY: u8 = 28;
    /// Part of a stream, not a complete value; sent between nodes only. Larder's own types lie
    /// above the types and below the opcodes of Redis.
    pub(crate) const STREAM_PART: u8 = 200;
    /// Changes of a list, sent between nodes only.
    pub(crate) const LIST_EDIT: u8 = 201;
    /// A compressed string or hash as the store has it, in a restart file only.
    pub const COMPRESSED: u8 = 202;

    /// Whether a type is one of a list or hash of any size, whose elements Larder may compress.
    pub fn is_list_or_hash(kind: u8) -> bool {
        matches!(
            kind,
            LIST_QUICKLIST | LIST_QUICKLIST_2 | HASH | VALKEY_HASH | HASH_METADATA
        )
    }

    /// Whether a type is one of a hash with field TTLs.
    pub fn has_field_ttls(kind: u8) -> bool {
        matches!(kind, VALKEY_HASH | HASH_METADATA | HASH_LISTPACK_EX)
    }
}

/// Bytes of an RDB file that begin other items than keys (`RDB_OPCODE_…` in Redis).
pub mod opcode {
    /// The next key was edited, and stays plain. Only Larder's restart file has this.
    pub const RAW: u8 = 203;
    /// Last access of the next key in Unix ms. Only Larder's restart file has this.
    pub const ACCESSED_MS: u8 = 204;
    /// Sizes of a slot, as a hint for the reader.
    pub const SLOT_INFO: u8 = 244;
    /// Source of a function library.
    pub const FUNCTION: u8 = 245;
    /// Data of a module that belongs to no key.
    pub const MODULE_AUX: u8 = 247;
    /// Seconds since the last access of the next key.
    pub const IDLE: u8 = 248;
    /// LFU counter of the next key.
    pub const FREQUENCY: u8 = 249;
    /// A name and a value. Readers ignore unknown names.
    pub const AUX: u8 = 250;
    /// Sizes of a database, as a hint for the reader.
    pub const RESIZE_DB: u8 = 251;
    /// Expiration of the next key in Unix ms.
    pub const EXPIRY_MS: u8 = 252;
    /// Expiration of the next key in Unix seconds, up to Redis 2.4.
    pub const EXPIRY_SECONDS: u8 = 253;
    /// Database of the following keys.
    pub const SELECT_DB: u8 = 254;
    /// End of the file, before its checksum.
    pub const END: u8 = 255;
}

/// First byte of a length.
mod mark {
    /// The two highest bits, which select the format.
    pub(crate) const KIND: u8 = 0b1100_0000;
    /// The other six bits are the length.
    pub(crate) const SIX_BITS: u8 = 0;
    /// The other six bits and the next byte are the length, big-endian.
    pub(crate) const FOURTEEN_BITS: u8 = 0b0100_0000;
    /// Four bytes follow, big-endian.
    pub(crate) const FOUR_BYTES: u8 = 0x80;
    /// Eight bytes follow, big-endian.
    pub(crate) const EIGHT_BYTES: u8 = 0x81;
    /// The other six bits select an encoding of [`string`](super::string).
    pub(crate) const ENCODED: u8 = 0b1100_0000;
}

/// Special encodings of strings.
mod string {
    pub(crate) const INT8: u8 = 0;
    pub(crate) const INT16: u8 = 1;
    pub(crate) const INT32: u8 = 2;
    pub(crate) const LZF: u8 = 3;
    /// A compressed element, for Larder only: as LZF, and after both lengths the number of its
    /// dictionary.
    pub(crate) const STORED: u8 = 63;
}

/// Format of a quicklist node.
pub mod container {
    /// A single element.
    pub(crate) const PLAIN: u64 = 1;
    pub(crate) const PACKED: u64 = 2;
    /// A number of strings, of which some are compressed elements. Only Larder has this.
    pub const ELEMENTS: u64 = 63;
}

/// The first RDB version that supports the type of `body`. DUMP appends it to the payload.
pub fn version_of(body: &[u8]) -> u16 {
    match body.first() {
        Some(&kind::VALKEY_HASH) => VALKEY_VERSION,
        Some(&(kind::HASH_METADATA | kind::HASH_LISTPACK_EX)) => 12,
        Some(&(kind::SET_LISTPACK | kind::STREAM_LISTPACKS_3)) => 11,
        _ => 10,
    }
}

/// The RDB version of Valkey 9, which has left the lower numbers to Redis.
pub const VALKEY_VERSION: u16 = 80;

#[cfg(test)]
mod tests;
