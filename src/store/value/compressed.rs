//! Compressed elements of a list, and compressed values of a hash's fields.
//!
//! Each element is compressed by itself, so a pop or an `HGET` expands only what it returns. An
//! edit always stores plain bytes, and a [`Converter`] changes their form later. The *stored form*
//! of a compressed element is:
//!
//! ```text
//! 0   0xF8 plus the number of its dictionary
//! 1   a byte of the hash of its plain bytes, so that a search expands few elements
//! 2–  its plain length: 7 bits per byte, highest first; all bytes but the last have the top bit
//! then the compressed content
//! ```
//!
//! A restart file and the records for other nodes have the content, too. Their reader expands each
//! element once, so no collection gets a damaged one.

use std::any::Any;
use std::cell::Cell;
use std::fmt::Debug;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::memory::size_class::size_class;
use crate::value::hash_table::element_hash;
use crate::value::listpack::Element;
use larder_base::rng::Rng;

/// A value counts as at least its plain length divided by this. That bounds the size of a snapshot,
/// and of a copy for a replica.
pub(crate) const RATIO_MAX: usize = 64;
/// The first byte of a stored form is this one, or a higher one.
pub(in crate::value) const FIRST_MARK: u8 = 0xF8;
/// The bytes of a stored form before its length.
const HEAD_BYTES: usize = 2;
/// The bit of a byte of the length which says that another one follows.
const CONTINUES: u8 = 0x80;
/// The largest buffer that a thread keeps for its next expansion. No ledger counts it.
const KEPT_BUFFER_BYTES_MAX: usize = 128 * 1024;

thread_local! {
    static EXPANDED: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A dictionary, as far as a collection needs it.
pub trait ElementDictionary: Any + Debug + Send + Sync {
    /// A number below 8, which no other dictionary has as long as this one exists.
    fn number(&self) -> u8;
    /// Appends the `plain_bytes` that `content` has. Returns false if it is damaged.
    fn expand(&self, content: &[u8], plain_bytes: usize, out: &mut Vec<u8>) -> bool;
}

/// The dictionaries that a reader has, by the numbers that the writer gave them.
pub trait DictionarySource {
    fn find(&self, number: u8) -> Option<Arc<dyn ElementDictionary>>;
}

/// Decides on the form of each element.
pub trait Converter {
    /// Whether [`Self::convert`] should be tried for an element. This is cheap.
    fn wants(&mut self, element: Element<'_>) -> bool;
    /// The new form of an element; `None` if it stays as it is.
    fn convert(&mut self, element: Element<'_>) -> Option<NewForm>;
}

/// The form that replaces that of an element.
#[derive(Debug)]
pub enum NewForm {
    Plain(Vec<u8>),
    Compressed {
        stored: Vec<u8>,
        dictionary: Arc<dyn ElementDictionary>,
    },
}

impl NewForm {
    /// The form of `plain`, which a dictionary has compressed to `content`.
    pub(crate) fn compressed(
        content: &[u8],
        plain: &[u8],
        dictionary: Arc<dyn ElementDictionary>,
    ) -> Self {
        let plain_bytes = plain.len();
        let length_bytes = plain_bytes.max(1).ilog2() as usize / 7 + 1;
        let least_bytes = HEAD_BYTES + length_bytes + content.len();
        // Leading zeros of the length fill up an element that would shrink beyond `RATIO_MAX`.
        let padding = (plain_bytes / RATIO_MAX).saturating_sub(least_bytes);

        let mut stored = Vec::with_capacity(least_bytes + padding);
        stored.extend([FIRST_MARK | dictionary.number(), element_hash(plain) as u8]);
        stored.resize(HEAD_BYTES + padding, CONTINUES);
        for place in (1..length_bytes).rev() {
            stored.push((plain_bytes >> (7 * place)) as u8 | CONTINUES);
        }
        stored.push(plain_bytes as u8 & !CONTINUES);
        stored.extend_from_slice(content);
        Self::Compressed { stored, dictionary }
    }

    /// The length of the bytes that a collection keeps.
    pub(crate) fn stored_bytes(&self) -> usize {
        let (Self::Plain(stored) | Self::Compressed { stored, .. }) = self;
        stored.len()
    }
}

/// A collection whose elements are compressed one by one: a quicklist, or the table of a hash.
pub trait Compressible {
    /// The number of elements.
    fn element_count(&self) -> usize;
    /// Heap memory as the elements are stored.
    fn stored_bytes(&self) -> usize;
    fn compressed(&self) -> &CompressedElements;
    /// A random element, with a number that tells it from the others.
    fn random_element(&self, rng: &mut Rng) -> Option<(u64, Element<'_>)>;
    /// Lets the next step begin a new pass over all elements.
    fn restart_pass(&mut self);
    /// Converts the next elements of a pass, about 16 KB at most. Returns false at the end of the
    /// pass. The collection may be edited between two steps.
    fn convert_step(&mut self, converter: &mut dyn Converter) -> bool;

    /// Heap memory if all elements were plain.
    fn plain_bytes(&self) -> usize {
        self.stored_bytes() + self.compressed().totals().saved_bytes()
    }
}

/// Sums over compressed values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CompressedTotals {
    pub(crate) values: u64,
    pub(crate) plain_bytes: u64,
    pub(crate) stored_bytes: u64,
}

impl CompressedTotals {
    fn of_element(stored: &[u8]) -> Self {
        Self {
            values: 1,
            plain_bytes: split(stored).0 as u64,
            stored_bytes: stored.len() as u64,
        }
    }

    /// The memory that the values would take in addition if they were plain.
    pub(crate) fn saved_bytes(self) -> usize {
        self.plain_bytes.saturating_sub(self.stored_bytes) as usize
    }

    #[inline]
    pub(crate) fn add(&mut self, other: Self) {
        self.values += other.values;
        self.plain_bytes += other.plain_bytes;
        self.stored_bytes += other.stored_bytes;
    }

    #[inline]
    pub(crate) fn subtract(&mut self, other: Self) {
        self.values -= other.values;
        self.plain_bytes -= other.plain_bytes;
        self.stored_bytes -= other.stored_bytes;
    }
}

/// Splits a stored form into its plain length and its content.
fn split(stored: &[u8]) -> (usize, &[u8]) {
    let mut plain_bytes = 0;
    let mut rest = &stored[HEAD_BYTES..];
    while let Some(&byte) = rest.split_off_first() {
        plain_bytes = plain_bytes << 7 | usize::from(byte & !CONTINUES);
        if byte & CONTINUES == 0 {
            break;
        }
    }
    (plain_bytes, rest)
}

/// A compressed element in its collection.
#[derive(Clone, Copy, Debug)]
pub struct CompressedElement<'a> {
    stored: &'a [u8],
    collection: &'a CompressedElements,
}

impl<'a> CompressedElement<'a> {
    /// The length of the plain bytes. It expands nothing.
    #[inline(never)]
    pub(crate) fn plain_bytes(self) -> usize {
        split(self.stored).0
    }

    pub(crate) fn stored(self) -> &'a [u8] {
        self.stored
    }

    pub(crate) fn dictionary_number(self) -> u8 {
        self.stored[0] & !FIRST_MARK
    }

    /// The bytes that its dictionary expands.
    pub(in crate::value) fn content(self) -> &'a [u8] {
        split(self.stored).1
    }

    /// The same form, for another collection.
    pub(in crate::value) fn to_form(self) -> NewForm {
        NewForm::Compressed {
            stored: self.stored.to_vec(),
            dictionary: Arc::clone(self.dictionary()),
        }
    }

    /// Whether the plain bytes equal `text`. Only an element with its length and hash is expanded.
    #[inline(never)]
    pub(crate) fn equals(self, text: &[u8]) -> bool {
        self.plain_bytes() == text.len()
            && self.stored[1] == element_hash(text) as u8
            && self.with_plain(|plain| plain == text)
    }

    /// Calls `then` with the plain bytes.
    ///
    /// # Panics
    /// As [`Self::expand_into`].
    #[inline(never)]
    pub fn with_plain<R>(self, then: impl FnOnce(&[u8]) -> R) -> R {
        let mut plain = EXPANDED.take();
        plain.clear();
        self.expand_into(&mut plain);

        let result = then(&plain);
        if plain.capacity() <= KEPT_BUFFER_BYTES_MAX {
            EXPANDED.set(plain);
        }
        result
    }

    /// Appends the plain bytes.
    ///
    /// # Panics
    /// The element is damaged. A collection that lacks it would be a wrong answer, and the
    /// [recovery](crate::recovery) of the shard removes the keys instead.
    pub fn expand_into(self, out: &mut Vec<u8>) {
        let (plain_bytes, content) = split(self.stored);
        let is_intact = self.dictionary().expand(content, plain_bytes, out);
        assert!(is_intact, "a compressed element is damaged");
    }

    fn dictionary(self) -> &'a Arc<dyn ElementDictionary> {
        let mut uses = self.collection.uses().iter();
        let used = uses.find(|used| used.number == self.dictionary_number());
        &used
            .expect("a collection keeps the dictionary of each element")
            .dictionary
    }
}

/// A dictionary, and the number of elements that need it.
#[derive(Clone, Debug)]
struct DictionaryUse {
    dictionary: Arc<dyn ElementDictionary>,
    number: u8,
    elements: usize,
}

#[derive(Clone, Debug, Default)]
struct CompressionState {
    /// There are several only while a sweep replaces an older dictionary.
    uses: SmallVec<DictionaryUse, 1>,
    totals: CompressedTotals,
    position: u64,
}

/// The compressed elements of one collection. It holds each dictionary as long as an element needs
/// it, and allocates nothing for a collection that has never had a conversion.
#[derive(Clone, Debug, Default)]
pub struct CompressedElements(Option<Box<CompressionState>>);

impl CompressedElements {
    fn uses(&self) -> &[DictionaryUse] {
        self.0.as_ref().map_or(&[], |state| &state.uses)
    }

    #[inline]
    pub(crate) fn totals(&self) -> CompressedTotals {
        self.0
            .as_ref()
            .map(|state| state.totals)
            .unwrap_or_default()
    }

    /// Whether there may be a compressed element.
    #[inline]
    pub(crate) fn is_used(&self) -> bool {
        self.0.is_some()
    }

    /// The numbers of the dictionaries that the elements need.
    pub(crate) fn dictionary_numbers(&self) -> impl Iterator<Item = u8> {
        self.uses().iter().map(|used| used.number)
    }

    /// The dictionary that most elements have.
    pub(crate) fn main_dictionary(&self) -> Option<&Arc<dyn ElementDictionary>> {
        let used = self.uses().iter().max_by_key(|used| used.elements)?;
        Some(&used.dictionary)
    }

    #[inline]
    pub(in crate::value) fn heap_bytes(&self) -> usize {
        if self.is_used() {
            size_class(size_of::<CompressionState>())
        } else {
            0
        }
    }

    /// The element with a stored form of this collection.
    #[inline]
    pub(in crate::value) fn element<'a>(&'a self, stored: &'a [u8]) -> Element<'a> {
        Element::Compressed(CompressedElement {
            stored,
            collection: self,
        })
    }

    /// Counts a new stored form.
    pub(in crate::value) fn add(&mut self, stored: &[u8], dictionary: Arc<dyn ElementDictionary>) {
        let state = self.0.get_or_insert_default();
        state.totals.add(CompressedTotals::of_element(stored));

        let number = dictionary.number();
        match state.uses.iter_mut().find(|used| used.number == number) {
            Some(used) => used.elements += 1,
            None => state.uses.push(DictionaryUse {
                dictionary,
                number,
                elements: 1,
            }),
        }
    }

    /// Counts the removal of a stored form, and lets go of a dictionary with its last element.
    #[inline(never)]
    pub(in crate::value) fn remove(&mut self, stored: &[u8]) {
        let state = self.0.as_mut().expect("the element was counted");
        state.totals.subtract(CompressedTotals::of_element(stored));

        let mut uses = state.uses.iter();
        let at = uses
            .position(|used| used.number == stored[0] & !FIRST_MARK)
            .expect("a collection keeps the dictionary of each element");
        state.uses[at].elements -= 1;
        if state.uses[at].elements == 0 {
            state.uses.swap_remove(at);
            state.uses.shrink_to_fit();
        }
    }

    /// Where the next step of the pass begins: the number of a chunk, or a cursor of `HSCAN`.
    pub(in crate::value) fn position(&self) -> u64 {
        self.0.as_ref().map_or(0, |state| state.position)
    }

    pub(in crate::value) fn set_position(&mut self, position: u64) {
        if position == 0 && self.uses().is_empty() {
            self.0 = None;
        } else {
            self.0.get_or_insert_default().position = position;
        }
    }

    /// Checks the sums against all elements of the collection.
    #[cfg(test)]
    pub(in crate::value) fn validate<'a>(&self, elements: impl Iterator<Item = Element<'a>>) {
        let mut totals = CompressedTotals::default();
        let mut counts = [0; 8];
        for element in elements {
            if let Element::Compressed(compressed) = element {
                totals.add(CompressedTotals::of_element(compressed.stored));
                counts[usize::from(compressed.dictionary_number())] += 1;
            }
        }

        assert_eq!(totals, self.totals());
        assert_eq!(
            counts.iter().filter(|count| **count > 0).count(),
            self.uses().len()
        );
        for used in self.uses() {
            assert_eq!(used.elements, counts[usize::from(used.number)]);
        }
    }
}
