//! The lock types of all crates. A panic under a lock does not poison it, so other clients go on. A
//! panic may leave a shard of the keyspace half changed: `store::recovery` clears it before the
//! lock is released. Guards must never live across an await (`clippy::await_holding_lock` is
//! denied).

use std::cell::Cell;
use std::time::Duration;

/// A mutual-exclusion lock without poisoning.
pub type Mutex<T> = parking_lot::Mutex<T>;
/// The guard of a [`Mutex`].
pub type MutexGuard<'a, T> = parking_lot::MutexGuard<'a, T>;
/// A condition variable for a [`Mutex`].
pub type Condvar = parking_lot::Condvar;
/// A readers-writer lock without poisoning, for data that is read more often than changed.
pub type RwLock<T> = parking_lot::RwLock<T>;
/// The shared guard of an [`RwLock`].
pub type RwLockReadGuard<'a, T> = parking_lot::RwLockReadGuard<'a, T>;
/// The exclusive guard of an [`RwLock`].
pub type RwLockWriteGuard<'a, T> = parking_lot::RwLockWriteGuard<'a, T>;

thread_local! {
    static MAY_WAIT_FOR_SHARDS: Cell<bool> = const { Cell::new(true) };
}

/// Declares that this thread must never wait for a shard, which a client's command may hold for any
/// length of time.
pub fn forbid_waiting_for_shards() {
    MAY_WAIT_FOR_SHARDS.set(false);
}

/// Panics in a debug build if this thread has called [`forbid_waiting_for_shards`].
#[inline(always)]
pub fn debug_assert_may_wait_for_shards() {
    debug_assert!(
        MAY_WAIT_FOR_SHARDS.get(),
        "Raft and the leases never wait for a shard"
    );
}

/// A [`Mutex`] under which shards are locked. To wait for it is to wait for a shard.
#[derive(Default)]
pub struct OuterMutex<T>(Mutex<T>);

impl<T> OuterMutex<T> {
    pub fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    /// Blocks until the lock is free.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        debug_assert_may_wait_for_shards();
        self.0.lock()
    }

    /// `None` if the lock stays taken for this long.
    pub fn try_lock_for(&self, limit: Duration) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock_for(limit)
    }
}
