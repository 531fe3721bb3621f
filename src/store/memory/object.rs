//! Objects: values outside their entry's cell. These are long strings, larger collections, and all values under
//! keys above 255 bytes.

use crate::cpu;
use crate::memory::size_class::{allocated_bytes, size_class};
use crate::value::Value;

/// Larger values are dropped on a background thread, not by the command that removes them.
pub(crate) const BACKGROUND_DROP_BYTES: usize = 1024 * 1024;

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
}

/// Objects in a page of the table: 4 KiB, which is one of jemalloc's size classes.
const PAGE_OBJECTS: usize = 64;

#[derive(Debug, Default)]
struct Page {
    /// [`PAGE_OBJECTS`] places, or none if the page is empty.
    objects: Vec<Option<Object>>,
    len: usize,
}

/// Objects by number; numbers are reused. The table grows and shrinks in pages, so growth copies almost nothing.
#[derive(Debug, Default)]
pub(crate) struct ObjectTable {
    pages: Vec<Page>,
    vacant: Vec<u32>,
    /// Upper bound of all numbers in use.
    next_number: u32,
    allocated_pages: usize,
    bytes: usize,
}

impl ObjectTable {
    /// Heap memory of all objects and their table in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.allocated_pages * PAGE_OBJECTS * size_of::<Option<Object>>()
    }

    /// Stores an object and returns its number.
    pub(crate) fn insert(&mut self, object: Object) -> u32 {
        self.bytes += object.heap_bytes();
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
        if page.len == 0 {
            page.objects.reserve_exact(PAGE_OBJECTS);
            page.objects.resize_with(PAGE_OBJECTS, || None);
            self.allocated_pages += 1;
        }
        page.len += 1;
        page.objects[at % PAGE_OBJECTS] = Some(object);
        number
    }

    /// Removes an object. Its number can be reused.
    pub(crate) fn remove(&mut self, number: u32) -> Option<Object> {
        let page = self.pages.get_mut(number as usize / PAGE_OBJECTS)?;
        let object = page.objects.get_mut(number as usize % PAGE_OBJECTS)?.take()?;
        page.len -= 1;
        if page.len == 0 {
            page.objects = Vec::new();
            self.allocated_pages -= 1;
        }
        self.bytes -= object.heap_bytes();
        self.vacant.push(number);
        Some(object)
    }

    /// Edits an object in place. Returns the result of `edit`, and the object's size before and after.
    #[inline]
    pub(crate) fn edit<R>(
        &mut self,
        number: u32,
        edit: impl FnOnce(&mut Object) -> R,
    ) -> Option<(R, usize, usize)> {
        let page = self.pages.get_mut(number as usize / PAGE_OBJECTS)?;
        let object = page.objects.get_mut(number as usize % PAGE_OBJECTS)?.as_mut()?;
        let before = object.heap_bytes();
        let result = edit(object);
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

    /// The object with this number, if there is one.
    #[inline]
    pub(crate) fn get(&self, number: u32) -> Option<&Object> {
        let page = self.pages.get(number as usize / PAGE_OBJECTS)?;
        page.objects.get(number as usize % PAGE_OBJECTS)?.as_ref()
    }

    /// Prefetches an object's place in the table, but not the memory that it owns.
    #[inline]
    pub(crate) fn prefetch(&self, number: u32) {
        let page = self.pages.get(number as usize / PAGE_OBJECTS);
        if let Some(place) = page.and_then(|page| page.objects.get(number as usize % PAGE_OBJECTS)) {
            cpu::prefetch_value(place);
        }
    }

    /// Recounts everything; for tests.
    #[cfg(test)]
    pub(crate) fn validate(&self, entries: usize) {
        let held: Vec<&Object> = self.pages.iter().flat_map(|page| page.objects.iter().flatten()).collect();
        assert_eq!((held.len(), self.next_number as usize - self.vacant.len()), (entries, entries));
        assert_eq!(held.iter().map(|object| object.heap_bytes()).sum::<usize>(), self.bytes);
        assert_eq!(self.pages.iter().filter(|page| page.len > 0).count(), self.allocated_pages);
    }
}
