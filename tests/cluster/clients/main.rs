//! Client libraries and tools against clusters of server processes.

use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

mod availability;
mod callers;
mod full_caches;
mod load;
mod other_languages;
mod rust;
#[path = "../../support/mod.rs"]
mod support;

/// Held for writing by a test that limits the duration of calls, so that no other test takes its processor time.
static TURN: RwLock<()> = RwLock::new(());

fn shared_turn() -> RwLockReadGuard<'static, ()> {
    TURN.read().unwrap_or_else(PoisonError::into_inner)
}

fn exclusive_turn() -> RwLockWriteGuard<'static, ()> {
    TURN.write().unwrap_or_else(PoisonError::into_inner)
}
