//! The rule for one slot: its parts in flight share one link, and no earlier part is unsent.
//!
//! A link keeps the order, and there is none between two links. The *lane* of a slot is *open*
//! while further parts may follow on its link. It is *closed* once a part has failed or stayed
//! behind, and opens again when nothing is in flight.
//!
//! Bound: one lane for each slot of the pending requests.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use ahash::RandomState;

use larder_base::slot::Slot;

/// Names a link for as long as it keeps the order of a slot's requests.
///
/// After a refusal, the other node refuses the slot's later requests until the gateway has
/// acknowledged it. A request behind that acknowledgement could overtake a refused one, so the link
/// then gets a new name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LinkId(pub u64);

impl LinkId {
    /// For a part that takes no link, because it runs in place or in a task of its own.
    pub const NONE: Self = Self(0);
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Lane {
    /// `None` while the lane is closed.
    link: Option<LinkId>,
    in_flight: u32,
}

/// The lanes of one connection. A slot without one may take any link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lanes(HashMap<Slot, Lane, RandomState>);

impl Lanes {
    #[inline]
    pub(super) fn has_in_flight(&self, slot: Slot) -> bool {
        self.0.get(&slot).is_some_and(|lane| lane.in_flight > 0)
    }

    #[inline]
    pub(super) fn is_closed(&self, slot: Slot) -> bool {
        self.0.get(&slot).is_some_and(|lane| lane.link.is_none())
    }

    /// Counts a part as in flight. Returns false, and closes the lane, if that is on another link.
    #[inline]
    pub(super) fn enter(&mut self, slot: Slot, link: LinkId) -> bool {
        let lane = self.0.entry(slot).or_insert_with(|| Lane {
            link: Some(link),
            in_flight: 0,
        });
        if lane.link != Some(link) {
            lane.link = None;
            return false;
        }
        lane.in_flight += 1;
        true
    }

    /// Counts a part as no longer in flight. Returns whether a closed lane may open now.
    #[inline]
    pub(super) fn leave(&mut self, slot: Slot) -> bool {
        let Entry::Occupied(mut entry) = self.0.entry(slot) else {
            unreachable!("a part in flight has a lane");
        };
        let lane = entry.get_mut();
        lane.in_flight -= 1;
        if lane.in_flight > 0 {
            return false;
        }

        // A closed lane stays until the search for unsent parts begins at the first request again.
        let is_closed = lane.link.is_none();
        if !is_closed {
            entry.remove();
        }
        is_closed
    }

    pub(super) fn close(&mut self, slot: Slot) {
        self.0.entry(slot).or_default().link = None;
    }

    /// Opens the lanes that have nothing in flight.
    pub(super) fn open_empty(&mut self) {
        self.0.retain(|_, lane| lane.in_flight > 0);
    }
}

#[cfg(feature = "test-util")]
impl std::hash::Hash for Lanes {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        std::collections::BTreeMap::from_iter(&self.0).hash(state);
    }
}
