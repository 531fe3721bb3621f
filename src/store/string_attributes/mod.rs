//! The optional attributes of a string: the cost of its load, its stale window and its cache tags.
//!
//! They are one byte string. The same bytes are in the entry, the replication record, the digest,
//! the snapshot and the DUMP payload, and only this module interprets them. They contain no point
//! in time, so no clock converts them. A string without attributes has no bytes for them.
//!
//! ```text
//! flags (1 byte: bit 0 cost · bit 1 stale window) · cost in ms (2 bytes) · stale window in seconds (4 bytes)
//! · for each tag: length (1 byte) · name
//! ```
//! A window of 0 seconds marks a TTL that a rule has given to a key without one. The next new
//! expiration removes it.
//!
//! Numbers are little-endian. A new value has only the attributes that its write names. An edit of
//! the value, such as APPEND or INCR, keeps them and sets the cost to 0: the value is no longer the
//! result of a load.
//!
//! `expiry/stale.rs` keeps an entry for its window, and `index/cache_tags.rs` finds the entries of
//! a tag.

#[cfg(test)]
mod tests;

use smallvec::SmallVec;

/// Most tags of one key.
pub const TAGS_MAX: usize = 16;
/// Longest name of a tag.
pub const TAG_BYTES_MAX: usize = 128;
/// Longest encoding of attributes.
pub(crate) const ATTRIBUTES_BYTES_MAX: usize =
    1 + COST_BYTES + WINDOW_BYTES + TAGS_MAX * (1 + TAG_BYTES_MAX);

/// Memory of a link in the tag index, including its share of the B-tree's free space and inner
/// nodes. Measurements gave 23 to 29 bytes, depending on the order of the writes.
pub(super) const TAG_LINK_BYTES: usize = 26;

const HAS_COST: u8 = 1;
const HAS_WINDOW: u8 = 1 << 1;
const COST_BYTES: usize = size_of::<u16>();
const WINDOW_BYTES: usize = size_of::<u32>();

/// The name of a group of keys that are purged together: 1 to [`TAG_BYTES_MAX`] bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheTag<'a>(&'a [u8]);

impl<'a> CacheTag<'a> {
    /// `None` if the name is empty or too long.
    pub fn new(name: &'a [u8]) -> Option<Self> {
        (1..=TAG_BYTES_MAX)
            .contains(&name.len())
            .then_some(Self(name))
    }

    pub fn name(self) -> &'a [u8] {
        self.0
    }
}

/// Valid encoded attributes. The default is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attributes<'a>(&'a [u8]);

/// Attributes with their own copy of the bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AttributesBuf(SmallVec<u8, 64>);

/// The parts of encoded attributes.
#[derive(Default)]
struct Parts<'a> {
    cost_ms: u16,
    stale_seconds: u32,
    tags: &'a [u8],
}

impl<'a> Attributes<'a> {
    /// Validates bytes from another node, a file or a client. `None` if they are empty or invalid.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let mut rest = split(bytes)?.tags;
        for _ in 0..TAGS_MAX {
            if !rest.is_empty() {
                take_tag(&mut rest)?;
            }
        }
        rest.is_empty().then_some(Self(bytes))
    }

    /// The attributes that an entry has stored.
    pub(super) fn from_stored(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// The time that the load of the value took; 0 if the value was not written under a fill lease.
    pub fn cost_ms(self) -> u16 {
        self.parts().cost_ms
    }

    /// The time for which the entry stays after its TTL; 0 if it has no stale window.
    pub fn stale_seconds(self) -> u32 {
        self.parts().stale_seconds
    }

    /// Whether the key's TTL is that of a rule, so that its application expects none.
    pub fn has_rule_ttl(self) -> bool {
        self.0.first().is_some_and(|flags| flags & HAS_WINDOW != 0) && self.stale_seconds() == 0
    }

    /// The tags in the order in which they were given.
    pub fn tags(self) -> impl Iterator<Item = CacheTag<'a>> + Clone {
        let mut rest = self.parts().tags;
        std::iter::from_fn(move || take_tag(&mut rest))
    }

    /// Memory of the attributes in an entry and in the tag index.
    #[inline]
    pub fn memory_bytes(self) -> usize {
        if self.is_empty() {
            0
        } else {
            self.0.len() + self.index_bytes()
        }
    }

    /// Memory of the tags in the tag index.
    pub(super) fn index_bytes(self) -> usize {
        self.tags().count() * TAG_LINK_BYTES
    }

    /// A copy for a key that gets this expiration from a client. A key without one has no stale
    /// window.
    pub fn for_expiration(self, expires_at_ms: Option<u64>) -> AttributesBuf {
        if self.has_rule_ttl() || expires_at_ms.is_none() && self.stale_seconds() > 0 {
            AttributesBuf::new(0, self.cost_ms(), self.tags())
        } else {
            self.into()
        }
    }

    fn parts(self) -> Parts<'a> {
        split(self.0).unwrap_or_default()
    }
}

impl AttributesBuf {
    /// Encodes attributes. A number that is 0 is left out, and so is a repeated tag.
    ///
    /// # Panics
    /// If there are more than [`TAGS_MAX`] tags.
    pub fn new<'a>(
        stale_seconds: u32,
        cost_ms: u16,
        tags: impl Iterator<Item = CacheTag<'a>>,
    ) -> Self {
        let mut encoded = Self(SmallVec::inline([0]));
        if cost_ms > 0 {
            encoded.0[0] |= HAS_COST;
            encoded.0.extend_from_slice_copy(&cost_ms.to_le_bytes());
        }
        if stale_seconds > 0 {
            encoded.0[0] |= HAS_WINDOW;
            encoded
                .0
                .extend_from_slice_copy(&stale_seconds.to_le_bytes());
        }
        for (number, tag) in tags.enumerate() {
            assert!(number < TAGS_MAX, "a command checks the number of tags");
            if !encoded.as_attributes().tags().any(|earlier| earlier == tag) {
                encoded.0.push(tag.0.len() as u8);
                encoded.0.extend_from_slice_copy(tag.0);
            }
        }
        if encoded.0.len() == 1 {
            Self::default()
        } else {
            encoded
        }
    }

    #[inline]
    pub fn as_attributes(&self) -> Attributes<'_> {
        Attributes(&self.0)
    }

    /// The attributes of a key whose TTL is that of a rule. A stale window stays in place of the
    /// mark.
    pub fn with_rule_ttl(mut self) -> Self {
        if self.0.is_empty() {
            self.0.push(0);
        }
        let flags = self.0[0];
        if flags & HAS_WINDOW == 0 {
            self.0[0] |= HAS_WINDOW;
            self.0.insert_from_slice_copy(
                if flags & HAS_COST == 0 {
                    1
                } else {
                    1 + COST_BYTES
                },
                &[0; WINDOW_BYTES],
            );
        }
        self
    }

    /// The attributes after an edit of the value.
    pub(super) fn without_cost(mut self) -> Self {
        clear_cost(&mut self.0);
        self
    }
}

impl From<Attributes<'_>> for AttributesBuf {
    fn from(attributes: Attributes<'_>) -> Self {
        Self(SmallVec::from(attributes.0))
    }
}

/// The state of an entry at some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// The key exists.
    Fresh,
    /// The TTL has ended, but the stale window has not.
    Stale,
    /// The entry only waits for its removal.
    Expired,
}

impl Freshness {
    /// The state of an entry with this expiration. `stale_seconds` is called only if the TTL has
    /// ended.
    #[inline]
    pub(crate) fn of(
        expires_at_ms: Option<u64>,
        stale_seconds: impl FnOnce() -> u32,
        now_ms: u64,
    ) -> Self {
        match expires_at_ms {
            Some(expires_at_ms) if expires_at_ms <= now_ms => {
                if window_end_ms(expires_at_ms, stale_seconds()) > now_ms {
                    Self::Stale
                } else {
                    Self::Expired
                }
            }
            _ => Self::Fresh,
        }
    }
}

/// The end of a stale window, in Unix ms.
pub(super) fn window_end_ms(expires_at_ms: u64, stale_seconds: u32) -> u64 {
    expires_at_ms.saturating_add(u64::from(stale_seconds) * 1000)
}

/// Sets the cost in encoded attributes to 0. Their length stays, so a primary that edits a string
/// in place and a replica that rewrites it get the same bytes.
pub(super) fn clear_cost(bytes: &mut [u8]) {
    if let [flags, rest @ ..] = bytes
        && *flags & HAS_COST != 0
    {
        rest[..COST_BYTES].fill(0);
    }
}

/// Splits encoded attributes; `None` if the flags are missing or unknown, or a number is truncated.
fn split(bytes: &[u8]) -> Option<Parts<'_>> {
    let (&flags, mut rest) = bytes.split_first()?;
    let mut parts = Parts::default();
    if flags & HAS_COST != 0 {
        parts.cost_ms = u16::from_le_bytes(rest.split_off(..COST_BYTES)?.try_into().ok()?);
    }
    if flags & HAS_WINDOW != 0 {
        parts.stale_seconds = u32::from_le_bytes(rest.split_off(..WINDOW_BYTES)?.try_into().ok()?);
    }
    parts.tags = rest;
    (flags & !(HAS_COST | HAS_WINDOW) == 0).then_some(parts)
}

/// Takes the tag at the start of `bytes`; `None` if there is no valid one.
fn take_tag<'a>(bytes: &mut &'a [u8]) -> Option<CacheTag<'a>> {
    let length = *bytes.split_off_first()?;
    CacheTag::new(bytes.split_off(..usize::from(length))?)
}
