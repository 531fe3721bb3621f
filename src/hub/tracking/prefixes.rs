//! Prefixes of clients in broadcasting mode, and the lookup of those that a key starts with.
//!
//! Prefixes are sorted. The matching ones are found from the longest to the shortest, with one
//! search each. So a lookup takes at most as many searches as the key has bytes, regardless of the
//! number of prefixes.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use crate::clients::Client;

/// Prefixes with the clients that track them.
#[derive(Debug, Default)]
pub(crate) struct Prefixes {
    by_prefix: BTreeMap<Box<[u8]>, Vec<Arc<Client>>>,
}

impl Prefixes {
    /// Number of distinct prefixes.
    pub(crate) fn len(&self) -> usize {
        self.by_prefix.len()
    }

    /// Adds a client to a prefix; false if it was there already.
    pub(crate) fn add(&mut self, prefix: &[u8], client: &Arc<Client>) -> bool {
        let clients = self.by_prefix.entry(prefix.into()).or_default();
        let place = clients.binary_search_by_key(&client.id, |known| known.id);
        if let Err(place) = place {
            clients.insert(place, Arc::clone(client));
        }
        place.is_err()
    }

    /// Removes a client from a prefix.
    pub(crate) fn remove(&mut self, prefix: &[u8], client: &Client) {
        if let Some(clients) = self.by_prefix.get_mut(prefix) {
            clients.retain(|known| known.id != client.id);
            if clients.is_empty() {
                self.by_prefix.remove(prefix);
            }
        }
    }

    /// The clients of a prefix, ordered by id.
    pub(crate) fn clients(&self, prefix: &[u8]) -> &[Arc<Client>] {
        self.by_prefix.get(prefix).map_or(&[], |clients| clients)
    }

    /// The shortest prefixes that cover those of all clients with one of the flags.
    pub(crate) fn cover(&self, flags: u32) -> Vec<Box<[u8]>> {
        let mut cover: Vec<Box<[u8]>> = Vec::new();
        for (prefix, clients) in &self.by_prefix {
            // Longer prefixes directly follow the one that covers them.
            let is_covered = cover.last().is_some_and(|last| prefix.starts_with(last));
            if !is_covered && clients.iter().any(|client| client.has(flags)) {
                cover.push(prefix.clone());
            }
        }
        cover
    }

    /// Calls `visit` with every prefix that the key starts with, the longest first.
    pub(crate) fn for_each_matching<'a>(&'a self, key: &[u8], mut visit: impl FnMut(&'a [u8])) {
        // All remaining matches are prefixes of `left`.
        let mut left = key;
        loop {
            let up_to = (Bound::Unbounded, Bound::Included(left));
            let Some((prefix, _)) = self.by_prefix.range::<[u8], _>(up_to).next_back() else {
                return;
            };
            let common = prefix
                .iter()
                .zip(left)
                .take_while(|(one, other)| one == other)
                .count();
            if common == prefix.len() {
                visit(prefix);
                let Some(shorter) = common.checked_sub(1) else {
                    return;
                };
                left = &left[..shorter];
            } else {
                // A longer matching prefix would sort after this entry, so there is none.
                left = &left[..common];
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Prefixes;
    use crate::clients::{Client, flag};
    use larder_base::clock::UnixTime;
    use larder_base::rng::Rng;

    fn found(prefixes: &Prefixes, key: &[u8]) -> Vec<Vec<u8>> {
        let mut found = Vec::new();
        prefixes.for_each_matching(key, |prefix| found.push(prefix.to_vec()));
        found
    }

    #[test]
    fn all_prefixes_of_a_key_are_found_and_no_others() {
        let mut prefixes = Prefixes::default();
        let client = Client::detached(UnixTime::ZERO);
        let mut rng = Rng::seeded(7);
        let mut word = |longest: u64| -> Vec<u8> {
            let length = rng.below(longest);
            (0..length)
                .map(|_| b"\0ab\xff"[rng.below(4) as usize])
                .collect()
        };
        let mut all: Vec<Vec<u8>> = (0..300).map(|_| word(7)).collect();
        all.sort();
        all.dedup();
        for prefix in &all {
            assert!(prefixes.add(prefix, &client) && !prefixes.add(prefix, &client));
        }
        for round in 0..2 {
            for _ in 0..2_000 {
                let key = word(10);
                let mut wanted: Vec<Vec<u8>> = all
                    .iter()
                    .filter(|prefix| key.starts_with(prefix))
                    .cloned()
                    .collect();
                wanted.sort_by_key(|prefix| std::cmp::Reverse(prefix.len()));
                assert_eq!(found(&prefixes, &key), wanted, "{}", key.escape_ascii());
            }
            if round == 0 {
                for prefix in all.split_off(all.len() / 3) {
                    prefixes.remove(&prefix, &client);
                }
                assert_eq!(prefixes.len(), all.len());
            }
        }
    }

    #[test]
    fn the_cover_has_the_shortest_prefixes_of_the_wanted_clients() {
        let mut prefixes = Prefixes::default();
        let [wanted, other] = [UnixTime::ZERO; 2].map(Client::detached);
        wanted.set(flag::GATEWAY, true);
        for prefix in ["ab", "abc", "b", "ca", "cb"] {
            prefixes.add(prefix.as_bytes(), &wanted);
        }
        prefixes.add(b"c", &other);
        let cover = prefixes.cover(flag::GATEWAY);
        assert_eq!(
            cover,
            ["ab", "b", "ca", "cb"].map(|prefix| Box::<[u8]>::from(prefix.as_bytes()))
        );
    }

    #[test]
    fn a_prefix_is_removed_with_its_last_client() {
        let clients = crate::clients::Clients::default();
        let new = || crate::clients::NewClient {
            peer: String::new(),
            local: String::new(),
            unix: false,
            worker: 0,
            descriptor: 0,
            now: UnixTime::ZERO,
        };
        let one = clients.register(new(), 9).expect("room");
        let two = clients.register(new(), 9).expect("room");
        let mut prefixes = Prefixes::default();
        assert!(prefixes.add(b"p", &two) && prefixes.add(b"p", &one));
        assert_eq!(
            prefixes
                .clients(b"p")
                .iter()
                .map(|client| client.id)
                .collect::<Vec<_>>(),
            [one.id, two.id]
        );
        prefixes.remove(b"p", &one);
        assert_eq!(found(&prefixes, b"pq"), [b"p"]);
        prefixes.remove(b"p", &two);
        assert!(
            prefixes.len() == 0
                && found(&prefixes, b"pq").is_empty()
                && prefixes.clients(b"p").is_empty()
        );
    }
}
