//! Ghost queue: fingerprints of evicted keys, which distinguish a returning key from a new one.
//!
//! Fingerprints of 16 bits are grouped in buckets of eight. Each bucket drops its oldest
//! fingerprint first. Over many buckets this approximates one FIFO queue, at 2.2 bytes an entry.
//! False matches (8 in 65,536) treat a new key as a returning one.
//!
//! A resize cannot redistribute fingerprints. The former buckets therefore remain readable until
//! the new ones have received their full number of insertions, so no key is forgotten early.

const WAYS: usize = 8;

/// A bounded set of evicted keys.
#[derive(Debug, Default)]
pub(crate) struct GhostQueue {
    /// Fingerprints, newest first within a bucket; 0 is empty.
    buckets: Buckets,
    /// Read-only buckets of the former size, and the insertions after which they are dropped.
    previous: Buckets,
    previous_insertions_left: usize,
}

type Buckets = Box<[[u16; WAYS]]>;

impl GhostQueue {
    /// Number of remembered keys.
    #[cfg(test)]
    fn entries(&self) -> usize {
        let all = self.buckets.iter().chain(&self.previous).flatten();
        all.filter(|&&fingerprint| fingerprint != 0).count()
    }

    /// Heap memory in bytes.
    pub(crate) fn bytes(&self) -> usize {
        (self.buckets.len() + self.previous.len()) * size_of::<[u16; WAYS]>()
    }

    /// Resizes for about `entries` fingerprints if the present size is more than a quarter off.
    pub(crate) fn resize(&mut self, entries: usize) {
        let wanted = entries.div_ceil(WAYS).max(1);
        let present = self.buckets.len();
        if wanted > present + present / 4 || wanted + wanted / 2 < present {
            let buckets = vec![[0; WAYS]; wanted + wanted / 8].into_boxed_slice();
            self.previous = std::mem::replace(&mut self.buckets, buckets);
            self.previous_insertions_left = entries;
        }
    }

    /// Remembers an evicted key by its hash.
    pub(crate) fn insert(&mut self, hash: u64) {
        let Some(bucket) = bucket(&mut self.buckets, hash) else {
            return;
        };
        bucket.copy_within(0..WAYS - 1, 1);
        bucket[0] = fingerprint(hash);
        if !self.previous.is_empty() {
            self.previous_insertions_left = self.previous_insertions_left.saturating_sub(1);
            if self.previous_insertions_left == 0 {
                self.previous = Buckets::default();
            }
        }
    }

    /// Removes a key; true if it was remembered.
    pub(crate) fn take(&mut self, hash: u64) -> bool {
        take_from(&mut self.buckets, hash) || take_from(&mut self.previous, hash)
    }
}

fn take_from(buckets: &mut Buckets, hash: u64) -> bool {
    let Some(bucket) = bucket(buckets, hash) else {
        return false;
    };
    let Some(at) = bucket.iter().position(|&found| found == fingerprint(hash)) else {
        return false;
    };
    bucket.copy_within(at + 1.., at);
    bucket[WAYS - 1] = 0;
    true
}

fn bucket(buckets: &mut Buckets, hash: u64) -> Option<&mut [u16; WAYS]> {
    let at = (u128::from(hash.rotate_left(32)) * buckets.len() as u128) >> 64;
    buckets.get_mut(at as usize)
}

/// A hash's bits that do not select the bucket.
fn fingerprint(hash: u64) -> u16 {
    ((hash >> 32) as u16).max(1)
}

#[cfg(test)]
mod tests {
    use super::GhostQueue;
    use larder_base::rng::Rng;

    #[test]
    fn recent_keys_are_remembered_and_old_ones_forgotten() {
        let mut ghost = GhostQueue::default();
        ghost.resize(8000);
        let mut rng = Rng::seeded(3);
        let hashes: Vec<u64> = (0..20_000).map(|_| rng.next_u64()).collect();
        for &hash in &hashes {
            ghost.insert(hash);
        }
        let recent = hashes[17_000..]
            .iter()
            .filter(|&&hash| ghost.take(hash))
            .count();
        assert!(recent > 2_700, "{recent}");
        let old = hashes[..5_000]
            .iter()
            .filter(|&&hash| ghost.take(hash))
            .count();
        assert!(old < 250, "{old}");
    }

    #[test]
    fn a_resize_forgets_nothing_early() {
        let mut ghost = GhostQueue::default();
        let mut rng = Rng::seeded(4);
        let hashes: Vec<u64> = (0..40_000).map(|_| rng.next_u64()).collect();
        for (number, &hash) in hashes.iter().enumerate() {
            ghost.resize(4000 + number / 10);
            ghost.insert(hash);
            assert!(
                ghost.entries() >= number.min(4000) * 8 / 10,
                "{} after {number}",
                ghost.entries()
            );
        }
        let remembered = hashes[36_000..]
            .iter()
            .filter(|&&hash| ghost.take(hash))
            .count();
        assert!(remembered > 3_600, "{remembered}");
        for _ in 0..20_000 {
            ghost.resize(8000);
            ghost.insert(rng.next_u64());
        }
        assert!(
            ghost.entries() <= 9_100 && ghost.bytes() < 8000 * 5 / 2,
            "{} {}",
            ghost.entries(),
            ghost.bytes()
        );
    }
}
