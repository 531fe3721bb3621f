//! Prefetch for pipelined requests: hashes their keys and loads index and entries into the CPU cache.
//!
//! A batch then waits for memory once, not once per key. The hashes are kept, so hashing ahead costs
//! nothing.
//!
//! Keys are identified by address, which requires an unchanged input buffer. Call [`Lookahead::clear`] before
//! using another one, or another database.

use crate::base::slot::Slot;
use crate::resp::peek::{self, ArgumentPositions};
use crate::store::index::prefetch::{PrefetchDepth, PrefetchTarget};
use crate::store::key::Key;
use crate::store::keyspace::Keyspace;
use crate::store::value::hash_table::element_hash;

/// Requests per batch, about as many as the cache lines that a core can load at once.
const REQUESTS_MAX: usize = 16;
/// Position of the key; for scripts, it follows the body and the number of keys.
const KEY_AT: usize = 1;
const SCRIPT_KEY_AT: usize = 3;
/// Position of the element to look up in a collection.
const MEMBER_AT: usize = 2;

/// Prefetched keys of the requests that follow.
#[derive(Debug, Default)]
pub struct Lookahead {
    keys: Vec<HashedKey>,
    targets: Vec<PrefetchTarget>,
    next_key: usize,
    depth: PrefetchDepth,
    is_script: bool,
    /// The last two requests from other connections, newest first, with their databases.
    in_flight: [Option<(usize, PrefetchTarget)>; 2],
}

#[derive(Clone, Copy, Debug)]
struct HashedKey {
    address: usize,
    length: usize,
    slot: Slot,
}

impl Lookahead {
    /// Drops all keys; the allocations stay for the next pipeline.
    #[inline]
    pub fn clear(&mut self) {
        self.keys.clear();
        self.targets.clear();
        self.next_key = 0;
    }

    /// Guesses from the running command what the next ones access, because pipelines usually repeat commands.
    #[inline]
    pub fn hint(&mut self, depth: PrefetchDepth, is_script: bool) {
        self.depth = depth;
        self.is_script = is_script;
    }

    /// Prefetches for the requests at the start of `input`. Returns the number of bytes parsed, at least 1.
    pub fn prefetch_batch(&mut self, keyspace: &Keyspace, db: usize, input: &[u8]) -> usize {
        self.clear();
        let wanted = self.argument_positions();
        let Self { keys, targets, depth, .. } = self;
        let shard_map = keyspace.map_of(db);
        let with_member = *depth == PrefetchDepth::Member;
        let end = peek::peek_arguments(input, REQUESTS_MAX, wanted, |argument, member| {
            let Key { slot, shard, hashed, .. } = shard_map.key(argument);
            keys.push(HashedKey { address: argument.as_ptr().addr(), length: argument.len(), slot });
            targets.push(PrefetchTarget::new(
                shard,
                hashed,
                if with_member { element_hash(member) } else { 0 },
            ));
        });
        keyspace.prefetch_batch(db, targets, *depth);
        end.max(1)
    }

    /// Guesses the positions of key and element in the next requests.
    #[inline]
    fn argument_positions(&self) -> ArgumentPositions {
        ArgumentPositions { first: if self.is_script { SCRIPT_KEY_AT } else { KEY_AT }, second: MEMBER_AT }
    }

    /// Starts the prefetch for a request that runs later, and continues earlier ones. Drops the hash, because
    /// many requests may run in between.
    #[inline]
    pub fn prefetch_one(&mut self, keyspace: &Keyspace, db: usize, input: &[u8]) {
        let mut target = None;
        peek::peek_arguments(input, 1, self.argument_positions(), |argument, _| {
            let Key { shard, hashed, .. } = keyspace.map_of(db).key(argument);
            target = Some((db, PrefetchTarget::new(shard, hashed, 0)));
        });
        self.advance(keyspace, target);
    }

    /// Continues earlier prefetches, if there are any.
    #[inline]
    pub fn continue_prefetch(&mut self, keyspace: &Keyspace) {
        if self.in_flight.iter().any(Option::is_some) {
            self.advance(keyspace, None);
        }
    }

    /// Each step loads the cache line that the next step needs. Other connections are read in between.
    #[inline]
    fn advance(&mut self, keyspace: &Keyspace, target: Option<(usize, PrefetchTarget)>) {
        let [last, before] = self.in_flight;
        self.in_flight = [target, last];
        if let Some((db, target)) = target {
            keyspace.prefetch_index_path(db, target);
        }
        if let Some((db, target)) = last {
            keyspace.prefetch_index(db, target);
        }
        if let Some((db, target)) = before {
            keyspace.prefetch_entry(db, target);
        }
    }

    /// Returns the slot of a prefetched key.
    #[inline]
    pub fn slot(&self, bytes: &[u8]) -> Option<Slot> {
        let upcoming = &self.keys[self.next_key.min(self.keys.len())..];
        upcoming
            .iter()
            .find(|known| known.address == bytes.as_ptr().addr() && known.length == bytes.len())
            .map(|known| known.slot)
    }

    /// Returns a prefetched key.
    #[inline]
    pub fn key<'a>(&mut self, bytes: &'a [u8]) -> Option<Key<'a>> {
        let at = self.keys[self.next_key.min(self.keys.len())..]
            .iter()
            .position(|known| known.address == bytes.as_ptr().addr() && known.length == bytes.len())?;
        let known = self.keys.get(self.next_key + at)?;
        let target = self.targets.get(self.next_key + at)?;
        self.next_key += at + 1;
        Some(Key { bytes, slot: known.slot, shard: target.shard, hashed: target.hashed })
    }
}
