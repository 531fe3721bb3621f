//! Client libraries and tools against clusters of server processes.

mod availability;
mod callers;
mod full_caches;
mod load;
mod other_languages;
mod rust;
mod sentinel;
#[path = "../../support/mod.rs"]
mod support;
