//! Redis's RDB format, as files and as DUMP payloads. It reads the files of Redis 2.8 to 8.8 and of
//! Valkey, and writes those of Redis 7.0, Redis 7.4 and Valkey 9. The encoding of a single value is
//! in `src/store/value/rdb`.
//!
//! All input is untrusted: no function panics, and a length allocates no memory before its bytes
//! are present.
//!
//! ```text
//! item           one item of a file: a key, a function library, an auxiliary field
//! skip           finds the end of a value without decoding it
//! skipped        counts the keys that a reader leaves out
//! reader         the items of a stream of bytes, and its checksum
//! part           a part of a large collection, as that reader gives it
//! file           the items of a file, whose long values are not held
//! version        the RDB versions that Larder writes
//! writer         writes a file in sections with checksums
//! section        finds and verifies these sections
//! restart        the compressed values of Larder's restart file
//! value_dump     payload of DUMP and RESTORE
//! function_dump  payload of FUNCTION DUMP and FUNCTION RESTORE
//! expansion      the decompressed size of these payloads
//! ```
#![warn(unreachable_pub)]

pub mod expansion;
pub mod file;
pub mod function_dump;
pub mod item;
pub mod part;
pub mod reader;
pub mod restart;
pub mod section;
mod skip;
pub mod skipped;
#[cfg(test)]
mod tests;
pub mod value_dump;
pub mod version;
pub mod writer;
