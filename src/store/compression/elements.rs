//! Compression of the [elements](crate::value::compressed) of lists, and of hashes that are not
//! compressed as a whole.
//!
//! Edits store plain elements, and the sweep converts them. So a job that leaves its queue soon is
//! never compressed. A collection that arrives as a whole is converted at once, and a large one
//! while it arrives, because its plain form may be several times the limit.

use std::sync::Arc;

use super::codec::{BLOCK_BYTES_MAX, Dictionary};
use super::compressor::Compressor;
use crate::db::Db;
use crate::key::Key;
use crate::keyspace::{BACKGROUND_LOCK_WAIT, Keyspace};
use crate::value::Value;
use crate::value::compressed::{Compressible, Converter, ElementDictionary, NewForm};
use crate::value::list::List;
use crate::value::listpack::{Element, Pack};

/// An entry or element that needs no conversion counts as this many bytes of work.
pub(super) const VISIT_BYTES: usize = 16;
/// The bytes that are converted for each byte of growth.
pub(super) const PACE: usize = 4;
/// An arriving collection is converted whenever it has grown by this much.
const ARRIVAL_STEP_BYTES: usize = 64 * 1024;
/// Work for a collection that is stored as a whole. The sweep does the rest.
const PUT_BYTES_MAX: usize = 2 * BLOCK_BYTES_MAX;
/// About the memory that a short list needs in addition once it has a compressed element.
const LIST_OVERHEAD_BYTES: usize = 256;

impl ElementDictionary for Dictionary {
    fn number(&self) -> u8 {
        self.number
    }

    fn expand(&self, content: &[u8], plain_bytes: usize, out: &mut Vec<u8>) -> bool {
        Self::expand(self, content, plain_bytes, out)
    }
}

/// Gives the elements of one key the form that its database wants, and counts that work.
pub(super) struct ElementConverter<'a> {
    compressor: &'a mut Compressor,
    is_exempt: bool,
    /// Whether an element may become longer.
    pub(super) may_grow: bool,
    /// Whether the plain elements are new, so that the schedule counts them as written.
    pub(super) counts_writes: bool,
    visits: usize,
    converted_bytes: usize,
}

impl<'a> ElementConverter<'a> {
    pub(super) fn new(compressor: &'a mut Compressor, key: &[u8]) -> Self {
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
    pub(super) fn work_bytes(&self) -> usize {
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
    pub(super) fn run(&mut self, collection: &mut dyn Compressible, bytes: usize) -> bool {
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
    pub(super) fn short_list(&mut self, pack: Pack<'_>) -> Option<List> {
        let takes_all = self.compressor.takes_all();
        let bytes = pack.bytes().len();
        if bytes < 2 * LIST_OVERHEAD_BYTES && !takes_all {
            return None;
        }

        let list = List::converted(pack, self)?;
        let saved_bytes = list
            .as_ref()
            .compressible()?
            .compressed()
            .totals()
            .saved_bytes();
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
        Some(NewForm::compressed(
            block?.content(),
            plain.len(),
            dictionary,
        ))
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

/// Compresses a large collection while it arrives from a file or from another node.
#[derive(Debug, Default)]
pub struct Arrival {
    /// The size of the collection at the last step.
    plain_bytes: usize,
    /// Its size at the last training.
    trained_bytes: usize,
}

/// The key of an arriving collection.
#[derive(Clone, Copy)]
pub struct ArrivingKey<'a> {
    pub keyspace: &'a Keyspace,
    pub db: usize,
    pub name: &'a [u8],
}

impl Arrival {
    /// Converts in proportion to the growth of the collection. The caller must hold no lock.
    pub fn follow(&mut self, key: ArrivingKey<'_>, collection: &mut dyn Compressible) {
        let grown_bytes = collection.plain_bytes().saturating_sub(self.plain_bytes);
        if grown_bytes < ARRIVAL_STEP_BYTES {
            return;
        }
        let Some(mut compressor) = key.compressor(collection) else {
            return;
        };

        ElementConverter::new(&mut compressor, key.name).run(collection, PACE * grown_bytes);
        self.plain_bytes = collection.plain_bytes();
    }

    /// As [`Self::follow`], for a thread that may wait. If the collection lacks room and there is
    /// no dictionary, it trains one on the elements.
    pub fn follow_load(&mut self, key: ArrivingKey<'_>, collection: &mut dyn Compressible) {
        let bytes = collection.stored_bytes();
        if bytes > (2 * self.trained_bytes).max(ARRIVAL_STEP_BYTES)
            && key.keyspace.dictionary_name().is_none()
            && key.keyspace.would_be_nearly_full(bytes)
        {
            self.trained_bytes = bytes;
            if key
                .compressor(collection)
                .is_some_and(|it| !it.is_exempt(key.name))
            {
                key.keyspace.train_on(collection);
            }
            self.finish_load(key, collection);
        }
        self.follow(key, collection);
    }

    /// Converts all that is left of a large collection.
    pub fn finish_load(&self, key: ArrivingKey<'_>, collection: &mut dyn Compressible) {
        if self.plain_bytes > 0
            && let Some(mut compressor) = key.compressor(collection)
        {
            collection.restart_pass();
            ElementConverter::new(&mut compressor, key.name).run(collection, usize::MAX);
        }
    }
}

impl ArrivingKey<'_> {
    /// A copy of the key's compressor, for work without a lock; `None` if the shard is busy.
    fn compressor(self, collection: &dyn Compressible) -> Option<Compressor> {
        let keyspace = self.keyspace;
        if keyspace.would_be_nearly_full(collection.stored_bytes()) {
            keyspace.require_compression();
        }

        let number = keyspace.map_of(self.db).key(self.name).shard;
        let mut shard = keyspace.try_lock_for(number, BACKGROUND_LOCK_WAIT)?;
        keyspace.update_shard(number, &mut shard);
        Some(shard.db(self.db).compressor.detached())
    }
}
