//! XTRIM: removes the oldest entries, by number or by ID.
//!
//! Exact trimming deletes single entries in the last affected node. Approximate trimming removes
//! whole nodes only, and can be limited to a number of entries.

use crate::value::listpack::{PackBuf, PackOffset};
use crate::value::stream::entries::{self, StreamEntries};
use crate::value::stream::id::StreamId;
use crate::value::stream::node::{self, NodeHeader, StreamEntryHeader};

/// Which entries to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrimStrategy {
    /// Keep this many of the newest entries.
    MaxLen(u64),
    /// Keep entries from this ID on.
    MinId(StreamId),
}

/// Arguments of XTRIM, and of XADD with a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trim {
    pub strategy: TrimStrategy,
    /// Remove whole nodes only.
    pub approximate: bool,
    /// Most entries to remove.
    pub limit: Option<u64>,
}

impl StreamEntries {
    /// Removes entries from the start. Returns their number.
    pub fn trim(&mut self, trim: Trim) -> u64 {
        let mut removed = 0;
        while let Some((master, node)) = self.nodes.first().and_then(|first| self.nodes.at(first)) {
            if let TrimStrategy::MaxLen(count) = trim.strategy
                && self.length <= count
            {
                break;
            }
            let Some(header) = NodeHeader::read(node.as_pack()) else {
                break;
            };
            if trim
                .limit
                .is_some_and(|limit| removed + header.live > limit)
            {
                break;
            }
            let whole = match trim.strategy {
                TrimStrategy::MaxLen(count) => self.length - header.live >= count,
                TrimStrategy::MinId(id) => {
                    node::last_id(node.as_pack(), master).is_none_or(|last| last < id)
                }
            };
            if whole {
                self.drop_first_node(header.live);
                removed += header.live;
                continue;
            }
            if !trim.approximate {
                removed += self.trim_first_node(trim.strategy);
            }
            break;
        }
        if removed > 0 {
            self.update_first();
        }
        removed
    }

    fn drop_first_node(&mut self, live: u64) {
        if let Some((master, node)) = self.nodes.pop_first() {
            self.dirty_elements.mark_id(master);
            self.packs_bytes -= node.capacity_bytes();
            self.length -= live;
            self.deleted_prefix = None;
        }
    }

    /// Deletes entries of the first node, which keeps some. Returns their number.
    fn trim_first_node(&mut self, strategy: TrimStrategy) -> u64 {
        let surplus = match strategy {
            TrimStrategy::MaxLen(count) => self.length.saturating_sub(count),
            TrimStrategy::MinId(_) => u64::MAX,
        };
        let first = self.nodes.first();
        let deleted_prefix = self.deleted_prefix;
        let Some((master, node)) = first.and_then(|first| self.nodes.at_mut(first)) else {
            return 0;
        };
        let before_bytes = node.capacity_bytes();
        let before_len = node.bytes_len();
        let Some((header, removed)) = delete_first(node, master, strategy, surplus, deleted_prefix)
        else {
            return 0;
        };
        if removed == header.live {
            self.drop_first_node(removed);
            return removed;
        }
        if removed > 0 {
            self.dirty_elements.mark_id(master);
            node::set_counts(node, header.live - removed, header.deleted + removed);
        }
        if node.bytes_len() != before_len {
            self.deleted_prefix = None;
        }
        self.packs_bytes = self.packs_bytes - before_bytes + node.capacity_bytes();
        self.length -= removed;
        removed
    }
}

/// Flags up to `surplus` entries as deleted, unless `strategy` keeps them. Returns the header as it
/// was, and the number of deleted entries.
fn delete_first(
    node: &mut PackBuf,
    master: StreamId,
    strategy: TrimStrategy,
    surplus: u64,
    deleted_prefix: Option<(StreamId, PackOffset)>,
) -> Option<(NodeHeader, u64)> {
    let header = NodeHeader::read(node.as_pack())?;
    let mut end = entries::first_entry_end(node.as_pack(), master, &header, deleted_prefix)?;
    let mut removed = 0;
    while removed < surplus
        && let Some(flags_at) = node.as_pack().next(end)
    {
        let entry = StreamEntryHeader::read(node.as_pack(), master, &header, flags_at)?;
        if let TrimStrategy::MinId(id) = strategy
            && entry.id >= id
        {
            break;
        }
        end = entry.end(node.as_pack())?;
        if !entry.is_deleted() {
            node::flag_deleted(node, &entry);
            removed += 1;
        }
    }
    Some((header, removed))
}
