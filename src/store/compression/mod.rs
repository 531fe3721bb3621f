//! Compression of strings, by Zstandard with a dictionary that the node trains on its own values.
//!
//! A string is compressed when it is written, and a read expands it without a change. Compressed values never leave the
//! node: replies, snapshots, records and digests have plain bytes. So no compressed data from outside reaches the decoder.
//!
//! One dictionary is current. When it is replaced, a *sweep* converts the older strings, and each old dictionary is
//! freed with its last compressed value. The sweep goes before eviction, and a cache that becomes full waits for a needed
//! training. So all that fitted into one node also fits into another, if its dictionary is as good.
//! A restart keeps the dictionary.
//!
//! ```text
//! codec       dictionaries, and the calls of Zstandard
//! training    makes a dictionary from a sample, without the secrets in it
//! sample      draws a sample from the store, and predicts the gain of a dictionary
//! schedule    decides when to train
//! status      the modes, and the statistics
//! shared      the mode and the current dictionary of a keyspace
//! control     trains in a thread, brings new dictionaries to the shards, and sweeps in place of eviction
//! snapshot    carries dictionaries over a restart
//! values      the format of a compressed entry, and the compressed values of one database
//! hot_values  each thread's cache of the values that it reads often
//! compressor  decides for each write of one database whether to compress it
//! sweep       converts the older strings of a database
//! ```

pub(crate) mod codec;
pub(crate) mod compressor;
pub(crate) mod control;
mod hot_values;
mod sample;
mod schedule;
pub(crate) mod shared;
pub mod snapshot;
mod status;
pub(crate) mod sweep;
#[cfg(test)]
mod tests;
mod training;
pub(crate) mod values;

pub use self::status::{CompressionStats, Estimate, Mode, State};
pub use self::training::train_and_check;
pub use self::values::CompressedValue;
