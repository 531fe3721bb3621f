//! Each thread keeps the plain form of the compressed values that its clients read again and again.
//!
//! A value is looked up by its address, and counts as found only if its dictionary and all its
//! compressed bytes are the same. So no write has to invalidate anything, and readers share no
//! state. A value enters at its second read within a short time, so that a scan allocates nothing.
//! The oldest one leaves first.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use ahash::RandomState;
use bytes::Bytes;

use super::codec::Dictionary;
use super::values::CompressedValue;
use crate::value::Collection;
use crate::value::hash::Hash;
use larder_cache_policy::memory_budget::Budget;

/// All threads together may use the margin divided by this.
const MARGIN_DIVISOR: usize = 8;
/// The most for one thread, however large the cache is.
const THREAD_BYTES_MAX: usize = 4 << 20;
/// The memory of a value beyond its two forms.
const OVERHEAD_BYTES: usize = 192;
/// The bits of the doorkeeper, and the reads after which it is cleared. About 1 % of the first
/// reads pass for second ones.
const DOORKEEPER_BITS: usize = 1 << 16;
const DOORKEEPER_READS_MAX: usize = 1024;

/// The memory of the hot values of one keyspace, in all threads.
#[derive(Debug, Default)]
pub(super) struct HotAccount {
    bytes: AtomicUsize,
    max_bytes: AtomicUsize,
    thread_max_bytes: AtomicUsize,
}

impl HotAccount {
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Derives the bounds from the limit. A thread follows lower ones when it admits its next
    /// value.
    pub(super) fn set_bounds(&self, budget: Budget, threads: usize) {
        let max_bytes = budget.margin() as usize / MARGIN_DIVISOR;
        self.max_bytes.store(max_bytes, Relaxed);
        self.thread_max_bytes
            .store((max_bytes / threads).min(THREAD_BYTES_MAX), Relaxed);
    }
}

#[derive(Clone)]
enum Plain {
    String(Rc<Bytes>),
    Hash(Rc<Hash>),
}

struct HotValue {
    /// Identifies the dictionary by its address. A weak reference lets it be freed, and no other
    /// one can get that address.
    dictionary: Weak<Dictionary>,
    content: Box<[u8]>,
    plain_bytes: usize,
    plain: Plain,
    account: Arc<HotAccount>,
    bytes: usize,
}

impl Drop for HotValue {
    fn drop(&mut self) {
        self.account.bytes.fetch_sub(self.bytes, Relaxed);
    }
}

/// Remembers roughly which values were read lately, as in TinyLFU (Einziger et al., 2017).
#[derive(Default)]
struct Doorkeeper {
    words: Vec<u64>,
    reads: usize,
    bytes: usize,
}

impl Doorkeeper {
    /// Records the read of a value with this hash and size. Returns whether it had one before.
    fn knows(&mut self, hash: u64, bytes: usize, max_bytes: usize) -> bool {
        // A value whose reads are further apart than the size of the cache would leave before its
        // next one.
        if self.words.is_empty() || self.reads >= DOORKEEPER_READS_MAX || self.bytes > max_bytes {
            self.words.clear();
            self.words.resize(DOORKEEPER_BITS / u64::BITS as usize, 0);
            self.reads = 0;
            self.bytes = 0;
        }
        self.reads += 1;
        self.bytes += bytes;
        let word = &mut self.words[hash as usize % DOORKEEPER_BITS / u64::BITS as usize];
        let bit = 1 << (hash % u64::from(u64::BITS));
        std::mem::replace(word, *word | bit) & bit != 0
    }
}

#[derive(Default)]
struct HotValues {
    by_address: HashMap<usize, HotValue, RandomState>,
    /// The address and size of each admission, oldest first. A replaced value keeps its place here,
    /// and its part of `bytes`.
    admitted: VecDeque<(usize, usize)>,
    bytes: usize,
    doorkeeper: Doorkeeper,
}

thread_local! {
    static HOT_VALUES: RefCell<HotValues> = RefCell::default();
}

impl HotValues {
    fn read(&mut self, value: CompressedValue<'_>) -> Option<Plain> {
        let content = value.content();
        let address = content.as_ptr().addr();
        if let Some(hot) = self.by_address.get(&address)
            && hot.dictionary.as_ptr() == Arc::as_ptr(value.dictionary())
            && hot.plain_bytes == value.plain_bytes()
            && matches!(hot.plain, Plain::Hash(_)) == value.is_hash
            && *hot.content == *content
        {
            return Some(hot.plain.clone());
        }
        let bytes = content.len() + value.plain_bytes() + OVERHEAD_BYTES;
        let max_bytes = value
            .dictionary()
            .hot_account()
            .thread_max_bytes
            .load(Relaxed);
        let hash = self.by_address.hasher().hash_one(address);
        if bytes > max_bytes || !self.doorkeeper.knows(hash, bytes, max_bytes) {
            return None;
        }
        self.admit(value, bytes, max_bytes)
    }

    #[cold]
    fn admit(
        &mut self,
        value: CompressedValue<'_>,
        mut bytes: usize,
        max_bytes: usize,
    ) -> Option<Plain> {
        let plain = if value.is_hash {
            let hash = value.expand_hash()?;
            bytes += hash.heap_bytes().saturating_sub(value.plain_bytes());
            Plain::Hash(Rc::new(hash))
        } else {
            let mut string = Vec::new();
            let is_intact = value.expand_into(&mut string);
            Plain::String(is_intact.then(|| Rc::new(string.into()))?)
        };

        let account = value.dictionary().hot_account();
        // There may be more threads than the bounds assume, so the bound of all threads is checked,
        // too.
        while self.bytes + bytes > max_bytes
            || account.bytes() + bytes > account.max_bytes.load(Relaxed)
        {
            let Some((address, bytes)) = self.admitted.pop_front() else {
                return Some(plain);
            };
            self.bytes -= bytes;
            self.by_address.remove(&address);
        }

        account.bytes.fetch_add(bytes, Relaxed);
        let hot = HotValue {
            dictionary: Arc::downgrade(value.dictionary()),
            content: value.content().into(),
            plain_bytes: value.plain_bytes(),
            plain: plain.clone(),
            account: Arc::clone(account),
            bytes,
        };
        let address = value.content().as_ptr().addr();
        self.by_address.insert(address, hot);
        self.admitted.push_back((address, bytes));
        self.bytes += bytes;
        Some(plain)
    }
}

impl CompressedValue<'_> {
    /// Records a client's read, and returns the string if this thread reads it often. Otherwise the
    /// caller must expand it.
    pub fn read_if_hot(self) -> Option<Rc<Bytes>> {
        match HOT_VALUES.with_borrow_mut(|values| values.read(self))? {
            Plain::String(string) => Some(string),
            Plain::Hash(_) => None,
        }
    }

    /// Records a client's read of a hash, and returns that; `None` if it is damaged.
    pub(crate) fn read_hash(self) -> Option<Rc<Hash>> {
        match HOT_VALUES.with_borrow_mut(|values| values.read(self)) {
            Some(Plain::Hash(hash)) => Some(hash),
            _ => self.expand_hash().map(Rc::new),
        }
    }
}
