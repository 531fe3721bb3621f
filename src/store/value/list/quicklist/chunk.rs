//! A chunk of a quicklist: a listpack, in which long elements may be
//! [compressed](crate::value::compressed).
//!
//! In a chunk that has had a conversion, the first byte of a string tells its form. A plain string
//! that begins like a stored form, or with [`ESCAPE`], has that byte in front of it. The strings of
//! other chunks are as the client sent them.

use std::borrow::Cow;

use super::chunk_pack::ChunkPack;
use crate::value::compressed::{CompressedElements, Converter, FIRST_MARK, NewForm};
use crate::value::list::{ChunkLimit, ListEnd, remove_from};
use crate::value::listpack::{Element, Needle, Pack, PackBuf, PackOffset, string_element_bytes};

/// Most bytes that an element needs in addition to its text.
const ELEMENT_OVERHEAD_BYTES: usize = 8;
/// Precedes a plain string that would look like a stored form. No UTF-8 text needs it.
const ESCAPE: u8 = FIRST_MARK - 1;
/// A longer chunk stays plain, because its conversion would hold the lock for too long.
const CONVERTED_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Debug)]
pub(super) struct ListChunk {
    pub(super) pack: ChunkPack,
    pub(super) count: u32,
    /// The bytes by which the plain listpack would be longer; `None` before the first conversion.
    /// The limits apply to the plain one, so that compression changes no encoding.
    pub(super) saved_bytes: Option<i32>,
}

/// A chunk, or the only listpack of a short list, for its encoding.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChunkRef<'a> {
    stored: Pack<'a>,
    plain_len: usize,
    /// Present if the chunk is converted.
    compressed: Option<&'a CompressedElements>,
}

impl<'a> ChunkRef<'a> {
    pub(crate) fn plain(pack: Pack<'a>) -> Self {
        Self {
            stored: pack,
            plain_len: pack.bytes().len(),
            compressed: None,
        }
    }

    pub(crate) fn is_converted(self) -> bool {
        self.compressed.is_some()
    }

    pub(crate) fn count(self) -> usize {
        self.stored.len()
    }

    /// The length of [`Self::plain_pack`].
    pub(crate) fn plain_len(self) -> usize {
        self.plain_len
    }

    pub(crate) fn elements(self) -> impl Iterator<Item = Element<'a>> {
        let element = move |stored| self.compressed.map_or(stored, |all| decode(stored, all));
        self.stored.iter().map(element)
    }

    /// The bytes of the listpack with plain elements.
    pub(crate) fn plain_pack(self) -> Cow<'a, [u8]> {
        if !self.is_converted() {
            return Cow::Borrowed(self.stored.bytes());
        }
        let mut plain = PackBuf::with_capacity(self.plain_len);
        for element in self.elements() {
            element.with_bytes(|text| plain.push_back(text));
        }
        Cow::Owned(plain.into_vec())
    }
}

/// A chunk that belongs to no list yet.
#[derive(Debug)]
pub(crate) struct NewChunk {
    pub(crate) plain: PackBuf,
    /// The forms that some elements take in the list, by their ascending indexes.
    pub(crate) forms: Vec<(usize, NewForm)>,
}

impl From<PackBuf> for NewChunk {
    fn from(plain: PackBuf) -> Self {
        Self {
            plain,
            forms: Vec::new(),
        }
    }
}

impl NewChunk {
    /// Counts its forms among those of a list, which must then take the chunk.
    pub(super) fn adopt(self, compressed: &mut CompressedElements) -> ListChunk {
        let mut chunk = ListChunk::of(self.plain);
        if !self.forms.is_empty() {
            chunk.rebuild(self.forms, compressed);
        }
        chunk
    }
}

/// The element that a converted chunk keeps as `stored`.
#[inline]
pub(super) fn decode<'a>(stored: Element<'a>, compressed: &'a CompressedElements) -> Element<'a> {
    match stored {
        Element::Bytes([ESCAPE, plain @ ..]) => Element::Bytes(plain),
        Element::Bytes(form @ [FIRST_MARK..=u8::MAX, ..]) => compressed.element(form),
        plain => plain,
    }
}

/// The bytes by which an element of a converted chunk is shorter than its plain form.
fn saving(stored: Element<'_>, compressed: &CompressedElements) -> i32 {
    let plain = decode(stored, compressed);
    string_element_bytes(plain.len()) as i32 - string_element_bytes(stored.len()) as i32
}

/// Counts the removal of an element from a converted chunk. Returns its [`saving`].
fn release(stored: Element<'_>, compressed: &mut CompressedElements) -> i32 {
    let saved_bytes = saving(stored, compressed);
    if let Element::Bytes(form @ [FIRST_MARK..=u8::MAX, ..]) = stored {
        compressed.remove(form);
    }
    saved_bytes
}

impl ListChunk {
    pub(super) fn of(pack: PackBuf) -> Self {
        let count = pack.as_pack().len() as u32;
        Self {
            pack: ChunkPack::Own(pack),
            count,
            saved_bytes: None,
        }
    }

    pub(super) fn single(text: &[u8]) -> Self {
        let mut pack = PackBuf::new();
        pack.push_back(text);
        Self::of(pack)
    }

    pub(super) fn count(&self) -> usize {
        self.count as usize
    }

    #[inline]
    pub(super) fn is_converted(&self) -> bool {
        self.saved_bytes.is_some()
    }

    /// Length of the listpack if all elements were plain.
    #[inline]
    pub(super) fn plain_len(&self) -> usize {
        let saved_bytes = self.saved_bytes.unwrap_or(0);
        self.pack
            .bytes_len()
            .wrapping_add_signed(saved_bytes as isize)
    }

    /// Whether an element of `len` bytes may be added.
    #[inline]
    pub(super) fn fits(&self, len: usize, limit: ChunkLimit) -> bool {
        let bytes = self.plain_len() + len + ELEMENT_OVERHEAD_BYTES;
        limit.allows_chunk(bytes, self.count() + 1, self.plain_len())
    }

    /// The element that the listpack keeps as `stored`.
    #[inline]
    pub(super) fn element<'a>(
        &self,
        stored: Element<'a>,
        compressed: &'a CompressedElements,
    ) -> Element<'a> {
        if self.is_converted() {
            decode(stored, compressed)
        } else {
            stored
        }
    }

    /// Offset of the element at `index`.
    #[inline]
    pub(super) fn seek(&self, index: usize) -> Option<PackOffset> {
        self.pack.as_pack().seek(index as i64)
    }

    /// Offset of the first element that equals `text`.
    pub(super) fn find(&self, text: &[u8], compressed: &CompressedElements) -> Option<PackOffset> {
        let pack = self.pack.as_pack();
        if !self.is_converted() {
            return pack.find(text, 0);
        }
        let wanted = Needle::of(text);
        std::iter::successors(pack.first(), |at| pack.next(*at))
            .find(|at| wanted.matches(decode(pack.get(*at), compressed)))
    }

    /// Lets `put` store a text in the listpack, in the form that this chunk needs for it.
    #[inline]
    pub(super) fn store(&mut self, text: &[u8], put: impl FnOnce(&mut PackBuf, &[u8])) {
        let escaped = match self.saved_bytes {
            Some(_) => self.escape(text),
            None => None,
        };
        put(&mut self.pack, escaped.as_deref().unwrap_or(text));
    }

    #[cold]
    fn escape(&mut self, text: &[u8]) -> Option<Vec<u8>> {
        if *text.first()? < ESCAPE {
            return None;
        }
        let escaped = [&[ESCAPE], text].concat();
        *self.saved_bytes.as_mut()? += saving(Element::Bytes(&escaped), &Default::default());
        Some(escaped)
    }

    /// Counts the removal of `count` elements from `at` on, which the caller then carries out.
    #[inline]
    pub(super) fn release(
        &mut self,
        at: PackOffset,
        count: usize,
        compressed: &mut CompressedElements,
    ) {
        if let Some(saved_bytes) = &mut self.saved_bytes {
            for stored in self.pack.as_pack().iter_from(at).take(count) {
                *saved_bytes -= release(stored, compressed);
            }
        }
    }

    /// Passes the element at one end of a converted chunk to `emit`, and removes it from the pack.
    #[inline(never)]
    pub(super) fn take_converted(
        &mut self,
        end: ListEnd,
        compressed: &mut CompressedElements,
        emit: impl FnOnce(Element<'_>),
    ) -> Option<()> {
        let pack = self.pack.as_pack();
        let at = match end {
            ListEnd::Left => pack.first()?,
            ListEnd::Right => pack.last()?,
        };
        emit(decode(pack.get(at), compressed));
        self.release(at, 1, compressed);
        self.pack.remove(at, 1);
        Some(())
    }

    /// Removes up to `count` elements that equal `text`, starting from one end. Returns how many.
    pub(super) fn remove(
        &mut self,
        wanted: Needle<'_>,
        from: ListEnd,
        count: usize,
        compressed: &mut CompressedElements,
    ) -> usize {
        let removed = remove_from(&mut self.pack, from, count, |stored| {
            let Some(saved_bytes) = &mut self.saved_bytes else {
                return wanted.matches(stored);
            };
            let is_match = wanted.matches(decode(stored, compressed));
            if is_match {
                *saved_bytes -= release(stored, compressed);
            }
            is_match
        });
        self.count -= removed as u32;
        removed
    }

    /// Moves the element at `at` and all behind it to a new chunk.
    pub(super) fn split_off(&mut self, at: PackOffset, compressed: &CompressedElements) -> Self {
        let mut behind = Self::of(self.pack.split_off(at));
        self.count -= behind.count;
        if let Some(saved_bytes) = &mut self.saved_bytes {
            let elements = behind.pack.as_pack().iter();
            let moved_bytes = elements.map(|stored| saving(stored, compressed)).sum();
            *saved_bytes -= moved_bytes;
            behind.saved_bytes = Some(moved_bytes);
        }
        behind
    }

    /// Appends all elements of another chunk.
    pub(super) fn append(&mut self, mut other: Self, compressed: &mut CompressedElements) {
        if self.is_converted() != other.is_converted() {
            self.rebuild(Vec::new(), compressed);
            other.rebuild(Vec::new(), compressed);
        }
        self.pack.append(other.pack.as_pack());
        self.count += other.count;
        self.saved_bytes = self
            .saved_bytes
            .zip(other.saved_bytes)
            .map(|(own, more)| own + more);
    }

    pub(super) fn as_ref<'a>(&'a self, compressed: &'a CompressedElements) -> ChunkRef<'a> {
        ChunkRef {
            stored: self.pack.as_pack(),
            plain_len: self.plain_len(),
            compressed: self.is_converted().then_some(compressed),
        }
    }

    /// Gives the elements the forms that a converter chooses.
    pub(super) fn convert(
        &mut self,
        converter: &mut dyn Converter,
        compressed: &mut CompressedElements,
    ) {
        if self.plain_len() > CONVERTED_BYTES_MAX {
            return;
        }
        let elements = self.pack.as_pack().iter();
        let forms = new_forms(elements.map(|it| self.element(it, compressed)), converter);
        if !forms.is_empty() {
            self.rebuild(forms, compressed);
        }
    }

    /// Makes this a converted chunk, in which the elements with these indexes have new forms.
    fn rebuild(&mut self, forms: Vec<(usize, NewForm)>, compressed: &mut CompressedElements) {
        let mut new = Self {
            pack: ChunkPack::Own(PackBuf::with_capacity(self.pack.bytes_len())),
            count: self.count,
            saved_bytes: Some(0),
        };
        let mut forms = forms.into_iter().peekable();
        for (index, stored) in self.pack.as_pack().iter().enumerate() {
            match forms.next_if(|(changed, _)| *changed == index) {
                Some((_, form)) => {
                    new.push_form(form, compressed);
                    if self.is_converted() {
                        release(stored, compressed);
                    }
                }
                None if self.is_converted() => new.push_stored(stored, compressed),
                None => stored.with_bytes(|text| new.store(text, PackBuf::push_back)),
            }
        }

        // An allocator may keep the old size class when it shrinks a buffer, so this is a copy.
        *new.pack = PackBuf::from_pack(new.pack.as_pack());
        *self = new;
    }

    fn push_form(&mut self, form: NewForm, compressed: &mut CompressedElements) {
        match form {
            NewForm::Plain(text) => self.store(&text, PackBuf::push_back),
            NewForm::Compressed { stored, dictionary } => {
                compressed.add(&stored, dictionary);
                self.push_stored(Element::Bytes(&stored), compressed);
            }
        }
    }

    fn push_stored(&mut self, stored: Element<'_>, compressed: &CompressedElements) {
        self.pack.push_back_element(stored);
        self.saved_bytes = self.saved_bytes.map(|sum| sum + saving(stored, compressed));
    }

    /// Recounts the sums, and validates the listpack.
    #[cfg(test)]
    pub(super) fn validate(&self, compressed: &CompressedElements) {
        assert!(
            crate::value::listpack::Pack::from_untrusted(self.pack.as_pack().bytes()).is_some()
        );
        assert_eq!(self.pack.as_pack().len(), self.count());
        assert!(self.count > 0, "an empty chunk");
        assert_eq!(self.as_ref(compressed).plain_pack().len(), self.plain_len());
    }
}

/// The forms that a converter gives to some of these elements, with their indexes.
pub(super) fn new_forms<'a>(
    elements: impl Iterator<Item = Element<'a>>,
    converter: &mut dyn Converter,
) -> Vec<(usize, NewForm)> {
    let mut forms = Vec::new();
    for (index, element) in elements.enumerate() {
        if converter.wants(element)
            && let Some(form) = converter.convert(element)
        {
            forms.push((index, form));
        }
    }
    forms
}
