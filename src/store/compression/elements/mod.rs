//! Compression of the [elements](crate::value::compressed) of lists, and of hashes that are not
//! compressed as a whole.
//!
//! Edits store plain elements, and the sweep converts them. So a job that leaves its queue soon is
//! never compressed. A collection that arrives as a whole is converted at once, and a large one
//! [while it arrives](arrival).

pub mod arrival;
pub(super) mod converter;
mod dictionaries;
