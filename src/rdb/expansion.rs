//! The memory that a payload's compressed strings will need, found without decompressing them. LZF
//! expands up to 88 times.
//!
//! A malformed payload is counted up to its fault, where decoding ends, too.

use crate::skip;
use larder_store::value::rdb::{RdbReader, opcode};

/// The decompressed bytes of a DUMP payload.
pub fn of_value(payload: &[u8]) -> usize {
    let mut reader = RdbReader::new(payload);
    if let Ok(kind) = reader.byte() {
        // The decoder reports a fault.
        let _ = skip::value(&mut reader, kind);
    }
    reader.skipped_decompressed_bytes()
}

/// The decompressed bytes of a FUNCTION DUMP payload.
pub fn of_functions(payload: &[u8]) -> usize {
    let mut reader = RdbReader::new(payload);
    while reader.byte() == Ok(opcode::FUNCTION) && reader.skip_string().is_ok() {}
    reader.skipped_decompressed_bytes()
}
