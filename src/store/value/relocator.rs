//! Moves the allocations of values to new memory, in steps of bounded work.
//!
//! A move keeps content, order and capacity, so neither a cursor nor the counted size changes. Each
//! type has a method `relocate`, which passes its allocations to a [`Relocator`], and walks its
//! parts with [`Relocator::each`].
//!
//! A value may change or be replaced between two steps. The walk then misses some parts or visits
//! them twice, which does no harm.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::memory::size_class::size_class;

/// Work is measured in copied bytes. The visit of a part counts as this many.
const VISIT_BYTES: usize = 32;

/// A step has done its work before the end of the walk.
#[derive(Debug)]
pub(crate) struct Paused;

/// Where a walk continues: the position in each of its nested loops, the outermost one last.
#[derive(Debug, Default)]
pub(crate) struct WalkCursor(Vec<u64>);

/// One step of a walk.
pub(crate) struct Relocator<'a> {
    /// The size classes whose allocations move, in ascending order.
    classes: &'a [usize],
    /// It is empty once the step has reached the place at which the previous one paused.
    cursor: &'a mut WalkCursor,
    work_bytes: usize,
    work_bytes_max: usize,
}

impl<'a> Relocator<'a> {
    pub(crate) fn new(
        classes: &'a [usize],
        cursor: &'a mut WalkCursor,
        work_bytes_max: usize,
    ) -> Self {
        Self {
            classes,
            cursor,
            work_bytes: 0,
            work_bytes_max,
        }
    }

    /// The work so far. It exceeds the maximum by a few allocations at most.
    pub(crate) fn work_bytes(&self) -> usize {
        self.work_bytes
    }

    /// Visits the parts `0..len`, from the one at which the previous step paused.
    ///
    /// A visit may run only one loop that can pause. Several loops in a row must be the parts of
    /// another call.
    pub(crate) fn each(
        &mut self,
        len: usize,
        mut visit: impl FnMut(&mut Self, usize) -> Result<(), Paused>,
    ) -> Result<(), Paused> {
        for at in self.resume() as usize..len {
            if self.is_exhausted() {
                return Err(self.pause(&[at as u64]));
            }
            if self.cursor.0.is_empty() {
                self.work_bytes += VISIT_BYTES;
            }
            if visit(self, at).is_err() {
                return Err(self.pause(&[at as u64]));
            }
            // Positions are left over if the value has changed.
            self.cursor.0.clear();
        }
        self.cursor.0.clear();
        Ok(())
    }

    /// Moves a vector, and visits its items, each of which has only a few allocations.
    pub(crate) fn items<T>(
        &mut self,
        items: &mut Vec<T>,
        visit: impl Fn(&mut T, &mut Self),
    ) -> Result<(), Paused> {
        self.vec(items);
        self.each(items.len(), |relocator, at| {
            visit(&mut items[at], relocator);
            Ok(())
        })
    }

    /// Whether the step must pause.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.work_bytes >= self.work_bytes_max
    }

    /// Saves the position of a loop. [`Self::resume`] returns its numbers in the same order.
    pub(crate) fn pause(&mut self, position: &[u64]) -> Paused {
        self.cursor.0.extend(position.iter().rev());
        Paused
    }

    /// The next number of the saved position, or 0 for a loop that begins.
    pub(crate) fn resume(&mut self) -> u64 {
        self.cursor.0.pop().unwrap_or(0)
    }

    /// Whether an allocation of this size must move. If so, the move counts as work.
    pub(crate) fn selects(&mut self, bytes: usize) -> bool {
        // An earlier step has moved the allocations on the way to the saved position.
        let is_selected =
            self.cursor.0.is_empty() && self.classes.binary_search(&size_class(bytes)).is_ok();
        if is_selected {
            self.add_work(bytes);
        }
        is_selected
    }

    pub(crate) fn add_work(&mut self, bytes: usize) {
        self.work_bytes += bytes;
    }

    pub(crate) fn vec<T>(&mut self, items: &mut Vec<T>) {
        if self.selects(items.capacity() * size_of::<T>()) {
            let mut moved = Vec::with_capacity(items.capacity());
            moved.append(items);
            *items = moved;
        }
    }

    pub(crate) fn deque<T>(&mut self, items: &mut VecDeque<T>) {
        if self.selects(items.capacity() * size_of::<T>()) {
            let mut moved = VecDeque::with_capacity(items.capacity());
            moved.append(items);
            *items = moved;
        }
    }

    pub(crate) fn slice<T: Copy>(&mut self, items: &mut Box<[T]>) {
        if self.selects(size_of_val(&**items)) {
            *items = Box::from(&**items);
        }
    }

    /// Moves the content of a box into one that `allocate` returns.
    pub(crate) fn boxed<T>(&mut self, boxed: &mut Box<T>, allocate: impl FnOnce() -> Box<T>) {
        if self.selects(size_of::<T>()) {
            let mut moved = allocate();
            std::mem::swap(&mut *moved, &mut **boxed);
            *boxed = moved;
        }
    }

    /// Moves a string, unless a reply shares it and would keep the old memory.
    pub(crate) fn string(&mut self, string: &mut Bytes, spare_bytes: usize) {
        let capacity = string.len() + spare_bytes;
        if self.selects(capacity) && string.is_unique() {
            let mut moved = BytesMut::with_capacity(capacity);
            moved.extend_from_slice(string);
            *string = moved.freeze();
        }
    }
}
