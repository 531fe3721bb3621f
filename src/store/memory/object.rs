//! Objects: values outside their entry's cell. These are long strings, larger collections, and all
//! values under keys above 255 bytes.

use crate::cpu;
use crate::entry;
use crate::memory::size_class::{allocated_bytes, size_class};
use crate::value::Value;
use crate::value::compressed::{CompressedTotals, Compressible};
use crate::value::hash::Hash;
use crate::value::list::List;
use crate::value::relocator::{Paused, Relocator};

/// The table counts the memory of longer strings, which are never compressed.
pub(crate) const COMPRESSIBLE_BYTES_MAX: usize = 2 << 20;

/// A value, together with its key if that is too long for the entry.
#[derive(Debug)]
pub(crate) struct Object {
    /// The key, if the entry does not hold it.
    pub key: Option<Box<[u8]>>,
    pub value: Value,
    /// Allocated bytes beyond a string's length, so that it can grow in place.
    pub spare_bytes: usize,
}

impl Object {
    /// Heap memory of the object in bytes.
    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        let key = self.key.as_ref().map_or(0, |key| size_class(key.len()));
        key + match &self.value {
            Value::Str(bytes) => allocated_bytes(bytes.len() + self.spare_bytes),
            value => value.heap_bytes(),
        }
    }

    /// Moves key and value to new memory.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator<'_>) -> Result<(), Paused> {
        if let Some(key) = &mut self.key {
            relocator.slice(key);
        }
        match &mut self.value {
            Value::Str(string) => {
                relocator.string(string, self.spare_bytes);
                Ok(())
            }
            Value::List(list) => list.relocate(relocator),
            Value::SortedSet(set) => set.relocate(relocator),
            Value::Hash(hash) => hash.relocate(relocator),
            Value::Set(set) => set.relocate(relocator),
            Value::Stream(stream) => {
                relocator.boxed(stream, Box::default);
                stream.relocate(relocator)
            }
        }
    }
}

/// What the objects of a table mean for compression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CompressionSums {
    /// The memory of the strings that are too long for it.
    pub(crate) too_long_bytes: usize,
    /// The compressed elements of lists and hashes.
    pub(crate) elements: CompressedTotals,
}

impl CompressionSums {
    /// Adds or subtracts the share of an object. Most objects have none.
    #[inline(always)]
    fn count(&mut self, object: &Object, is_added: bool) {
        let compressed = match &object.value {
            Value::List(List::Chunks(chunks)) => chunks.compressed(),
            Value::Hash(Hash::Table(table)) => table.compressed(),
            Value::Str(bytes) if bytes.len() > COMPRESSIBLE_BYTES_MAX => {
                if is_added {
                    self.too_long_bytes += object.heap_bytes();
                } else {
                    self.too_long_bytes -= object.heap_bytes();
                }
                return;
            }
            _ => return,
        };
        match (compressed.is_used(), is_added) {
            (false, _) => {}
            (true, true) => self.elements.add(compressed.totals()),
            (true, false) => self.elements.subtract(compressed.totals()),
        }
    }
}

/// Objects in a page of the table: 4 KiB, which is one of jemalloc's size classes.
const PAGE_OBJECTS: usize = u64::BITS as usize;

#[derive(Debug, Default)]
struct Page {
    /// The places in the order of their numbers. A new page has [`PAGE_OBJECTS`], and an empty one
    /// has none.
    objects: Vec<Option<Object>>,
    /// One bit for each number whose place was dropped when the page shrank.
    dropped: u64,
    len: usize,
}

impl Page {
    fn heap_bytes(&self) -> usize {
        size_class(self.objects.capacity() * size_of::<Option<Object>>())
    }

    /// The position of a number's place in `objects`; `None` if it was dropped.
    #[inline]
    fn position(&self, number: u32) -> Option<usize> {
        let at = number as usize % PAGE_OBJECTS;
        if self.dropped == 0 {
            Some(at)
        } else {
            self.position_after_shrinking(at)
        }
    }

    #[cold]
    fn position_after_shrinking(&self, at: usize) -> Option<usize> {
        let dropped_before = (self.dropped & ((1 << at) - 1)).count_ones() as usize;
        (self.dropped & (1 << at) == 0).then_some(at - dropped_before)
    }

    #[inline]
    fn place(&self, number: u32) -> Option<&Option<Object>> {
        self.objects.get(self.position(number)?)
    }

    #[inline]
    fn place_mut(&mut self, number: u32) -> Option<&mut Option<Object>> {
        let position = self.position(number)?;
        self.objects.get_mut(position)
    }

    /// Allocates the place of a number that has none.
    fn add_place(&mut self, number: u32) {
        if self.len == 0 {
            self.objects.reserve_exact(PAGE_OBJECTS);
            self.objects.resize_with(PAGE_OBJECTS, || None);
            return;
        }
        self.dropped &= !(1 << (number as usize % PAGE_OBJECTS));
        let position = self
            .position(number)
            .expect("the place is no longer dropped");
        self.objects.reserve_exact(1);
        self.objects.insert(position, None);
    }

    /// Drops the vacant places if they are the majority.
    fn shrink_if_sparse(&mut self) {
        if self.len * 2 >= self.objects.len() {
            return;
        }
        let mut dropped = 0;
        for number in 0..PAGE_OBJECTS as u32 {
            if self.place(number).is_none_or(Option::is_none) {
                dropped |= 1 << number;
            }
        }
        self.dropped = dropped;
        self.objects.retain(Option::is_some);
        self.objects.shrink_to_fit();
    }
}

/// Objects by number; numbers are reused. The table grows and shrinks in pages, so growth copies
/// almost nothing.
#[derive(Debug, Default)]
pub(crate) struct ObjectTable {
    pages: Vec<Page>,
    vacant: Vec<u32>,
    /// Upper bound of all numbers in use.
    next_number: u32,
    /// Heap memory of the objects and the pages.
    bytes: usize,
    pub(crate) sums: CompressionSums,
}

impl ObjectTable {
    /// Heap memory of all objects and their table in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Stores an object and returns its number.
    pub(crate) fn insert(&mut self, object: Object) -> u32 {
        self.bytes += object.heap_bytes();
        self.sums.count(&object, true);
        let number = match self.vacant.pop() {
            Some(number) => number,
            None => {
                self.next_number += 1;
                self.next_number - 1
            }
        };
        let at = number as usize;
        if at / PAGE_OBJECTS == self.pages.len() {
            self.pages.push(Page::default());
        }
        let page = &mut self.pages[at / PAGE_OBJECTS];
        if page.place(number).is_none() {
            self.bytes -= page.heap_bytes();
            page.add_place(number);
            self.bytes += page.heap_bytes();
        }
        page.len += 1;
        *page.place_mut(number).expect("the number has a place") = Some(object);
        number
    }

    /// Removes an object. Its number can be reused.
    pub(crate) fn remove(&mut self, number: u32) -> Option<Object> {
        let page = self.pages.get_mut(number as usize / PAGE_OBJECTS)?;
        let object = page.place_mut(number)?.take()?;
        page.len -= 1;
        if page.len == 0 {
            self.bytes -= std::mem::take(page).heap_bytes();
        }
        self.bytes -= object.heap_bytes();
        self.sums.count(&object, false);
        self.vacant.push(number);
        Some(object)
    }

    /// Edits an object in place. Returns the result of `edit`, and the object's size before and
    /// after.
    #[inline]
    pub(crate) fn edit<R>(
        &mut self,
        number: u32,
        edit: impl FnOnce(&mut Object) -> R,
    ) -> Option<(R, usize, usize)> {
        let page = self.pages.get_mut(number as usize / PAGE_OBJECTS)?;
        let object = page.place_mut(number)?.as_mut()?;
        let before = object.heap_bytes();
        self.sums.count(object, false);
        let result = edit(object);
        self.sums.count(object, true);
        let after = object.heap_bytes();
        self.bytes = self.bytes + after - before;
        Some((result, before, after))
    }

    /// The object that an entry refers to.
    ///
    /// # Panics
    /// The object is missing. A substitute would reach clients, replicas and snapshots as data.
    #[inline]
    pub(crate) fn existing(&self, number: u32) -> &Object {
        self.get(number).expect("the object of an entry exists")
    }

    /// As [`Self::existing`], for the cell of an [object entry](entry::EntryKind::Object).
    #[inline(always)]
    pub(crate) fn of_entry(&self, cell: &[u8]) -> &Object {
        self.existing(entry::object_number(cell))
    }

    /// The object with this number, if there is one.
    #[inline]
    pub(crate) fn get(&self, number: u32) -> Option<&Object> {
        let page = self.pages.get(number as usize / PAGE_OBJECTS)?;
        page.place(number)?.as_ref()
    }

    /// Prefetches an object's place in the table, but not the memory that it owns.
    #[inline]
    pub(crate) fn prefetch(&self, number: u32) {
        let page = self.pages.get(number as usize / PAGE_OBJECTS);
        if let Some(place) = page.and_then(|page| page.place(number)) {
            cpu::prefetch_value(place);
        }
    }

    /// Shrinks sparse pages, and moves pages and objects to new memory. All objects keep their
    /// numbers.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator<'_>) -> Result<(), Paused> {
        relocator.each(self.pages.len(), |relocator, number| {
            let page = &mut self.pages[number];
            self.bytes -= page.heap_bytes();
            page.shrink_if_sparse();
            self.bytes += page.heap_bytes();
            relocator.vec(&mut page.objects);
            relocator.each(page.objects.len(), |relocator, at| {
                match &mut page.objects[at] {
                    Some(object) => object.relocate(relocator),
                    None => Ok(()),
                }
            })
        })
    }

    /// Recounts everything; for tests.
    #[cfg(test)]
    pub(crate) fn validate(&self, entries: usize) {
        let held: Vec<&Object> = self
            .pages
            .iter()
            .flat_map(|page| page.objects.iter().flatten())
            .collect();
        assert_eq!(
            (held.len(), self.next_number as usize - self.vacant.len()),
            (entries, entries)
        );
        let mut sums = CompressionSums::default();
        for object in &held {
            sums.count(object, true);
        }
        assert_eq!(sums, self.sums);
        let page_bytes: usize = self.pages.iter().map(Page::heap_bytes).sum();
        assert_eq!(
            held.iter().map(|object| object.heap_bytes()).sum::<usize>() + page_bytes,
            self.bytes
        );
        assert!(
            self.pages
                .iter()
                .all(|page| page.len > 0 || page.heap_bytes() == 0)
        );
    }
}
