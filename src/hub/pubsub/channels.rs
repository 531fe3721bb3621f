//! Channels and their subscribers, and the rule for creating and removing channels.
//!
//! A [`SubscriberSet`] has its own lock. Removing the last subscriber closes it, and only a closed
//! set is removed from the table. A thread that finds a closed set looks it up again. So the table
//! is never locked while a set is.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use dashmap::DashSet;

use crate::clients::Client;
use larder_base::lock::RwLock;

/// The subscribers of one channel or pattern.
pub(crate) struct SubscriberSet {
    name: Box<[u8]>,
    members: RwLock<SubscriberList>,
}

#[derive(Default)]
struct SubscriberList {
    /// Ordered by id, which is the order of their connections.
    by_id: BTreeMap<u64, Arc<Client>>,
    /// The last subscriber has left, and no new one may enter.
    closed: bool,
}

enum SubscribeOutcome {
    Added,
    Present,
    Closed,
}

impl SubscriberSet {
    /// A set without subscribers.
    pub(crate) fn new(name: &[u8]) -> Self {
        Self {
            name: name.into(),
            members: RwLock::default(),
        }
    }

    /// The channel or pattern.
    pub(crate) fn name(&self) -> &[u8] {
        &self.name
    }

    /// Number of subscribers.
    pub(crate) fn len(&self) -> usize {
        self.members.read().by_id.len()
    }

    /// Calls `visit` for every subscriber, under the lock.
    pub(crate) fn for_each_member(&self, mut visit: impl FnMut(&Arc<Client>)) {
        for member in self.members.read().by_id.values() {
            visit(member);
        }
    }

    fn add(&self, client: &Arc<Client>) -> SubscribeOutcome {
        let mut members = self.members.write();
        if members.closed {
            return SubscribeOutcome::Closed;
        }
        match members.by_id.insert(client.id, Arc::clone(client)) {
            None => SubscribeOutcome::Added,
            Some(_) => SubscribeOutcome::Present,
        }
    }

    /// Returns whether the client was subscribed, and whether it was the last one.
    fn remove(&self, id: u64) -> (bool, bool) {
        let mut members = self.members.write();
        let was_there = members.by_id.remove(&id).is_some();
        let is_last = was_there && members.by_id.is_empty();
        members.closed |= is_last;
        (was_there, is_last)
    }
}

/// A table of channels or patterns.
pub(crate) trait SubscriptionTable {
    /// The subscribers of a name, if it has any.
    fn find(&self, name: &[u8]) -> Option<Arc<SubscriberSet>>;

    /// The subscribers of a name, with a new set if it has none.
    fn get_or_create(&self, name: &[u8]) -> Arc<SubscriberSet>;

    /// Removes this set, but not a newer one of the same name.
    fn remove_set(&self, set: &Arc<SubscriberSet>);

    /// Adds a subscriber; false if it was subscribed already.
    fn subscribe(&self, name: &[u8], client: &Arc<Client>) -> bool {
        loop {
            let set = self.get_or_create(name);
            match set.add(client) {
                SubscribeOutcome::Added => return true,
                SubscribeOutcome::Present => return false,
                SubscribeOutcome::Closed => self.remove_set(&set),
            }
        }
    }

    /// Removes a subscriber; false if it was not subscribed.
    fn unsubscribe(&self, name: &[u8], id: u64) -> bool {
        let Some(set) = self.find(name) else {
            return false;
        };
        let (was_there, is_last) = set.remove(id);
        if is_last {
            self.remove_set(&set);
        }
        was_there
    }
}

/// A set, hashed and compared by its name.
#[derive(Clone)]
struct SetByName(Arc<SubscriberSet>);

impl Borrow<[u8]> for SetByName {
    fn borrow(&self) -> &[u8] {
        &self.0.name
    }
}

impl Hash for SetByName {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.name.hash(state);
    }
}

impl PartialEq for SetByName {
    fn eq(&self, other: &Self) -> bool {
        self.0.name == other.0.name
    }
}

impl Eq for SetByName {}

/// Channels or shard channels.
#[derive(Default)]
pub(crate) struct Channels(DashSet<SetByName, ahash::RandomState>);

impl Channels {
    /// Number of channels.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// All names, in no particular order.
    pub(crate) fn names(&self) -> Vec<Box<[u8]>> {
        self.0
            .iter()
            .map(|entry| entry.key().0.name.clone())
            .collect()
    }
}

impl SubscriptionTable for Channels {
    fn find(&self, name: &[u8]) -> Option<Arc<SubscriberSet>> {
        self.0.get(name).map(|entry| Arc::clone(&entry.key().0))
    }

    fn get_or_create(&self, name: &[u8]) -> Arc<SubscriberSet> {
        loop {
            if let Some(set) = self.find(name) {
                return set;
            }
            let set = Arc::new(SubscriberSet::new(name));
            if self.0.insert(SetByName(Arc::clone(&set))) {
                return set;
            }
        }
    }

    fn remove_set(&self, set: &Arc<SubscriberSet>) {
        self.0
            .remove_if(&*set.name, |entry| Arc::ptr_eq(&entry.0, set));
    }
}
