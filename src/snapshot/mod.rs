//! Layer 2: the format of RDB files. It reads those of Redis 2.8 to 8.8 and of Valkey, and writes those of Redis 7.0.
//!
//! All input is untrusted: no function panics, and a length allocates no memory before its bytes are present.
//!
//! ```text
//! item     one item of a file: a key, a function library, an auxiliary field
//! skip     finds the end of a value without decoding it
//! skipped  counts the keys that a reader leaves out
//! reader   the items of a stream of bytes, and its checksum
//! writer   writes a file in sections with checksums
//! section  finds and verifies these sections
//! ```

pub mod item;
pub mod reader;
pub mod section;
mod skip;
pub mod skipped;
#[cfg(test)]
mod tests;
pub mod writer;
