//! The slots that a client's forwarded writes may still change, for the [order of
//! writes](larder_hub::clients::write_order).
//!
//! A write gets one [`Claim`] when it is admitted. Whatever can still run the write has a copy: its
//! request, each call in an upstream, and the task of an isolated request. Only dropping the last
//! copy ends the claim, so no place where a write waits can be forgotten.

use std::cell::RefCell;
use std::rc::Rc;

use slab::Slab;
use smallvec::SmallVec;

use larder_base::slot::Slot;
use larder_cluster_rules::slot_set::SlotSet;

/// All claims of one client.
#[derive(Default)]
pub(crate) struct Claims(RefCell<Slab<ClaimedSlots>>);

struct ClaimedSlots {
    slots: SmallVec<Slot, 4>,
    copies: usize,
}

impl Claims {
    /// Claims these slots until the result and its clones are dropped.
    #[inline]
    pub(crate) fn add(self: &Rc<Self>, slots: SmallVec<Slot, 4>) -> Claim {
        let key = self
            .0
            .borrow_mut()
            .insert(ClaimedSlots { slots, copies: 1 });
        Claim {
            all: Rc::clone(self),
            key,
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// The slots of all claims.
    pub(crate) fn slots(&self) -> SlotSet {
        let claims = self.0.borrow();
        let slots = claims.iter().flat_map(|entry| &entry.1.slots);
        slots.copied().collect()
    }
}

/// See the module.
pub(crate) struct Claim {
    all: Rc<Claims>,
    key: usize,
}

impl Claim {
    /// Gives up all other slots, in which the write has ended.
    pub(crate) fn retain(&self, slots: &SlotSet) {
        let mut claims = self.all.0.borrow_mut();
        claims[self.key].slots.retain(|slot| slots.contains(*slot));
    }
}

impl Clone for Claim {
    #[inline]
    fn clone(&self) -> Self {
        self.all.0.borrow_mut()[self.key].copies += 1;
        Self {
            all: Rc::clone(&self.all),
            key: self.key,
        }
    }
}

impl Drop for Claim {
    #[inline]
    fn drop(&mut self) {
        let mut claims = self.all.0.borrow_mut();
        let claimed = &mut claims[self.key];
        claimed.copies -= 1;
        if claimed.copies == 0 {
            claims.remove(self.key);
        }
    }
}
