//! Client libraries and tools against clusters of server processes.

mod availability;
pub mod callers;
mod full_caches;
pub mod load;
mod other_languages;
mod rust;
mod sentinel;
