//! Subscriptions of a connection.

use std::collections::HashSet;

use larder_hub::Hub;
use larder_hub::clients::Client;
use larder_hub::pubsub::SubscriptionKind;

type SubscribedNames = HashSet<Box<[u8]>, ahash::RandomState>;

/// Names that a connection has subscribed to, by kind. A shard channel may have ended since;
/// `hub::pubsub` knows.
#[derive(Debug, Default)]
pub struct Subscriptions(Option<Box<[SubscribedNames; 3]>>);

impl Subscriptions {
    /// Returns whether the name is new.
    pub fn insert(&mut self, kind: SubscriptionKind, name: &[u8]) -> bool {
        let names = &mut self.0.get_or_insert_default()[kind as usize];
        !names.contains(name) && names.insert(name.into())
    }

    /// Returns whether the name was present.
    pub fn remove(&mut self, kind: SubscriptionKind, name: &[u8]) -> bool {
        self.0
            .as_mut()
            .is_some_and(|names| names[kind as usize].remove(name))
    }

    /// Removes and returns all names of a kind.
    pub fn take(&mut self, kind: SubscriptionKind) -> impl Iterator<Item = Box<[u8]>> + use<> {
        let names = self
            .0
            .as_mut()
            .map(|names| std::mem::take(&mut names[kind as usize]));
        names.into_iter().flatten()
    }

    /// Ends up to `most` subscriptions of `client`, which must own them. Returns whether any are
    /// left.
    pub fn unsubscribe_up_to(&mut self, hub: &Hub, client: &Client, most: usize) -> bool {
        let Some(names) = &mut self.0 else {
            return false;
        };
        let mut left = most;
        for kind in SubscriptionKind::ALL {
            let names = &mut names[kind as usize];
            if names.len() <= left {
                left -= names.len();
                for name in std::mem::take(names) {
                    hub.subscriptions_of(client)
                        .unsubscribe(kind, &name, client);
                }
                continue;
            }
            let some: Vec<Box<[u8]>> = names.iter().take(left).cloned().collect();
            for name in some {
                names.remove(&name);
                hub.subscriptions_of(client)
                    .unsubscribe(kind, &name, client);
            }
            return true;
        }
        self.0 = None;
        false
    }
}
