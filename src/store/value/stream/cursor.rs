//! Iterates over a range of stream entries in either direction.
//!
//! A cursor returns the ID of an entry, and then its field-value pairs one by one. Pairs are read
//! from the node without copying or allocating; those not requested are skipped. Deleted entries
//! are skipped as well.

use crate::value::listpack::{Element, Pack, PackBuf, PackOffset};
use crate::value::stream::id::StreamId;
use crate::value::stream::id_map::{IdMap, IdMapPosition};
use crate::value::stream::node::{self, NodeHeader, StreamEntryHeader};

/// Entries to check backwards from the end of the last node. Finds the start of a range near the
/// end quickly.
const NEAR_END: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Forward,
    Backward,
}

/// Position in the entries. The current node stays parsed between calls.
#[derive(Debug)]
pub struct EntryCursor<'a> {
    nodes: &'a IdMap<PackBuf>,
    /// The next node to open.
    next: Option<IdMapPosition>,
    start: StreamId,
    end: StreamId,
    direction: Direction,
    open: Option<OpenNode<'a>>,
}

/// The node that the cursor is in.
#[derive(Debug)]
struct OpenNode<'a> {
    master: StreamId,
    pack: Pack<'a>,
    header: NodeHeader,
    /// Last element before the next entry, when iterating forward: the end of the header or of an
    /// entry. When iterating backward, last element of the next entry.
    end: Option<PackOffset>,
    /// Pairs of the current entry that were not returned yet.
    pairs_left: usize,
    /// Next field in the node's header, if the current entry shares the fields of its master entry.
    shared_field_at: Option<PackOffset>,
    /// Next field or value of the current entry; the element behind its pairs when none is left.
    body_at: Option<PackOffset>,
}

impl<'a> EntryCursor<'a> {
    /// Creates a cursor over the entries from `start` to `end`, both included.
    pub(super) fn new(
        nodes: &'a IdMap<PackBuf>,
        start: StreamId,
        end: StreamId,
        direction: Direction,
    ) -> Self {
        // An ID belongs to the last node whose master ID is not greater.
        let next = match direction {
            _ if start > end => None,
            Direction::Forward => nodes.floor(start).or(nodes.first()),
            Direction::Backward => nodes.floor(end),
        };
        Self {
            nodes,
            next,
            start,
            end,
            direction,
            open: None,
        }
    }

    /// Advances to the next entry and returns its ID. Returns `None` at the end, also if called
    /// again.
    pub fn next_id(&mut self) -> Option<StreamId> {
        loop {
            if self.open.is_none() {
                self.open = self.next_node();
            }
            let open = self.open.as_mut()?;
            let Some(entry) = open.step(self.direction) else {
                self.open = None;
                continue;
            };
            if entry.is_deleted() || entry.id < self.start || entry.id > self.end {
                let beyond = match self.direction {
                    Direction::Forward => entry.id > self.end,
                    Direction::Backward => entry.id < self.start,
                };
                if beyond {
                    self.finish();
                    return None;
                }
                continue;
            }
            return Some(entry.id);
        }
    }

    /// Number of pairs that [`pair`](Self::pair) will return for the current entry.
    pub fn pairs(&self) -> usize {
        self.open.as_ref().map_or(0, |open| open.pairs_left)
    }

    /// Returns the next field and value of the current entry.
    pub fn pair(&mut self) -> Option<(Element<'a>, Element<'a>)> {
        self.open.as_mut()?.pair()
    }

    fn next_node(&mut self) -> Option<OpenNode<'a>> {
        let position = self.next?;
        self.next = match self.direction {
            Direction::Forward => self.nodes.next(position),
            Direction::Backward => self.nodes.previous(position),
        };
        let (master, node) = self.nodes.at(position)?;
        let pack = node.as_pack();
        let header = NodeHeader::read(pack)?;
        let end = match self.direction {
            // Consumers of new entries start close to the end of a stream.
            Direction::Forward if self.next.is_none() && self.start > master => {
                near_end(pack, master, &header, self.start).or_else(|| header.end(pack))
            }
            Direction::Forward => header.end(pack),
            Direction::Backward => pack.last(),
        };
        Some(OpenNode {
            master,
            pack,
            header,
            end,
            pairs_left: 0,
            shared_field_at: None,
            body_at: None,
        })
    }

    fn finish(&mut self) {
        self.open = None;
        self.next = None;
    }
}

/// Finds the end of the last entry before `start` if at most [`NEAR_END`] entries follow it.
fn near_end(
    pack: Pack<'_>,
    master: StreamId,
    header: &NodeHeader,
    start: StreamId,
) -> Option<PackOffset> {
    if header.live + header.deleted <= NEAR_END as u64 {
        return None;
    }
    let mut end = pack.last()?;
    for _ in 0..NEAR_END {
        let flags_at = node::entry_before(pack, end)?;
        if StreamEntryHeader::read(pack, master, header, flags_at)?.id < start {
            return Some(end);
        }
        end = pack.prev(flags_at)?;
    }
    None
}

impl<'a> OpenNode<'a> {
    /// Advances to the next entry of this node.
    fn step(&mut self, direction: Direction) -> Option<StreamEntryHeader> {
        let flags_at = match direction {
            Direction::Forward => {
                self.skip_pairs();
                let end = self.body_at.take().or(self.end.take())?;
                self.pack.next(end)?
            }
            Direction::Backward => {
                let flags_at = node::entry_before(self.pack, self.end.take()?)?;
                self.end = self.pack.prev(flags_at);
                flags_at
            }
        };
        let entry = StreamEntryHeader::read(self.pack, self.master, &self.header, flags_at)?;
        self.pairs_left = entry.fields;
        self.shared_field_at =
            (entry.flags & node::SAME_FIELDS != 0).then_some(self.header.fields_at);
        self.body_at = Some(entry.body_at);
        Some(entry)
    }

    /// Skips the remaining pairs of the current entry.
    fn skip_pairs(&mut self) {
        let elements = if self.shared_field_at.is_some() {
            self.pairs_left
        } else {
            self.pairs_left * 2
        };
        for _ in 0..elements {
            self.body_at = self.body_at.and_then(|at| self.pack.next(at));
        }
        self.pairs_left = 0;
    }

    fn pair(&mut self) -> Option<(Element<'a>, Element<'a>)> {
        if self.pairs_left == 0 {
            return None;
        }
        let at = self.body_at?;
        let (field, value_at) = match self.shared_field_at {
            Some(field_at) => {
                self.shared_field_at = self.pack.next(field_at);
                (self.pack.get(field_at), at)
            }
            None => (self.pack.get(at), self.pack.next(at)?),
        };
        self.body_at = self.pack.next(value_at);
        self.pairs_left -= 1;
        Some((field, self.pack.get(value_at)))
    }
}
