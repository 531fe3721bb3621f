//! Gives each element of a collection the form that its database wants.

use std::sync::Arc;

use crate::compression::codec::{BLOCK_BYTES_MAX, Dictionary};
use crate::compression::compressor::Compressor;
use crate::db::Db;
use crate::key::Key;
use crate::value::compressed::{Compressible, Converter, NewForm};
use crate::value::list::List;
use crate::value::listpack::{Element, Pack};
use crate::value::{Value, ValueRef};

/// An entry or element that needs no conversion counts as this many bytes of work.
pub(in crate::compression) const VISIT_BYTES: usize = 16;
/// The bytes that are converted for each byte of growth.
pub(in crate::compression) const PACE: usize = 4;
/// Work for a collection that is stored as a whole. The sweep does the rest.
const PUT_BYTES_MAX: usize = 2 * BLOCK_BYTES_MAX;
/// About the memory that a short list needs in addition once it has a compressed element.
const LIST_OVERHEAD_BYTES: usize = 256;

/// Gives the elements of one key the form that its database wants, and counts that work.
pub(in crate::compression) struct ElementConverter<'a> {
    compressor: &'a mut Compressor,
    is_exempt: bool,
    /// Whether an element may become longer.
    pub(in crate::compression) may_grow: bool,
    /// Whether the plain elements are new, so that the schedule counts them as written.
    pub(in crate::compression) counts_writes: bool,
    visits: usize,
    converted_bytes: usize,
}

impl<'a> ElementConverter<'a> {
    pub(in crate::compression) fn new(compressor: &'a mut Compressor, key: &[u8]) -> Self {
        Self {
            is_exempt: compressor.is_exempt(key),
            compressor,
            may_grow: false,
            counts_writes: false,
            visits: 0,
            converted_bytes: 0,
        }
    }

    /// The work so far, in plain bytes that take as long.
    pub(in crate::compression) fn work_bytes(&self) -> usize {
        self.visits * VISIT_BYTES + self.converted_bytes
    }

    /// Whether the elements with this dictionary should get another one, or become plain.
    fn is_outdated(&self, number: u8) -> bool {
        let encoder = self.compressor.encoder();
        encoder.is_some_and(|encoder| self.is_exempt || encoder.dictionary.number != number)
    }

    fn compresses(&self) -> bool {
        self.compressor.is_on() && !self.is_exempt
    }

    /// Whether any element of a collection [is outdated](Self::is_outdated).
    fn has_outdated(&self, collection: &dyn Compressible) -> bool {
        let mut numbers = collection.compressed().dictionary_numbers();
        numbers.any(|number| self.is_outdated(number))
    }

    /// Continues the pass over a collection for about `bytes` of work. Returns whether it has
    /// ended.
    pub(in crate::compression) fn run(
        &mut self,
        collection: &mut dyn Compressible,
        bytes: usize,
    ) -> bool {
        if !self.compresses() && !self.has_outdated(collection) {
            collection.restart_pass();
            return true;
        }
        while collection.convert_step(self) {
            if self.work_bytes() >= bytes {
                return false;
            }
        }
        true
    }

    /// The list of a single listpack with compressed elements, if that takes less memory.
    pub(in crate::compression) fn short_list(&mut self, pack: Pack<'_>) -> Option<List> {
        let takes_all = self.compressor.takes_all();
        let bytes = pack.bytes().len();
        if bytes < 2 * LIST_OVERHEAD_BYTES && !takes_all {
            return None;
        }

        let list = List::converted(pack, self)?;
        let saved_bytes = ValueRef::List(list.as_ref()).saved_bytes();
        if saved_bytes <= LIST_OVERHEAD_BYTES && !takes_all {
            self.compressor.unswept.futile_bytes += bytes;
            return None;
        }
        Some(list)
    }

    fn compress(&mut self, plain: &[u8], is_new: bool) -> Option<NewForm> {
        let candidate = self.compressor.element(plain).filter(|_| !self.is_exempt)?;
        let block = self.compressor.compress(candidate);
        if is_new {
            let stored_bytes = block.as_ref().map_or(plain.len(), |it| it.content().len());
            self.compressor.count_for_schedule(candidate, stored_bytes);
        }
        let dictionary: Arc<Dictionary> = Arc::clone(&self.compressor.encoder()?.dictionary);
        Some(NewForm::compressed(block?.content(), plain, dictionary))
    }
}

impl Converter for ElementConverter<'_> {
    fn wants(&mut self, element: Element<'_>) -> bool {
        self.visits += 1;
        match element {
            Element::Bytes(plain) if self.compresses() => {
                let candidate = self.compressor.element(plain);
                candidate.is_some_and(|candidate| !self.compressor.skips(candidate))
            }
            Element::Compressed(compressed) => self.is_outdated(compressed.dictionary_number()),
            Element::Bytes(_) | Element::Int(_) => false,
        }
    }

    fn convert(&mut self, element: Element<'_>) -> Option<NewForm> {
        self.converted_bytes += element.len();
        let Element::Compressed(old) = element else {
            let form = element.with_bytes(|plain| self.compress(plain, self.counts_writes));
            if form.is_none() {
                self.compressor.unswept.futile_bytes += element.len();
            }
            return form;
        };

        let form = old.with_plain(|plain| {
            let compressed = self.compress(plain, false);
            compressed.unwrap_or_else(|| NewForm::Plain(plain.to_vec()))
        });
        // As a string, an element that may not grow yet keeps its form until there is room.
        let growth_bytes = form.stored_bytes().saturating_sub(old.stored().len());
        if growth_bytes > 0 && !self.may_grow {
            self.compressor.unswept.lacking_bytes += growth_bytes;
            return None;
        }
        Some(form)
    }
}

impl Db {
    /// Converts a collection that is about to be stored as a whole. Returns false if that is more
    /// than one write may take.
    pub(crate) fn convert_elements(&mut self, key: &Key<'_>, value: &mut Value) -> bool {
        let mut converter = ElementConverter::new(&mut self.compressor, key.bytes);
        converter.counts_writes = true;
        if let Value::List(List::Packed(buf)) = value {
            if let Some(list) = converter.short_list(buf.as_pack()) {
                *value = Value::List(list);
            }
            return true;
        }

        let Some(collection) = value.compressible_mut() else {
            return true;
        };
        collection.restart_pass();
        let has_ended = converter.run(collection, PUT_BYTES_MAX);
        // A key that was renamed may have left a place that the sweep had yet to reach.
        if !has_ended && converter.has_outdated(collection) {
            self.compressor.unswept.has_outdated = true;
        }
        has_ended
    }
}
