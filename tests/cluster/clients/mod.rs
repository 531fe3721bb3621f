//! Client libraries and tools against clusters of server processes.

mod availability;
pub mod callers;
mod frozen_host;
mod full_caches;
pub mod load;
mod other_languages;
mod rust;
mod sentinel;
