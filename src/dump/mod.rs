//! Layer 2: DUMP payloads, encoded and decoded in memory. No files, no sockets.
//!
//! ```text
//! value_dump     payload of DUMP and RESTORE
//! function_dump  payload of FUNCTION DUMP and FUNCTION RESTORE
//! ```

pub mod function_dump;
pub mod value_dump;
