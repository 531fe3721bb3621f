//! Hashes keys ahead of their command, and loads their index buckets and entries into the CPU
//! cache.
//!
//! A pipeline or a command with many keys then waits for memory once, not once per key. The command
//! takes over the hash and the probable entry, so it repeats none of that work.
//!
//! Keys are identified by their address, so the input must stay unchanged until
//! [`Lookahead::clear`].

use crate::core::hot_keys::HotKeys;
use larder_base::slot::Slot;
use larder_resp::args::Args;
use larder_store::index::prefetch::{PREFETCHED_KEYS_MAX, PrefetchDepth, PrefetchTarget};
use larder_store::key::ShardMap;
use larder_store::keyspace::Keyspace;
use larder_store::value::hash_table::element_hash;

/// Position of the element to look up in a collection.
const MEMBER_AT: usize = 2;
/// Keys of one command that are prefetched. More would not stay in the cache until their turn.
const COMMAND_KEYS_MAX: usize = 16 * PREFETCHED_KEYS_MAX;

/// The data that requests access. Pipelines usually repeat commands, so that of the last one is a
/// good guess.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The first argument is the only key.
    Key(PrefetchDepth),
    /// The only key of a script follows its body and the number of keys.
    ScriptKey,
    /// The command prefetches its keys itself.
    SeveralKeys,
}

impl Access {
    /// The probable key of a request, which `hash` turns into a target.
    #[inline(always)]
    fn target(self, args: Args<'_>, hash: impl Fn(&[u8]) -> PrefetchTarget) -> PrefetchTarget {
        let position = match self {
            Self::Key(_) => 1,
            Self::ScriptKey => 3,
            Self::SeveralKeys => usize::MAX,
        };
        let Some(key) = args.get(position) else {
            return PrefetchTarget::NONE;
        };

        let mut target = hash(key);
        if self == Self::Key(PrefetchDepth::Member) {
            target.member_hash = element_hash(args.get(MEMBER_AT).unwrap_or_default());
        }
        target
    }
}

#[inline(always)]
fn hash(map: &ShardMap, hot_keys: &HotKeys, db: usize, bytes: &[u8]) -> PrefetchTarget {
    let key = map.key_inline(bytes);
    PrefetchTarget::new(db, &key, hot_keys.contains(key.hashed.hash))
}

/// The prefetched keys of a worker.
#[derive(Debug)]
pub struct Lookahead {
    /// One for each request of a pipeline.
    request_keys: Vec<PrefetchTarget>,
    /// The number of the running request.
    request: usize,
    /// The only key of the running command, if it was not prefetched.
    own_key: PrefetchTarget,
    /// Those of the running command, if it has several, in the order of the arguments.
    pub command_keys: Vec<PrefetchTarget>,
    /// Whether one of them is probably hot.
    pub has_hot_key: bool,
    pub access: Access,
    pub hot_keys: HotKeys,
}

impl Default for Lookahead {
    fn default() -> Self {
        let access = Access::Key(PrefetchDepth::Entry);
        Self {
            request_keys: Vec::new(),
            request: 0,
            own_key: PrefetchTarget::NONE,
            command_keys: Vec::new(),
            has_hot_key: false,
            access,
            hot_keys: HotKeys::default(),
        }
    }
}

impl Lookahead {
    /// Drops the keys of the requests.
    #[inline]
    pub fn clear(&mut self) {
        self.request_keys.clear();
    }

    /// Hashes the probable key of a request.
    #[inline(always)]
    pub fn target(&self, keyspace: &Keyspace, db: usize, args: Args<'_>) -> PrefetchTarget {
        self.access
            .target(args, |bytes| self.hash(keyspace, db, bytes))
    }

    #[inline(always)]
    fn hash(&self, keyspace: &Keyspace, db: usize, bytes: &[u8]) -> PrefetchTarget {
        hash(keyspace.map_of(db), &self.hot_keys, db, bytes)
    }

    /// The data beyond the entries that the next requests probably read.
    pub fn depth(&self) -> PrefetchDepth {
        match self.access {
            Access::Key(depth) => depth,
            Access::ScriptKey | Access::SeveralKeys => PrefetchDepth::Entry,
        }
    }

    /// Prefetches for the requests of a pipeline.
    #[inline]
    pub fn prefetch_requests<'a>(
        &mut self,
        keyspace: &Keyspace,
        db: usize,
        requests: impl Iterator<Item = Args<'a>>,
    ) {
        self.clear();
        let access = self.access;
        let map = keyspace.map_of(db);
        let hash = |bytes: &[u8]| hash(map, &self.hot_keys, db, bytes);
        self.request_keys
            .extend(requests.map(|args| access.target(args, hash)));

        let depth = self.depth();
        keyspace.prefetch_batch(&mut self.request_keys, depth);
    }

    /// Takes the key of a single request, which was prefetched with those of other connections.
    #[inline]
    pub fn set_request_key(&mut self, target: PrefetchTarget) {
        self.clear();
        self.request_keys.push(target);
    }

    /// Names the request that runs next, by its number in the pipeline.
    #[inline]
    pub fn select_request(&mut self, number: usize) {
        self.request = number;
    }

    /// The slot of the running request's key, if it was prefetched.
    #[inline]
    pub fn slot(&self, db: usize, bytes: &[u8]) -> Option<Slot> {
        let target = self
            .request_keys
            .get(self.request)
            .filter(|target| target.is_for(db, bytes))?;
        Some(target.key(bytes).slot)
    }

    /// The only key of the running command, which is hashed now unless it was prefetched, and the
    /// worker's hot keys.
    #[inline(always)]
    pub(crate) fn only_key(
        &mut self,
        keyspace: &Keyspace,
        db: usize,
        bytes: &[u8],
    ) -> (&mut PrefetchTarget, &HotKeys) {
        if self
            .request_keys
            .get(self.request)
            .is_some_and(|target| target.is_for(db, bytes))
        {
            return (&mut self.request_keys[self.request], &self.hot_keys);
        }
        self.hash_own_key(keyspace, db, bytes);
        (&mut self.own_key, &self.hot_keys)
    }

    #[inline(never)]
    fn hash_own_key(&mut self, keyspace: &Keyspace, db: usize, bytes: &[u8]) {
        self.own_key = self.hash(keyspace, db, bytes);
    }

    /// Begins the keys of a command that may have several.
    #[inline]
    pub(crate) fn begin_command_keys(&mut self) {
        self.access = Access::SeveralKeys;
        self.command_keys.clear();
        self.has_hot_key = false;
    }

    /// Hashes the next key of the command into `command_keys`, if it fits. Returns the shard of the
    /// key.
    #[inline(always)]
    pub(crate) fn add_command_key(
        &mut self,
        keyspace: &Keyspace,
        db: usize,
        bytes: &[u8],
    ) -> usize {
        let target = self.hash(keyspace, db, bytes);
        if self.command_keys.len() < COMMAND_KEYS_MAX {
            self.command_keys.push(target);
            self.has_hot_key |= target.is_hot;
        }
        target.shard()
    }
}
