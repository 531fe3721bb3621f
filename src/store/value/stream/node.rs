//! A stream node: a listpack of entries in the exact layout of Redis, so DUMP and RESTORE can copy
//! it.
//!
//! ```text
//! header  live  deleted  num-fields  field …  0
//! entry   flags  ms-diff  seq-diff  [num-fields  field value …  |  value …]  lp-count
//! ```
//!
//! The header lists the fields of the master entry, the first one of the node. An entry with the
//! same fields has a flag and stores only its values. IDs are stored as differences to that of the
//! master entry, by which the stream finds the node.
//!
//! `lp-count` is the number of elements of the entry before it, for reading backwards. The zero
//! behind the header ends that iteration. Deleted entries are only flagged; their memory is freed
//! with the node.
//!
//! Received nodes are validated by [`check`] before use. Functions here return `None` on invalid
//! data and never panic.

use crate::value::listpack::{Pack, PackBuf, PackOffset};
use crate::value::stream::id::StreamId;

/// Flag of a deleted entry.
const DELETED: i64 = 1;
/// Flag of an entry with the fields in the header.
pub(crate) const SAME_FIELDS: i64 = 2;
/// Elements of every entry: flags and the two differences.
const FIXED_ELEMENTS: usize = 3;

/// The header of a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeHeader {
    pub live: u64,
    pub deleted: u64,
    /// Number of fields.
    pub fields: usize,
    /// Position of the first field, or of the final zero if there are no fields.
    pub fields_at: PackOffset,
}

impl NodeHeader {
    /// Reads the header of a node.
    pub(crate) fn read(pack: Pack<'_>) -> Option<Self> {
        let live_at = pack.first()?;
        let deleted_at = pack.next(live_at)?;
        let count_at = pack.next(deleted_at)?;
        Some(Self {
            live: number(pack, live_at)?,
            deleted: number(pack, deleted_at)?,
            fields: number(pack, count_at)? as usize,
            fields_at: pack.next(count_at)?,
        })
    }

    /// Position of the zero that ends the header. The first entry follows it.
    pub(crate) fn end(&self, pack: Pack<'_>) -> Option<PackOffset> {
        skip(pack, self.fields_at, self.fields)
    }
}

/// The elements of an entry before its fields.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamEntryHeader {
    pub flags_at: PackOffset,
    /// [`DELETED`] and [`SAME_FIELDS`].
    pub flags: i64,
    pub id: StreamId,
    /// Number of field-value pairs.
    pub fields: usize,
    /// Position of the first field, or of the first value if the header has the fields.
    pub body_at: PackOffset,
}

impl StreamEntryHeader {
    /// Reads the entry that begins at `flags_at`.
    pub(crate) fn read(
        pack: Pack<'_>,
        master: StreamId,
        header: &NodeHeader,
        flags_at: PackOffset,
    ) -> Option<Self> {
        let flags = pack.get(flags_at).as_int()?;
        let ms_at = pack.next(flags_at)?;
        let seq_at = pack.next(ms_at)?;
        let id = StreamId {
            ms: master.ms.wrapping_add(pack.get(ms_at).as_int()? as u64),
            seq: master.seq.wrapping_add(pack.get(seq_at).as_int()? as u64),
        };
        let mut body_at = pack.next(seq_at)?;
        let mut fields = header.fields;
        if flags & SAME_FIELDS == 0 {
            fields = number(pack, body_at)? as usize;
            body_at = pack.next(body_at)?;
        }
        Some(Self {
            flags_at,
            flags,
            id,
            fields,
            body_at,
        })
    }

    /// Whether the entry is deleted.
    pub(crate) fn is_deleted(&self) -> bool {
        self.flags & DELETED != 0
    }

    /// Number of elements for fields and values.
    fn body_elements(&self) -> usize {
        if self.flags & SAME_FIELDS == 0 {
            self.fields * 2
        } else {
            self.fields
        }
    }

    /// Position of `lp-count`, the last element of the entry.
    pub(crate) fn end(&self, pack: Pack<'_>) -> Option<PackOffset> {
        skip(pack, self.body_at, self.body_elements())
    }
}

/// Position of the entry whose `lp-count` is at `count_at`. Returns `None` at the end of the
/// header.
pub(crate) fn entry_before(pack: Pack<'_>, count_at: PackOffset) -> Option<PackOffset> {
    let elements = number(pack, count_at)?;
    if elements == 0 {
        return None;
    }
    let mut at = count_at;
    for _ in 0..elements {
        at = pack.prev(at)?;
    }
    Some(at)
}

/// The greatest ID in the node, deleted entries included.
pub(crate) fn last_id(pack: Pack<'_>, master: StreamId) -> Option<StreamId> {
    let flags_at = entry_before(pack, pack.last()?)?;
    Some(StreamEntryHeader::read(pack, master, &NodeHeader::read(pack)?, flags_at)?.id)
}

/// Creates a node for a first entry with `pairs`. The header counts that entry, which the caller
/// must push next.
pub(crate) fn with_head<'p>(pairs: impl ExactSizeIterator<Item = (&'p [u8], &'p [u8])>) -> PackBuf {
    let mut node = PackBuf::new();
    node.push_back_int(1);
    node.push_back_int(0);
    node.push_back_int(pairs.len() as i64);
    for (field, _) in pairs {
        node.push_back(field);
    }
    node.push_back_int(0);
    node
}

/// Whether the header has exactly the fields of `pairs`.
pub(crate) fn has_fields<'p>(
    pack: Pack<'_>,
    header: &NodeHeader,
    mut pairs: impl ExactSizeIterator<Item = (&'p [u8], &'p [u8])>,
) -> bool {
    let mut fields = pack.iter_from(header.fields_at);
    pairs.len() == header.fields
        && pairs.all(|(field, _)| fields.next().is_some_and(|known| known.eq_bytes(field)))
}

/// Appends an entry that the header counts already. Omits the fields if `same`.
pub(crate) fn push_entry<'p>(
    node: &mut PackBuf,
    master: StreamId,
    id: StreamId,
    same: bool,
    pairs: impl ExactSizeIterator<Item = (&'p [u8], &'p [u8])>,
) {
    let fields = pairs.len();
    node.push_back_all(|entry| {
        entry.push_int(if same { SAME_FIELDS } else { 0 });
        entry.push_int(id.ms.wrapping_sub(master.ms) as i64);
        entry.push_int(id.seq.wrapping_sub(master.seq) as i64);
        if !same {
            entry.push_int(fields as i64);
        }
        for (field, value) in pairs {
            if !same {
                entry.push(field);
            }
            entry.push(value);
        }
        let elements = if same { fields } else { fields * 2 + 1 };
        entry.push_int((elements + FIXED_ELEMENTS) as i64);
    });
}

/// Flags an entry as deleted without updating the header. No other element moves, because flags
/// take one byte.
pub(crate) fn flag_deleted(node: &mut PackBuf, entry: &StreamEntryHeader) {
    node.replace_int(entry.flags_at, entry.flags | DELETED);
}

/// Removes deleted entries from the end whose IDs exceed `last_id`. Returns false if there were
/// none.
pub(crate) fn drop_deleted_behind(node: &mut PackBuf, master: StreamId, last_id: StreamId) -> bool {
    let mut dropped = false;
    while let Some(header) = NodeHeader::read(node.as_pack())
        && let Some(flags_at) = node
            .as_pack()
            .last()
            .and_then(|last| entry_before(node.as_pack(), last))
        && let Some(entry) = StreamEntryHeader::read(node.as_pack(), master, &header, flags_at)
        && entry.is_deleted()
        && entry.id > last_id
    {
        node.truncate(flags_at);
        set_counts(node, header.live, header.deleted.saturating_sub(1));
        dropped = true;
    }
    dropped
}

/// Sets the counters in the header. Elements behind them may move.
pub(crate) fn set_counts(node: &mut PackBuf, live: u64, deleted: u64) {
    let Some(live_at) = node.as_pack().first() else {
        return;
    };
    let live_at = node.replace_int(live_at, live as i64);
    let Some(deleted_at) = node.as_pack().next(live_at) else {
        return;
    };
    if node.as_pack().get(deleted_at).as_int() != Some(deleted as i64) {
        node.replace_int(deleted_at, deleted as i64);
    }
}

/// Validates a listpack as a node: complete entries with ascending IDs, and correct counters.
pub(crate) fn check(pack: Pack<'_>, master: StreamId) -> bool {
    check_entries(pack, master).unwrap_or(false)
}

fn check_entries(pack: Pack<'_>, master: StreamId) -> Option<bool> {
    let header = NodeHeader::read(pack)?;
    // Limits all counts by the number of elements, so that no sum overflows.
    if header.fields > pack.len()
        || header.live > pack.len() as u64
        || header.deleted > pack.len() as u64
    {
        return None;
    }
    let mut end = header.end(pack)?;
    if pack.get(end).as_int()? != 0 {
        return None;
    }
    let mut live = 0;
    let mut deleted = 0;
    let mut before = None;
    while let Some(flags_at) = pack.next(end) {
        let entry = StreamEntryHeader::read(pack, master, &header, flags_at)?;
        if !(0..=DELETED | SAME_FIELDS).contains(&entry.flags) || entry.fields > pack.len() {
            return None;
        }
        if entry.id < master || before.is_some_and(|before| before >= entry.id) {
            return None;
        }
        before = Some(entry.id);
        end = entry.end(pack)?;
        let own_number = usize::from(entry.flags & SAME_FIELDS == 0);
        if number(pack, end)? != (entry.body_elements() + own_number + FIXED_ELEMENTS) as u64 {
            return None;
        }
        *(if entry.is_deleted() {
            &mut deleted
        } else {
            &mut live
        }) += 1;
    }
    Some(live == header.live && deleted == header.deleted)
}

/// Position of the element `count` behind `at`.
fn skip(pack: Pack<'_>, mut at: PackOffset, count: usize) -> Option<PackOffset> {
    for _ in 0..count {
        at = pack.next(at)?;
    }
    Some(at)
}

/// Reads an element as a count.
fn number(pack: Pack<'_>, at: PackOffset) -> Option<u64> {
    u64::try_from(pack.get(at).as_int()?).ok()
}
