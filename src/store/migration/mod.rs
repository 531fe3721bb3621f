//! Slot migration: copies slots from their source to their target node while clients go on writing.
//!
//! ```text
//! export       source side: scan and dirty keys
//! encode       entries as records
//! import       target side: applies records to hidden slots
//! slots        hides, shows and purges whole slots
//! dirty_keys   keys that changed and must be sent again
//! removals     absent keys that an old copy of the slots at the target may still have
//! send_buffer  queue of encoded records
//! wire         format of a record
//! ```

pub mod dirty_keys;
pub mod encode;
pub mod export;
pub mod import;
pub mod removals;
pub mod send_buffer;
pub mod slots;
#[cfg(test)]
pub(super) mod tests;
pub mod wire;
