//! The members of a large sorted set with their scores, addressed by number.
//!
//! Members lie in pages, so growing copies at most one page. New members reuse the numbers of
//! removed ones. If too many slots are vacant, the last members move into them
//! ([`MemberPool::next_compaction`]), so memory shrinks with the set. The caller then updates tree
//! and index, which refer to members by number.
//!
//! A vacant slot has the score NaN, which no member has. Its text holds the numbers of the previous
//! and next vacant slot. The last slot is never vacant.

use crate::cpu;
use crate::memory::size_class::size_class;
use crate::value::relocator::{Paused, Relocator};
use crate::value::small_bytes::SmallBytes;

/// Members per page: 32 KiB.
const PAGE_MEMBERS: usize = 1024;
/// Initial capacity of the first page.
const FIRST_ROOM: usize = 64;
/// Vacant slots always allowed, in addition to half the number of members.
const VACANT_MIN: usize = 16;
/// Ends the list of vacant slots.
const NONE: u32 = u32::MAX;

#[derive(Clone, Debug)]
struct ScoredMember {
    text: SmallBytes,
    score: f64,
}

/// Members with their scores, addressed by number.
#[derive(Debug)]
pub(crate) struct MemberPool {
    /// All pages but the last are full; none is empty.
    pages: Vec<Vec<ScoredMember>>,
    /// Heap memory of pages and long members.
    bytes: usize,
    vacant: usize,
    first_vacant: u32,
}

impl Default for MemberPool {
    fn default() -> Self {
        Self {
            pages: Vec::new(),
            bytes: 0,
            vacant: 0,
            first_vacant: NONE,
        }
    }
}

impl Clone for MemberPool {
    fn clone(&self) -> Self {
        let pages = self.pages.clone();
        // Clones have no spare capacity.
        let bytes_of = |pages: &[Vec<ScoredMember>]| pages.iter().map(page_bytes).sum::<usize>();
        let bytes = self.bytes - bytes_of(&self.pages) + bytes_of(&pages);
        Self {
            pages,
            bytes,
            ..*self
        }
    }
}

impl MemberPool {
    /// Number of slots, vacant ones included.
    #[inline]
    fn places(&self) -> usize {
        match self.pages.last() {
            Some(last) => (self.pages.len() - 1) * PAGE_MEMBERS + last.len(),
            None => 0,
        }
    }

    /// Number of members.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.places() - self.vacant
    }

    /// Whether the members have exactly the numbers below [`len`](Self::len).
    #[inline]
    pub(crate) fn is_dense(&self) -> bool {
        self.vacant == 0
    }

    /// Heap memory of the pool.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.bytes + size_class(self.pages.capacity() * size_of::<Vec<ScoredMember>>())
    }

    #[inline]
    fn at(&self, id: u32) -> &ScoredMember {
        &self.pages[id as usize / PAGE_MEMBERS][id as usize % PAGE_MEMBERS]
    }

    #[inline]
    fn at_mut(&mut self, id: u32) -> &mut ScoredMember {
        &mut self.pages[id as usize / PAGE_MEMBERS][id as usize % PAGE_MEMBERS]
    }

    /// The bytes of a member.
    ///
    /// # Panics
    /// This and the functions below panic if no member has this number. Tree and index hold only
    /// valid numbers.
    #[inline]
    pub(crate) fn text(&self, id: u32) -> &[u8] {
        &self.at(id).text
    }

    /// The score of a member.
    #[inline]
    pub(crate) fn score(&self, id: u32) -> f64 {
        self.at(id).score
    }

    #[inline]
    pub(crate) fn prefetch(&self, id: u32) {
        cpu::prefetch_start(self.at(id));
    }

    /// Sets the score of a member. The caller updates the tree.
    #[inline]
    pub(crate) fn set_score(&mut self, id: u32, score: f64) {
        self.at_mut(id).score = score;
    }

    /// Adds a member and returns its number.
    pub(crate) fn insert(&mut self, text: SmallBytes, score: f64) -> u32 {
        self.bytes += text.heap_bytes();
        let member = ScoredMember { text, score };
        if self.first_vacant != NONE {
            let id = self.first_vacant;
            self.unlink(id);
            *self.at_mut(id) = member;
            return id;
        }
        let id = self.places() as u32;
        self.page_with_room().push(member);
        id
    }

    /// The last page, with room for one more member.
    fn page_with_room(&mut self) -> &mut Vec<ScoredMember> {
        match self.pages.last_mut() {
            Some(last) if last.len() < PAGE_MEMBERS => {
                if last.len() == last.capacity() {
                    let room = (last.len() * 3 / 2).clamp(FIRST_ROOM, PAGE_MEMBERS);
                    self.bytes -= page_bytes(last);
                    last.reserve_exact(room - last.len());
                    self.bytes += page_bytes(last);
                }
            }
            full => {
                let room = if full.is_some() {
                    PAGE_MEMBERS
                } else {
                    FIRST_ROOM
                };
                let page = Vec::with_capacity(room);
                self.bytes += page_bytes(&page);
                self.pages.push(page);
            }
        }

        let last = self.pages.len() - 1;
        &mut self.pages[last]
    }

    /// Removes a member. Its slot becomes vacant, or is freed at the end.
    pub(crate) fn remove(&mut self, id: u32) -> (SmallBytes, f64) {
        let next = self.first_vacant;
        if next != NONE {
            let (_, behind) = self.link(next);
            self.set_link(next, id, behind);
        }
        let vacant = ScoredMember {
            text: link_text(NONE, next),
            score: f64::NAN,
        };
        let removed = std::mem::replace(self.at_mut(id), vacant);
        self.first_vacant = id;
        self.vacant += 1;
        self.bytes -= removed.text.heap_bytes();
        self.trim();
        (removed.text, removed.score)
    }

    /// If too many slots are vacant: the number of the last member, and a vacant slot for it.
    pub(crate) fn next_compaction(&self) -> Option<(u32, u32)> {
        (self.vacant > VACANT_MIN + self.len() / 2)
            .then(|| ((self.places() - 1) as u32, self.first_vacant))
    }

    /// Moves the last member to a vacant slot.
    pub(crate) fn move_last(&mut self, to: u32) {
        self.unlink(to);
        if let Some(member) = self.pop() {
            *self.at_mut(to) = member;
        }
        self.trim();
    }

    /// Frees vacant slots at the end.
    fn trim(&mut self) {
        while let Some(id) = self.places().checked_sub(1).map(|last| last as u32)
            && self.at(id).score.is_nan()
        {
            self.unlink(id);
            self.pop();
        }
    }

    /// Removes the last slot, and its page if that is empty then.
    fn pop(&mut self) -> Option<ScoredMember> {
        let last = self.pages.last_mut()?;
        let member = last.pop();
        if last.is_empty() {
            self.bytes -= page_bytes(last);
            self.pages.pop();
        }
        member
    }

    /// The previous and the next vacant slot.
    fn link(&self, id: u32) -> (u32, u32) {
        match *self.text(id) {
            [a, b, c, d, e, f, g, h] => (
                u32::from_le_bytes([a, b, c, d]),
                u32::from_le_bytes([e, f, g, h]),
            ),
            _ => (NONE, NONE),
        }
    }

    fn set_link(&mut self, id: u32, before: u32, behind: u32) {
        self.at_mut(id).text = link_text(before, behind);
    }

    /// Removes a slot from the list of vacant ones.
    fn unlink(&mut self, id: u32) {
        let (before, behind) = self.link(id);
        if before == NONE {
            self.first_vacant = behind;
        } else {
            let (first, _) = self.link(before);
            self.set_link(before, first, behind);
        }
        if behind != NONE {
            let (_, last) = self.link(behind);
            self.set_link(behind, before, last);
        }
        self.vacant -= 1;
    }

    /// Moves the allocations to new memory.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator<'_>) -> Result<(), Paused> {
        relocator.vec(&mut self.pages);
        relocator.each(self.pages.len(), |relocator, at| {
            relocator.items(&mut self.pages[at], |member, relocator| {
                member.text.relocate(relocator)
            })
        })
    }

    /// Recounts all sums and checks the list of vacant slots.
    #[cfg(test)]
    pub(crate) fn validate(&self) {
        for (number, page) in self.pages.iter().enumerate() {
            let is_last = number + 1 == self.pages.len();
            assert!(page.len() == PAGE_MEMBERS || is_last && !page.is_empty());
        }

        let texts = self
            .pages
            .iter()
            .flatten()
            .map(|member| member.text.heap_bytes())
            .sum::<usize>();
        let pages = self
            .pages
            .iter()
            .map(|page| size_class(page.capacity() * size_of::<ScoredMember>()));
        assert_eq!(self.bytes, texts + pages.sum::<usize>());

        let mut before = NONE;
        let mut at = self.first_vacant;
        let mut count = 0;
        while at != NONE {
            assert!(self.score(at).is_nan() && self.link(at).0 == before);
            before = at;
            at = self.link(at).1;
            count += 1;
        }
        let vacant = self
            .pages
            .iter()
            .flatten()
            .filter(|member| member.score.is_nan())
            .count();
        assert_eq!((count, vacant), (self.vacant, self.vacant));

        assert!(
            self.pages
                .iter()
                .flatten()
                .last()
                .is_none_or(|member| !member.score.is_nan())
        );
        assert!(self.vacant <= VACANT_MIN + self.len() / 2 + 1);
    }
}

/// Heap memory of a page, without its long members.
fn page_bytes(page: &Vec<ScoredMember>) -> usize {
    size_class(page.capacity() * size_of::<ScoredMember>())
}

/// Text of a vacant slot.
fn link_text(before: u32, behind: u32) -> SmallBytes {
    SmallBytes::concat(&[&before.to_le_bytes(), &behind.to_le_bytes()])
}
