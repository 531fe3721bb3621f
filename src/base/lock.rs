//! The lock types of all crates. A panic under a lock does not poison it, so other clients go on. A
//! panic may leave a shard of the keyspace half changed: `store::recovery` clears it before the
//! lock is released. Guards must never live across an await (`clippy::await_holding_lock` is
//! denied).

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
