//! Pattern subscriptions, indexed by their literal prefix. A channel is compared only with patterns
//! whose literal prefix it starts with.
//!
//! The index is locked only for the lookup, not while messages are queued.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use smallvec::SmallVec;

use crate::pubsub::channels::{SubscriberSet, SubscriptionTable};
use larder_base::glob;
use larder_base::lock::RwLock;

/// Patterns with their subscribers.
#[derive(Default)]
pub(crate) struct Patterns {
    index: RwLock<PatternIndex>,
    count: AtomicUsize,
}

#[derive(Default)]
struct PatternIndex {
    by_prefix: HashMap<Box<[u8]>, SamePrefix, ahash::RandomState>,
    /// Number of literal prefixes by length.
    prefix_lengths: BTreeMap<usize, usize>,
}

/// Patterns with the same literal prefix.
type SamePrefix = HashMap<Box<[u8]>, Arc<SubscriberSet>, ahash::RandomState>;

/// The pattern up to its first special character.
fn literal_prefix(pattern: &[u8]) -> &[u8] {
    let end = pattern
        .iter()
        .position(|byte| matches!(byte, b'*' | b'?' | b'[' | b'\\'));
    &pattern[..end.unwrap_or(pattern.len())]
}

/// Whether a pattern may match a text that starts with `begin`. False positives are possible.
pub(crate) fn may_match(pattern: &[u8], begin: &[u8]) -> bool {
    let known = literal_prefix(pattern);
    if known.len() == pattern.len() || known.len() >= begin.len() {
        known.starts_with(begin)
    } else {
        begin.starts_with(known)
    }
}

impl Patterns {
    /// Whether there are any patterns; one relaxed load.
    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.len() != 0
    }

    /// Number of distinct patterns.
    pub(crate) fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Whether the index has no leftovers of removed patterns.
    #[cfg(test)]
    pub(crate) fn is_clean(&self) -> bool {
        let index = self.index.read();
        index.by_prefix.len()
            == index
                .by_prefix
                .values()
                .filter(|alike| !alike.is_empty())
                .count()
            && index.prefix_lengths.values().sum::<usize>() == index.by_prefix.len()
    }

    /// Appends the patterns that match a channel.
    pub(crate) fn collect_matching<const INLINE: usize>(
        &self,
        channel: &[u8],
        into: &mut SmallVec<Arc<SubscriberSet>, INLINE>,
    ) {
        let index = self.index.read();
        for &length in index
            .prefix_lengths
            .keys()
            .take_while(|&&length| length <= channel.len())
        {
            let Some(alike) = index.by_prefix.get(&channel[..length]) else {
                continue;
            };
            into.extend(
                alike
                    .values()
                    .filter(|set| glob::matches(set.name(), channel, false))
                    .cloned(),
            );
        }
    }
}

impl SubscriptionTable for Patterns {
    fn find(&self, name: &[u8]) -> Option<Arc<SubscriberSet>> {
        let index = self.index.read();
        index
            .by_prefix
            .get(literal_prefix(name))?
            .get(name)
            .cloned()
    }

    fn get_or_create(&self, name: &[u8]) -> Arc<SubscriberSet> {
        if let Some(set) = self.find(name) {
            return set;
        }
        let index = &mut *self.index.write();
        let begin = literal_prefix(name);
        let alike = index.by_prefix.entry(begin.into()).or_default();
        // Another thread may have added it first.
        if let Some(set) = alike.get(name) {
            return Arc::clone(set);
        }
        if alike.is_empty() {
            *index.prefix_lengths.entry(begin.len()).or_default() += 1;
        }
        let set = Arc::new(SubscriberSet::new(name));
        alike.insert(name.into(), Arc::clone(&set));
        self.count.fetch_add(1, Ordering::Relaxed);
        set
    }

    fn remove_set(&self, set: &Arc<SubscriberSet>) {
        let index = &mut *self.index.write();
        let begin = literal_prefix(set.name());
        let Some(alike) = index.by_prefix.get_mut(begin) else {
            return;
        };
        if !alike
            .get(set.name())
            .is_some_and(|known| Arc::ptr_eq(known, set))
        {
            return;
        }
        alike.remove(set.name());
        self.count.fetch_sub(1, Ordering::Relaxed);
        if !alike.is_empty() {
            return;
        }
        index.by_prefix.remove(begin);
        if let Some(count) = index.prefix_lengths.get_mut(&begin.len()) {
            *count -= 1;
            if *count == 0 {
                index.prefix_lengths.remove(&begin.len());
            }
        }
    }
}
