//! Compression of strings, hashes and lists, by Zstandard with a dictionary that the node trains on
//! its own values.
//!
//! While the room is needed, a value is compressed when it is written. A read expands it without a
//! change. Replies, RDB files and digests have plain bytes. Only the restart file, and the records
//! for a node with the same dictionary, have the stored ones. So no compressed data from a client
//! reaches the decoder.
//!
//! One dictionary is current. When it is replaced, a *sweep* converts the older values, and each
//! old dictionary is freed with its last compressed value. The sweep goes before eviction, and a
//! cache that becomes full waits for a needed training.
//!
//! ```text
//! codec                dictionaries, and the calls of Zstandard
//! training             makes a dictionary from a sample, without the secrets in it
//! sample               draws a sample from the store, and predicts the gain of a dictionary
//! schedule             decides when to train
//! status               the modes, and the statistics
//! shared               the mode and the current dictionary of a keyspace
//! control              trains in a thread, and brings new dictionaries to the shards
//! room                 decides when the room is needed, and sweeps in place of eviction
//! lifetime             ends a dictionary that is old, or whose values have gone
//! obstacles            estimates the memory that does not shrink, by its reason
//! dictionary_exchange  carries dictionaries over a restart, and to the other nodes of a cluster
//! values               the format of a compressed entry, and the compressed values of one database
//! elements             compresses the elements of lists and of large hashes one by one
//! hot_values           each thread's cache of the values that it reads often
//! compressor           decides for each write of one database whether to compress it
//! sweep                converts the older values of a database
//! ```

pub(crate) mod codec;
pub(crate) mod compressor;
pub(crate) mod control;
pub mod dictionary_exchange;
pub mod elements;
mod hot_values;
mod lifetime;
pub mod obstacles;
mod room;
mod sample;
mod schedule;
pub(crate) mod shared;
mod status;
pub(crate) mod sweep;
#[cfg(test)]
pub(crate) mod tests;
mod training;
pub(crate) mod values;

pub use self::codec::{BLOCK_BYTES_MAX, Dictionary, DictionaryName, STRING_BYTES_MAX};
pub use self::status::{CompressionStats, Estimate, Mode, State};
pub use self::training::train_and_check;
pub use self::values::{CompressedValue, DetachedValue};
