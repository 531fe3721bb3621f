//! The order of the entries in a hash slot, and iteration over it in bounded steps.
//!
//! Entries are ordered by the prefix of their hash, then by their tag. A [`ScanPosition`] is a
//! place in this order. It depends on the keys alone, so it stays valid while buckets split and
//! merge.
//!
//! A position has [`ScanPosition::BITS`] bits, so that the cursors of SCAN stay small:
//! ```text
//! bits   content
//!    5   number of bits in the prefix: the depth of the bucket where the last step ended
//!   24   the prefix, then the tag, or as many of its first bits as fit
//! ```
//! Entries that agree in these bits are returned in one step. With a million keys in the slot that
//! is one or two, with a hundred million about ten, and never more than a bucket.

use crate::index::bucket::Bucket;
use crate::index::hash_index::{Branch, DEPTH_MAX, Index, SlotDirectory, hash_prefix};
use crate::local_slot::LocalSlot;
use crate::memory::arena::{Arena, Handle};

const TAG_BITS: u32 = u16::BITS;
const DEPTH_BITS: u32 = 5;
/// Bits for the prefix and the start of the tag.
const HASH_BITS: u32 = 24;
const _: () = assert!(DEPTH_MAX as u32 <= HASH_BITS);
const _: () = assert!(HASH_BITS < 1 << DEPTH_BITS);

/// A place in the order of a slot's entries: the bucket that covers `prefix`, from `tag` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct ScanPosition {
    /// Hash prefix, right-aligned in `depth` bits.
    prefix: u32,
    /// Number of prefix bits, at most [`DEPTH_MAX`].
    depth: u8,
    /// Lowest tag that was not returned yet. Bits that a position cannot hold are 0.
    tag: u16,
}

impl ScanPosition {
    /// Number of bits of [`ScanPosition::to_bits`].
    pub const BITS: u32 = DEPTH_BITS + HASH_BITS;

    /// Returns the position as a number. Only the start of a slot is 0.
    pub fn to_bits(self) -> u64 {
        let kept = kept_tag_bits(self.depth);
        let hash = u64::from(self.prefix) << kept | u64::from(self.tag) >> (TAG_BITS - kept);
        u64::from(self.depth) << HASH_BITS | hash
    }

    /// Returns the position for a number. Clients return these, so any number gives a valid
    /// position.
    pub fn from_bits(bits: u64) -> Self {
        let depth = (bits >> HASH_BITS) as u8 & ((1 << DEPTH_BITS) - 1);
        if depth > DEPTH_MAX {
            return Self::default();
        }
        let kept = kept_tag_bits(depth);
        let prefix = (bits >> kept) as u32 & ((1 << depth) - 1);
        let tag = (bits & ((1 << kept) - 1)) << (TAG_BITS - kept);
        Self {
            prefix,
            depth,
            tag: tag as u16,
        }
    }
}

/// Number of leading tag bits in a position whose prefix has `depth` bits.
fn kept_tag_bits(depth: u8) -> u32 {
    (HASH_BITS - u32::from(depth)).min(TAG_BITS)
}

impl Index {
    /// Appends about `count` entries of the slot to `found`, from `from` on, and at least one if
    /// any is left. Returns the next position, or `None` at the slot's end.
    pub fn scan(
        &self,
        slot: LocalSlot,
        from: ScanPosition,
        count: usize,
        found: &mut Vec<Handle>,
    ) -> Option<ScanPosition> {
        let table = self.table(slot);
        let Some(number) = table.directory() else {
            // The scan began in a directory that has since been merged away, so it starts over.
            let tag = if from.depth == 0 { from.tag } else { 0 };
            let tag = scan_bucket(&self.arena, table.bucket, 0, tag, count, found)?;
            return Some(ScanPosition {
                prefix: 0,
                depth: 0,
                tag,
            });
        };
        scan_directory(&self.arena, &self.directories[number], from, count, found)
    }

    /// Appends all entries of the slot's bucket that covers `hash`. Returns the lowest hash behind
    /// this bucket, or `None` at the slot's end. Unlike a [`ScanPosition`], a hash tells for each
    /// key whether a walk has passed it.
    pub(crate) fn scan_whole_bucket(
        &self,
        slot: LocalSlot,
        hash: u64,
        found: &mut Vec<Handle>,
    ) -> Option<u64> {
        let table = self.table(slot);
        let mut branch = Branch {
            bucket: table.bucket,
            depth: 0,
        };
        if let Some(number) = table.directory() {
            let directory = &self.directories[number];
            branch = directory.branches[directory.branch(hash) as usize];
        }
        let Branch { bucket, depth } = branch;
        found.extend(bucket.entries(&self.arena).map(|(_, handle)| handle));
        (hash | u64::MAX >> depth).checked_add(1)
    }
}

/// Collects about `count` entries with tags from `from` on. It never splits a group whose tags
/// agree in the bits that a position holds at the bucket's depth. Returns the first tag of the next
/// group.
fn scan_bucket(
    arena: &Arena,
    bucket: Bucket,
    depth: u8,
    from: u16,
    count: usize,
    found: &mut Vec<Handle>,
) -> Option<u16> {
    if from == 0 && bucket.len() <= count {
        found.extend(bucket.entries(arena).map(|(_, handle)| handle));
        return None;
    }

    let dropped = TAG_BITS - kept_tag_bits(depth);
    let group = |tag: u16| u32::from(tag) >> dropped;
    let mut rest: Vec<(u16, Handle)> = bucket
        .entries(arena)
        .filter(|&(tag, _)| tag >= from)
        .collect();
    rest.sort_unstable();
    let cut = match rest.get(count.max(1) - 1) {
        Some(&(last, _)) => rest.partition_point(|&(tag, _)| group(tag) <= group(last)),
        None => rest.len(),
    };
    found.extend(rest[..cut].iter().map(|&(_, handle)| handle));
    rest.get(cut)
        .map(|&(tag, _)| (group(tag) << dropped) as u16)
}

fn scan_directory(
    arena: &Arena,
    directory: &SlotDirectory,
    from: ScanPosition,
    count: usize,
    found: &mut Vec<Handle>,
) -> Option<ScanPosition> {
    let wanted = found.len() + count.max(1);
    // The left-aligned prefix is the lowest hash that the scan has not covered.
    let mut hash = u64::from(from.prefix).unbounded_shl(u64::BITS - u32::from(from.depth));
    let mut from = Some(from);

    loop {
        let branch = &directory.branches[directory.branch(hash) as usize];
        // If the branch was merged since, the scan has not covered its other half below this tag.
        let tag = from
            .take()
            .filter(|from| branch.depth >= from.depth)
            .map_or(0, |from| from.tag);
        let prefix = hash_prefix(hash, branch.depth) as u32;

        let left = wanted - found.len();
        if let Some(tag) = scan_bucket(arena, branch.bucket, branch.depth, tag, left, found) {
            return Some(ScanPosition {
                prefix,
                depth: branch.depth,
                tag,
            });
        }

        let next = u64::from(prefix) + 1;
        if branch.depth == 0 || next >> branch.depth != 0 {
            return None;
        }
        hash = next << (64 - branch.depth);
        if found.len() >= wanted {
            return Some(ScanPosition {
                prefix: next as u32,
                depth: branch.depth,
                tag: 0,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{DEPTH_MAX, ScanPosition, TAG_BITS, kept_tag_bits};
    use larder_base::rng::Rng;

    #[test]
    fn every_number_is_a_position_and_positions_keep_their_number() {
        let mut rng = Rng::seeded(5);
        for _ in 0..10_000 {
            let position = ScanPosition::from_bits(rng.next_u64());
            assert!(
                position.depth <= DEPTH_MAX && u64::from(position.prefix) < 1 << position.depth
            );
            assert!(position.to_bits() < 1 << ScanPosition::BITS);
            assert_eq!(ScanPosition::from_bits(position.to_bits()), position);
        }
        for depth in 0..=DEPTH_MAX {
            let tag = (u32::from(u16::MAX) << (TAG_BITS - kept_tag_bits(depth))) as u16;
            let last = ScanPosition {
                prefix: (1 << depth) - 1,
                depth,
                tag,
            };
            assert_eq!(ScanPosition::from_bits(last.to_bits()), last);
        }
        assert_eq!(ScanPosition::default().to_bits(), 0);
    }
}
