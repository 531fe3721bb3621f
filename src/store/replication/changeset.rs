//! A sealed changeset of a replication log, and its number.
//!
//! ```text
//! changeset  segments
//! segment    frames, or one long entry
//! frame      slot within the shard (2 bytes) · length (4 bytes) · a record
//! ```
//! Numbers are little-endian. The records are those of [`crate::replication::record`]. A long entry
//! is split into records only when a [`ChangesetReader`] reaches it, so a long string is never
//! copied as a whole.
//!
//! A changeset has compressed values as their stored bytes. For a replica with another dictionary,
//! the reader expands them.

use std::sync::Arc;

use bytes::Bytes;

use crate::compression::{DetachedValue, Dictionary, DictionaryName};
use crate::key::ShardMap;
use crate::local_slot::LocalSlot;
use crate::replication::record::{BodyKind, Record};
use crate::replication::send_buffer::{EntryHeader, SharedEntry};

/// Slot and length before each frame.
const HEAD_BYTES: usize = 6;

/// Defines a kind of number, so that the compiler refuses to compare it with another kind. In
/// memory and in messages it is a plain `u64`.
#[macro_export]
macro_rules! number_type {
    ($(#[$attribute:meta])* $name:ident) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
        #[derive(serde::Serialize, serde::Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl $name {
            /// The number after this one.
            #[inline]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }

            /// `None` for 0, which stands for none in a message.
            #[inline]
            pub fn non_zero(self) -> Option<Self> {
                (self.0 != 0).then_some(self)
            }
        }
    };
}

number_type! {
    /// The place of a changeset in the log of its shard, from 1. It also stands for all earlier
    /// changesets.
    ChangesetNumber
}

impl ChangesetNumber {
    /// The place before the first changeset, which each replica has reached.
    pub const START: Self = Self(0);

    /// The place before this one. [`Self::START`] has none, and stays.
    #[inline]
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

/// Changes of one shard between two points in time at which no command was running there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changeset {
    /// Position in the log of the shard.
    pub number: ChangesetNumber,
    /// Changes of all replicated slots, in order.
    pub(super) segments: Vec<Segment>,
    /// The dictionary of the stored bytes in its frames.
    pub(super) dictionary: Option<Arc<Dictionary>>,
    /// Whether the state after this changeset is one that clients could see. Otherwise replicas
    /// apply it together with the next one.
    pub ends_batch: bool,
}

/// Consecutive changes within a changeset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Segment {
    Frames(Bytes),
    /// An entry that needs several records or has another dictionary, and its slot.
    LongEntry(LocalSlot, Box<SharedEntry>),
}

impl Segment {
    /// Some segments with only the changes of the slots that `is_kept` accepts.
    pub(super) fn filter_all(segments: &[Self], is_kept: impl Fn(LocalSlot) -> bool) -> Vec<Self> {
        let filter = |segment: &Self| match segment {
            Self::Frames(frames) => Some(Self::Frames(
                filtered(frames, &is_kept).map_or_else(|| frames.clone(), Bytes::from),
            )),
            Self::LongEntry(slot, _) => is_kept(*slot).then(|| segment.clone()),
        };
        segments.iter().filter_map(filter).collect()
    }

    /// Approximate length of the records.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Frames(frames) => frames.len(),
            Self::LongEntry(_, entry) => entry.bytes(),
        }
    }
}

impl Changeset {
    /// Approximate memory of the changeset in bytes.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.segments.iter().map(Segment::bytes).sum::<usize>()
    }

    /// Bytes of long strings that the changeset references instead of copying them.
    /// [`Changeset::bytes`] includes them.
    pub(super) fn shared_bytes(&self) -> usize {
        let shared = |segment: &Segment| match segment {
            Segment::Frames(_) => 0,
            Segment::LongEntry(_, entry) => entry.shared_bytes(),
        };
        self.segments.iter().map(shared).sum()
    }

    /// The bytes by which its large collections grow for a replica that has this dictionary.
    pub fn expansion_bytes(&self, dictionary: Option<DictionaryName>) -> usize {
        let growth = |segment: &Segment| match segment {
            Segment::LongEntry(_, entry)
                if entry.has_stored_elements() && entry.needs_expansion(dictionary) =>
            {
                entry.saved_bytes()
            }
            _ => 0,
        };
        self.segments.iter().map(growth).sum()
    }

    /// A changeset with only the changes of the slots that `is_kept` accepts.
    pub(super) fn filtered(&self, is_kept: impl Fn(LocalSlot) -> bool) -> Self {
        Self {
            segments: Segment::filter_all(&self.segments, is_kept),
            dictionary: self.dictionary.clone(),
            ..*self
        }
    }
}

/// Reads the changes of a changeset in order, in any number of steps.
#[derive(Debug)]
pub struct ChangesetReader {
    changeset: Arc<Changeset>,
    segment: usize,
    /// Bytes of the segment that were read.
    offset: usize,
    /// The last record of a long or an expanded entry.
    record: Vec<u8>,
    /// The dictionary whose stored bytes the replica takes.
    dictionary: Option<DictionaryName>,
    /// Exists if the replica needs the compressed values of the frames expanded.
    shard_map: Option<ShardMap>,
    /// The plain form of the last compressed entry, and its bytes that were read.
    expanded: Option<(LocalSlot, Box<SharedEntry>, usize)>,
}

impl ChangesetReader {
    /// Begins with the first change, for a replica that takes the stored bytes of `dictionary`.
    /// `shard_map` is that of the changeset's database.
    pub fn new(
        changeset: Arc<Changeset>,
        dictionary: Option<DictionaryName>,
        shard_map: &ShardMap,
    ) -> Self {
        let own = changeset.dictionary.as_ref();
        let expands = own.is_some_and(|own| Some(own.name) != dictionary);
        Self {
            changeset,
            segment: 0,
            offset: 0,
            record: Vec::new(),
            dictionary,
            shard_map: expands.then(|| shard_map.clone()),
            expanded: None,
        }
    }

    /// The changeset that is being read.
    pub fn changeset(&self) -> &Changeset {
        &self.changeset
    }

    /// Passes the next records to `put`, until it returns false. Returns whether the changeset has
    /// ended.
    ///
    /// `select` gets each record's slot. It returns `None` to skip the record, or a value that
    /// `put` receives with the record.
    pub fn read<S>(
        &mut self,
        select: impl Fn(LocalSlot) -> Option<S>,
        mut put: impl FnMut(S, &[u8]) -> bool,
    ) -> bool {
        let mut has_room = true;
        while has_room {
            // An expanded entry stands for a change that the position has passed, so all its
            // records go before the next change.
            if let Some((slot, entry, sent)) = self.expanded.take() {
                if let Some(selected) = select(slot) {
                    self.record.clear();
                    let next = entry.encode_into(sent, &mut self.record);
                    self.expanded = next.map(|next| (slot, entry, next));
                    has_room = put(selected, &self.record);
                }
                continue;
            }

            // The offset at which the segment continues; `None` once it has ended.
            let mut next = None;
            match self.changeset.segments.get(self.segment) {
                None => break,
                Some(Segment::Frames(bytes)) => {
                    let mut offset = self.offset;
                    for (slot, record) in frames(&bytes[offset..]) {
                        offset += HEAD_BYTES + record.len();
                        let Some(selected) = select(slot) else {
                            continue;
                        };

                        match self.expand(record) {
                            Some(plain) => self.expanded = Some((slot, plain, 0)),
                            None => has_room = put(selected, record),
                        }
                        if !has_room || self.expanded.is_some() {
                            next = (offset < bytes.len()).then_some(offset);
                            break;
                        }
                    }
                }
                Some(Segment::LongEntry(slot, entry)) => {
                    if let Some(selected) = select(*slot) {
                        if let Some(plain) = entry.expanded_for(self.dictionary) {
                            self.expanded = Some((*slot, Box::new(plain), 0));
                        } else {
                            self.record.clear();
                            next = entry.encode_into(self.offset, &mut self.record);
                            has_room = put(selected, &self.record);
                        }
                    }
                }
            }

            self.segment += usize::from(next.is_none());
            self.offset = next.unwrap_or(0);
        }

        self.expanded.is_none() && self.segment == self.changeset.segments.len()
    }

    /// The plain form of a frame's record, if that has stored bytes which the replica cannot take.
    #[inline]
    fn expand(&self, record: &[u8]) -> Option<Box<SharedEntry>> {
        let shard_map = self.shard_map.as_ref()?;
        let Record::Entry {
            meta,
            attributes,
            key,
            value,
        } = Record::decode(record).ok()?.0
        else {
            return None;
        };
        if meta.body != BodyKind::Compressed {
            return None;
        }

        let header = EntryHeader {
            key,
            slot: shard_map.slot_of(key),
            meta,
            attributes,
        };
        let value = DetachedValue::parse(value, self.changeset.dictionary.as_ref()?)?;
        Some(Box::new(SharedEntry::expanded(header, &value)))
    }
}

fn frames(mut rest: &[u8]) -> impl Iterator<Item = (LocalSlot, &[u8])> {
    std::iter::from_fn(move || {
        let (head, behind) = rest.split_first_chunk::<HEAD_BYTES>()?;
        let [slot_low, slot_high, length @ ..] = *head;
        let (records, behind) = behind.split_at_checked(u32::from_le_bytes(length) as usize)?;
        rest = behind;
        Some((LocalSlot::from_le_bytes([slot_low, slot_high]), records))
    })
}

/// The frames of the slots that `is_kept` accepts; `None` if these are all.
pub(super) fn filtered(records: &[u8], is_kept: impl Fn(LocalSlot) -> bool) -> Option<Vec<u8>> {
    frames(records).find(|(slot, _)| !is_kept(*slot))?;
    let mut kept = Vec::new();
    for (slot, records) in frames(records).filter(|(slot, _)| is_kept(*slot)) {
        put_frame(slot, &mut kept, |out| out.extend_from_slice(records));
    }
    Some(kept)
}

/// Appends a frame with the record that `encode` appends, if it appends one.
#[inline]
pub(super) fn put_frame(slot: LocalSlot, out: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    let [slot_low, slot_high] = slot.to_le_bytes();
    out.extend_from_slice(&[slot_low, slot_high, 0, 0, 0, 0]);
    let records = out.len();
    encode(out);
    // A record has little more than `PART_BYTES`.
    match (out.len() - records) as u32 {
        0 => out.truncate(start),
        length => out[records - size_of::<u32>()..records].copy_from_slice(&length.to_le_bytes()),
    }
}
