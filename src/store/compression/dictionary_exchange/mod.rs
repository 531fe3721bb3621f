//! Dictionaries and stored bytes for other processes: the next one of this server, and the other
//! members of its cluster. Both get a value as the payload of its entry, and its dictionary before.
//!
//! - `field`: the format of a dictionary
//! - `restart`: the dictionaries of a restart file
//! - `offers`: lets the nodes of a cluster converge on one dictionary

mod field;
mod offers;
mod restart;

pub use self::restart::DICTIONARY_FIELD;
pub use super::values::Dictionaries;
