//! Decides for each value that is written to one database whether to compress it.
//!
//! Values that a client has compressed or encrypted do not shrink, and an attempt costs more than
//! the whole write. So after some failures with similar values, more and more of them are skipped.

use std::sync::Arc;

use super::codec::{
    BLOCK_BYTES_MAX, BLOCK_HEADER_BYTES, Dictionary, Encoder, STRING_BYTES_MAX, ZstdBlock,
};
use super::schedule::Written;
use crate::index::hash_index::KeyHash;
use crate::value::ValueRef;
use crate::value::hash::HashRef;
use larder_cache_policy::prefix_rules::lookup::RuleTable;

/// Shortest value that is compressed. Shorter ones gain too little beside their key and header.
pub(crate) const PLAIN_BYTES_MIN: usize = 64;
/// A compressed value must be shorter than its plain bytes by this part of it.
const GAIN_SHARE: usize = 8;
/// Failures in a row before values are skipped.
const FAILURES_TOLERATED: u8 = 8;
/// Classes of similar values: text or binary, for each power of two of the length.
const CLASSES: usize = 2 * (STRING_BYTES_MAX.ilog2() as usize + 1);
/// Bytes in the middle of a value that show whether it is binary, and how many of them must not be
/// ASCII.
const PROBED_BYTES: usize = 32;
const BINARY_BYTES_MIN: u32 = 8;
/// Shortest string that stays plain if it looks like a bitmap, and the number of its bytes that
/// show that. The expansion of a shorter one takes a few microseconds.
const BITMAP_BYTES_MIN: usize = 16 * 1024;
const BITMAP_PROBE_BYTES: usize = 256;
/// A draw of keys may miss the few collections that hold most of the memory. So a database notes
/// the last ones that have doubled their size, from this size on.
const LARGE_BYTES: usize = 64 * 1024;
const LARGE_KEYS_MAX: usize = 16;

/// Whether the elements of a value are compressed one by one, and not the value as a whole.
pub(crate) fn goes_by_elements(value: ValueRef<'_>) -> bool {
    match value {
        ValueRef::List(_) => true,
        ValueRef::Hash(hash @ HashRef::Table(_)) => !hash.is_flat_within(BLOCK_BYTES_MAX),
        _ => false,
    }
}

/// The decision of a keyspace for all its databases.
#[derive(Clone, Debug, Default)]
pub(crate) struct Setting {
    /// Grows with each change.
    pub(super) version: u64,
    /// Whether the writes are counted for the schedule. It is true if there is an encoder.
    pub(super) is_watching: bool,
    pub(super) encoder: Option<Arc<Encoder>>,
    /// Whether the room is needed. Otherwise writes are neither counted nor compressed.
    pub(super) is_active: bool,
    /// See [`Mode::Auto`](super::Mode::Auto).
    pub(super) is_on_demand: bool,
    /// See [`Mode::Always`](super::Mode::Always).
    pub(super) takes_all: bool,
}

/// The recent failures with one class of values.
#[derive(Clone, Copy, Debug, Default)]
struct Backoff {
    failures: u8,
    /// Values to skip before the next attempt.
    skips: u8,
}

/// The plain bytes of a value that may be compressed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate<'a> {
    plain: &'a [u8],
    is_binary: bool,
}

impl Candidate<'_> {
    fn class(self) -> usize {
        2 * self.plain.len().max(1).ilog2() as usize + usize::from(self.is_binary)
    }
}

/// The entries that a sweep converts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SweepScope {
    #[default]
    All,
    /// What edits have left plain: elements, and the small hashes that nobody has edited since the
    /// last sweep.
    Edits,
}

/// What a database's last sweep has left undone, and what has happened since its start. Sizes are
/// estimates, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Unswept {
    /// The hashes and elements that are plain because of an edit.
    pub(super) edited_bytes: usize,
    /// The growth by writes and edits.
    pub(super) added_bytes: usize,
    /// The hashes and elements that did not shrink. The next sweep tries them again, so it comes
    /// later.
    pub(super) futile_bytes: usize,
    /// The memory that values lack which should become plain, or get another dictionary.
    pub(super) lacking_bytes: usize,
    /// A collection with an older dictionary has been stored.
    pub(super) has_outdated: bool,
}

/// The progress of a database's sweep.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SweepCursor {
    pub(super) slab: usize,
    pub(super) cell: usize,
    /// Whether the pass over the elements of the entry in that cell has begun.
    pub(super) is_within: bool,
    pub(super) scope: SweepScope,
    /// The edited collections at its start, in bytes.
    pub(super) edited_bytes: usize,
    /// Whether each compressed value is expanded, to find the damaged ones.
    pub(super) verifies: bool,
    /// Whether the last slice had room for longer compressed values.
    pub(super) may_grow: bool,
}

/// The state of one database in one shard; see the module.
#[derive(Debug)]
pub(crate) struct Compressor {
    /// The shortest candidate; `usize::MAX` if there are none. It is all that a write reads while
    /// compression is off.
    bytes_min: usize,
    setting: Setting,
    /// The prefix rules, if one of them has `COMPRESS no`.
    rules: Option<Arc<RuleTable>>,
    backoffs: [Backoff; CLASSES],
    /// The writes that the schedule has not counted yet.
    pub(super) written: Written,
    pub(super) sweep: Option<SweepCursor>,
    pub(super) unswept: Unswept,
    /// Whether edited hashes may all stay plain, as of the last maintenance.
    pub(super) has_room: bool,
    /// The growth by edits for which their writer has yet to sweep.
    pub(super) owed_bytes: usize,
    /// The memory of a value that was taken out of its entry for an edit. Its return is no growth.
    pub(crate) taken_bytes: usize,
    /// See [`LARGE_BYTES`]; the oldest comes first. The keys may be gone.
    pub(super) large_keys: Vec<KeyHash>,
}

impl Default for Compressor {
    fn default() -> Self {
        Self {
            bytes_min: usize::MAX,
            setting: Setting::default(),
            rules: None,
            backoffs: [Backoff::default(); CLASSES],
            written: Written::default(),
            sweep: None,
            has_room: false,
            taken_bytes: 0,
            large_keys: Vec::new(),
            owed_bytes: 0,
            unswept: Unswept::default(),
        }
    }
}

impl Compressor {
    /// Takes over the keyspace's setting. A new dictionary may succeed where the old one has
    /// failed.
    pub(crate) fn set(&mut self, setting: &Setting) {
        self.bytes_min = if !setting.is_watching || !setting.is_active {
            usize::MAX
        } else if setting.takes_all {
            0
        } else {
            PLAIN_BYTES_MIN
        };
        self.setting = setting.clone();
        self.backoffs = [Backoff::default(); CLASSES];
    }

    /// A compressor with the same setting and rules.
    pub(super) fn detached(&self) -> Self {
        Self {
            bytes_min: self.bytes_min,
            setting: self.setting.clone(),
            rules: self.rules.clone(),
            ..Self::default()
        }
    }

    /// See [`Mode::Always`](super::Mode::Always).
    pub(super) fn takes_all(&self) -> bool {
        self.setting.takes_all
    }

    pub(crate) fn set_rules(&mut self, rules: &Arc<RuleTable>) {
        self.rules = rules.keeps_any_plain().then(|| Arc::clone(rules));
    }

    /// The current dictionary.
    #[inline]
    pub(crate) fn encoder(&self) -> Option<&Encoder> {
        self.setting.encoder.as_deref()
    }

    /// Whether a write of this key would use this dictionary.
    #[inline]
    pub(crate) fn uses(&self, key: &[u8], dictionary: &Arc<Dictionary>) -> bool {
        let is_current = |encoder: &Encoder| Arc::ptr_eq(&encoder.dictionary, dictionary);
        self.encoder().is_some_and(is_current) && !self.is_exempt(key)
    }

    /// Whether new values are compressed.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.setting.is_active && self.setting.encoder.is_some()
    }

    /// Whether a value of this length may be a [candidate](Self::candidate).
    #[inline(always)]
    pub(crate) fn concerns(&self, length: usize) -> bool {
        length >= self.bytes_min
    }

    /// Returns a value unless it must stay plain. An edited one (`is_raw`) would probably be edited
    /// again.
    #[inline]
    pub(crate) fn candidate<'a>(
        &self,
        key: &[u8],
        plain: &'a [u8],
        is_raw: bool,
    ) -> Option<Candidate<'a>> {
        let is_candidate = self.concerns(plain.len()) && self.allows(key, plain, is_raw);
        is_candidate.then(|| Candidate {
            plain,
            is_binary: is_binary(plain),
        })
    }

    /// As [`Self::candidate`], for an element of a key that is not exempt.
    pub(super) fn element<'a>(&self, plain: &'a [u8]) -> Option<Candidate<'a>> {
        (self.concerns(plain.len()) && plain.len() <= STRING_BYTES_MAX).then(|| Candidate {
            plain,
            is_binary: is_binary(plain),
        })
    }

    /// Whether a value would be a candidate if compression were on.
    pub(super) fn may_sample(&self, key: &[u8], plain: &[u8], is_raw: bool) -> bool {
        plain.len() >= PLAIN_BYTES_MIN && self.allows(key, plain, is_raw)
    }

    #[inline]
    fn allows(&self, key: &[u8], plain: &[u8], is_raw: bool) -> bool {
        let is_bitmap =
            plain.len() >= BITMAP_BYTES_MIN && !self.takes_all() && looks_like_bitmap(plain);
        !is_raw && !is_bitmap && plain.len() <= STRING_BYTES_MAX && !self.is_exempt(key)
    }

    /// Whether a key has the rule `COMPRESS no`.
    #[inline]
    pub(super) fn is_exempt(&self, key: &[u8]) -> bool {
        self.rules
            .as_ref()
            .and_then(|rules| rules.find(key))
            .is_some_and(|rule| rule.options.is_plain)
    }

    /// Whether a candidate stays plain without an attempt. That uses up one of the skips of its
    /// class.
    #[inline]
    pub(crate) fn skips(&mut self, candidate: Candidate<'_>) -> bool {
        let backoff = &mut self.backoffs[candidate.class()];
        let is_skipped = backoff.skips > 0;
        backoff.skips -= u8::from(is_skipped);
        is_skipped || self.setting.encoder.is_none()
    }

    /// Whether a new string stays plain without an attempt. If so, its write is counted.
    #[inline(never)]
    pub(crate) fn leaves_plain(&mut self, key: &[u8], plain: &[u8], is_raw: bool) -> bool {
        let Some(candidate) = self.candidate(key, plain, is_raw) else {
            return true;
        };
        let is_skipped = self.skips(candidate);
        if is_skipped {
            self.count(candidate, plain.len());
        }
        is_skipped
    }

    /// Compresses a candidate; `None` if it does not shrink enough.
    #[inline]
    pub(crate) fn compress(&mut self, candidate: Candidate<'_>) -> Option<ZstdBlock> {
        let block = self.encoder()?.compress(candidate.plain).filter(|block| {
            let compressed_bytes = BLOCK_HEADER_BYTES + block.content().len();
            is_worthwhile(compressed_bytes, candidate.plain.len()) || self.setting.takes_all
        });
        let backoff = &mut self.backoffs[candidate.class()];
        backoff.failures = if block.is_some() {
            0
        } else {
            backoff.failures.saturating_add(1)
        };
        // The skips grow slowly at first, so that a class with both kinds of values loses few of
        // those that shrink.
        let excess = u16::from(backoff.failures.saturating_sub(FAILURES_TOLERATED));
        backoff.skips = u8::try_from(excess * excess / 4).unwrap_or(u8::MAX);
        block
    }

    /// Counts an edit that leaves a hash or some elements plain, with the memory before and after.
    #[inline]
    pub(crate) fn count_edit(&mut self, before: usize, after: usize) {
        let bytes = after.saturating_sub(before + std::mem::take(&mut self.taken_bytes));
        if self.concerns(after) {
            self.unswept.edited_bytes += bytes;
            self.unswept.added_bytes += bytes;
            self.owed_bytes += bytes;
            // With a dictionary, the sweep counts these bytes for the schedule.
            if self.setting.encoder.is_none() && bytes > 0 {
                self.written.add_value(bytes, bytes, false);
            }
        }
    }

    /// Notes a list or hash that has become [large](LARGE_BYTES), or has doubled since.
    #[inline]
    pub(crate) fn note_growth(&mut self, key: KeyHash, before: usize, after: usize) {
        // The two have different highest bits if they differ by more than `before`.
        if after >= LARGE_BYTES && before ^ after > before {
            self.note_large(key);
        }
    }

    #[cold]
    fn note_large(&mut self, key: KeyHash) {
        self.large_keys.retain(|other| *other != key);
        if self.large_keys.len() == LARGE_KEYS_MAX {
            self.large_keys.remove(0);
        }
        self.large_keys.push(key);
    }

    /// Counts the write of a candidate, which takes `stored_bytes`.
    #[inline]
    pub(crate) fn count(&mut self, candidate: Candidate<'_>, stored_bytes: usize) {
        self.count_for_schedule(candidate, stored_bytes);
        self.unswept.added_bytes += stored_bytes;
    }

    /// As [`Self::count`], for a candidate whose edit has counted the growth.
    #[inline]
    pub(super) fn count_for_schedule(&mut self, candidate: Candidate<'_>, stored_bytes: usize) {
        self.written
            .add_value(candidate.plain.len(), stored_bytes, candidate.is_binary);
    }
}

/// Whether a compressed value saves enough to pay for its expansions.
#[inline]
pub(super) fn is_worthwhile(compressed_bytes: usize, plain_bytes: usize) -> bool {
    compressed_bytes <= plain_bytes - plain_bytes / GAIN_SHARE
}

/// Whether a long string looks like a bitmap, from which each `GETBIT` would expand
/// all bits. A bitmap that shrinks has many bytes with all bits equal. Serialized objects and
/// UTF-16 have those, too, but most of their other bytes are text.
#[inline(never)]
fn looks_like_bitmap(value: &[u8]) -> bool {
    // An odd step meets both bytes of UTF-16, and all bytes of the numbers in an array.
    let step = (value.len() / BITMAP_PROBE_BYTES - 1) | 1;
    let probed = || value.iter().step_by(step).take(BITMAP_PROBE_BYTES);
    let uniform = probed().filter(|byte| matches!(byte, 0 | 0xFF)).count();
    let text = probed().filter(|byte| byte.is_ascii_graphic()).count();
    uniform >= BITMAP_PROBE_BYTES / 16 && 2 * text <= BITMAP_PROBE_BYTES - uniform
}

/// Whether the middle of a value looks like binary data. Half of all random bytes have their
/// highest bit set.
#[inline]
fn is_binary(value: &[u8]) -> bool {
    const HIGHEST_BITS: u64 = 0x8080_8080_8080_8080;
    let Some(probed) = value[value.len() / 2..].first_chunk::<PROBED_BYTES>() else {
        return false;
    };
    let mut bits = 0;
    for word in probed.as_chunks().0 {
        bits = bits >> 1 | u64::from_le_bytes(*word) & HIGHEST_BITS;
    }
    bits.count_ones() >= BINARY_BYTES_MIN
}
