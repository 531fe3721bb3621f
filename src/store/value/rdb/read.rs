//! Decodes values in every RDB format that Redis ever wrote.

use std::borrow::Cow;
use std::io::{BufRead, BufReader, Read, Take};

use super::{container, kind, lzf, mark, streams, string, ziplist};
use crate::value::ExpiryUpdate;
use crate::value::compressed::{Compressible, DictionarySource, NewForm};
use crate::value::hash::Hash;
use crate::value::list::quicklist::{NewChunk, QuickList};
use crate::value::list::{List, ListEnd};
use crate::value::listpack::{Element, Pack, PackBuf};
use crate::value::set::Set;
use crate::value::zset::{AddOptions, SortedSet, ZaddOutcome};
use crate::value::{Collection, PackedEncoding, Thresholds, Typed, Value, ValueRef};
use larder_base::num::{IntegerText, parse_f64};

/// Limit for all decompressed strings of one value together.
pub const DECOMPRESSED_MAX_BYTES: usize = 512 * 1024 * 1024;
/// Latest valid expiration time of a field, as in Redis.
const FIELD_EXPIRY_MAX_MS: u64 = (1 << 48) - 2;
/// A hash with less memory may turn out to be one that is compressed as a whole.
const FLAT_HEAP_BYTES_MAX: usize = 192 * 1024;
/// Length bytes of a text score that stand for special values.
const SCORE_NAN: u8 = 253;
const SCORE_INFINITE: u8 = 254;
const SCORE_NEGATIVE_INFINITE: u8 = 255;

/// The bytes are not a valid value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedValue;

/// The dictionaries of compressed elements. Input from clients and other programs has none, so none
/// of its bytes reach their decoder.
pub(crate) type KnownDictionaries<'a> = Option<&'a dyn DictionarySource>;

/// Fails unless the input meets a condition.
#[inline]
pub(crate) fn require(is_met: bool) -> Result<(), MalformedValue> {
    if is_met { Ok(()) } else { Err(MalformedValue) }
}

/// Decodes a value from a type byte and a body, which must end with `bytes`.
///
/// # Errors
/// [`MalformedValue`] if the bytes are invalid or an empty collection.
pub fn decode(bytes: &[u8], thresholds: &Thresholds) -> Result<Value, MalformedValue> {
    decode_stored(bytes, thresholds, None)
}

/// As [`decode`], for a value that may have compressed elements.
pub(crate) fn decode_stored(
    bytes: &[u8],
    thresholds: &Thresholds,
    dictionaries: KnownDictionaries<'_>,
) -> Result<Value, MalformedValue> {
    let (kind, body) = bytes.split_first().ok_or(MalformedValue)?;
    read_body(
        *kind,
        RdbReader::new(body),
        thresholds,
        dictionaries,
        &mut |_| {},
    )
}

/// As [`decode`], for a body that is apart from its type byte, as in an RDB file. A list or
/// a large hash is passed to `grown` after each chunk or field, so that it can be compressed early.
///
/// # Errors
/// As for [`decode`].
pub fn decode_body(
    kind: u8,
    mut body: RdbReader<'_>,
    thresholds: &Thresholds,
    dictionaries: KnownDictionaries<'_>,
    grown: &mut dyn FnMut(&mut dyn Compressible),
) -> Result<Value, MalformedValue> {
    // A file may have a collection of any size. The length of its body still bounds the expansion.
    body.decompressed_left = usize::MAX;
    read_body(kind, body, thresholds, dictionaries, grown)
}

fn read_body(
    kind: u8,
    mut reader: RdbReader<'_>,
    thresholds: &Thresholds,
    dictionaries: KnownDictionaries<'_>,
    grown: &mut dyn FnMut(&mut dyn Compressible),
) -> Result<Value, MalformedValue> {
    let value = match kind {
        kind::STRING => Value::Str(reader.string()?.into_owned().into()),
        kind::LIST | kind::LIST_ZIPLIST | kind::LIST_QUICKLIST | kind::LIST_QUICKLIST_2 => {
            list(&mut reader, kind, thresholds, dictionaries, grown)?.into_value()
        }
        kind::SET | kind::SET_INTSET | kind::SET_LISTPACK => {
            set(&mut reader, kind, thresholds)?.into_value()
        }
        kind::ZSET | kind::ZSET_2 | kind::ZSET_ZIPLIST | kind::ZSET_LISTPACK => {
            sorted_set(&mut reader, kind, thresholds)?.into_value()
        }
        kind::HASH
        | kind::HASH_ZIPMAP
        | kind::HASH_ZIPLIST
        | kind::HASH_LISTPACK
        | kind::VALKEY_HASH
        | kind::HASH_METADATA
        | kind::HASH_LISTPACK_EX => {
            hash(&mut reader, kind, thresholds, dictionaries, grown)?.into_value()
        }
        kind::STREAM_LISTPACKS
        | kind::STREAM_LISTPACKS_2
        | kind::STREAM_LISTPACKS_3
        | kind::STREAM_LISTPACKS_4
        | kind::STREAM_LISTPACKS_5 => Box::new(streams::decode(&mut reader, kind)?).into_value(),
        _ => return Err(MalformedValue),
    };

    require(reader.is_empty())?;
    Ok(value)
}

/// A decoded length field.
enum Length {
    Number(u64),
    /// A special encoding of a string.
    Encoded(u8),
}

/// Passes the next `length` bytes of `input` to `each`; `None` if it fails or ends before.
#[inline]
pub(super) fn read_pieces(
    input: &mut impl BufRead,
    mut length: usize,
    mut each: impl FnMut(&[u8]),
) -> Option<()> {
    while length > 0 {
        let buffered = input.fill_buf().ok().filter(|bytes| !bytes.is_empty())?;
        let count = length.min(buffered.len());
        each(&buffered[..count]);
        input.consume(count);
        length -= count;
    }
    Some(())
}

/// Reads from the front of a byte slice, or from a file. Each method fails if the bytes are invalid
/// or end too early.
pub struct RdbReader<'a> {
    rest: &'a [u8],
    /// If there is a file, `rest` is empty.
    file: Option<Take<&'a mut dyn BufRead>>,
    decompressed_left: usize,
    skipped_decompressed_bytes: usize,
    is_truncated: bool,
}

impl<'a> RdbReader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self {
            rest: bytes,
            file: None,
            decompressed_left: DECOMPRESSED_MAX_BYTES,
            skipped_decompressed_bytes: 0,
            is_truncated: false,
        }
    }

    /// Reads up to `bytes` of a file, so that a long value is never in memory twice.
    pub fn of_file(file: &'a mut dyn BufRead, bytes: u64) -> Self {
        Self {
            file: Some(Read::take(file, bytes)),
            ..Self::new(&[])
        }
    }

    /// Number of bytes that are left.
    pub fn left(&self) -> usize {
        self.file
            .as_ref()
            .map_or(self.rest.len(), |file| file.limit() as usize)
    }

    /// The decompressed length of the compressed strings that [`Self::skip_string`] has skipped.
    pub fn skipped_decompressed_bytes(&self) -> usize {
        self.skipped_decompressed_bytes
    }

    /// Whether a method has failed because the bytes ended.
    pub fn is_truncated(&self) -> bool {
        self.is_truncated
    }

    pub(super) fn is_empty(&self) -> bool {
        self.left() == 0
    }

    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Borrows bytes of the slice. It fails for a file.
    pub fn take(&mut self, length: usize) -> Result<&'a [u8], MalformedValue> {
        let Some((taken, rest)) = self.rest.split_at_checked(length) else {
            self.is_truncated = true;
            return Err(MalformedValue);
        };
        self.rest = rest;
        Ok(taken)
    }

    /// As [`Self::take`], for as many bytes as the next length says.
    pub fn take_with_length(&mut self) -> Result<&'a [u8], MalformedValue> {
        let length = self.length()?;
        self.take(length)
    }

    /// Passes the next bytes of the slice or the file to `each`.
    #[inline]
    fn pieces(&mut self, length: usize, mut each: impl FnMut(&[u8])) -> Result<(), MalformedValue> {
        let Some(file) = &mut self.file else {
            return self.take(length).map(&mut each);
        };
        self.is_truncated = read_pieces(file, length, each).is_none();
        require(!self.is_truncated)
    }

    pub fn skip(&mut self, length: usize) -> Result<(), MalformedValue> {
        self.pieces(length, |_| {})
    }

    fn bytes(&mut self, length: usize) -> Result<Cow<'a, [u8]>, MalformedValue> {
        if self.file.is_none() {
            return self.take(length).map(Cow::Borrowed);
        }
        let mut bytes = Vec::with_capacity(length.min(self.left()));
        self.pieces(length, |piece| bytes.extend_from_slice(piece))?;
        Ok(Cow::Owned(bytes))
    }

    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], MalformedValue> {
        let Some((array, rest)) = self.rest.split_first_chunk() else {
            return self.array_of_file();
        };
        self.rest = rest;
        Ok(*array)
    }

    #[cold]
    fn array_of_file<const N: usize>(&mut self) -> Result<[u8; N], MalformedValue> {
        let mut array = [0; N];
        self.is_truncated = self
            .file
            .as_mut()
            .is_none_or(|file| file.read_exact(&mut array).is_err());
        require(!self.is_truncated)?;
        Ok(array)
    }

    pub fn byte(&mut self) -> Result<u8, MalformedValue> {
        let [byte] = self.array()?;
        Ok(byte)
    }

    fn any_length(&mut self) -> Result<Length, MalformedValue> {
        let first = self.byte()?;
        let low = first & !mark::KIND;
        Ok(Length::Number(match first & mark::KIND {
            mark::SIX_BITS => u64::from(low),
            mark::FOURTEEN_BITS => u64::from(low) << 8 | u64::from(self.byte()?),
            mark::ENCODED => return Ok(Length::Encoded(low)),
            _ if first == mark::FOUR_BYTES => u64::from(u32::from_be_bytes(self.array()?)),
            _ if first == mark::EIGHT_BYTES => u64::from_be_bytes(self.array()?),
            _ => return Err(MalformedValue),
        }))
    }

    /// Reads a number in the format of a length.
    pub fn number(&mut self) -> Result<u64, MalformedValue> {
        match self.any_length()? {
            Length::Number(number) => Ok(number),
            Length::Encoded(_) => Err(MalformedValue),
        }
    }

    pub fn length(&mut self) -> Result<usize, MalformedValue> {
        usize::try_from(self.number()?).map_err(|_| MalformedValue)
    }

    /// Reads a number of elements. Each needs at least one byte, which bounds allocations by the
    /// input's length.
    pub(crate) fn count(&mut self) -> Result<usize, MalformedValue> {
        let count = self.length()?;
        require(count <= self.left())?;
        Ok(count)
    }

    /// Reads eight little-endian bytes: a time in Unix ms.
    pub fn ms(&mut self) -> Result<u64, MalformedValue> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    pub fn string(&mut self) -> Result<Cow<'a, [u8]>, MalformedValue> {
        let length = self.any_length()?;
        self.string_after(length)
    }

    /// Reads an element of a list or a value of a hash. A compressed one comes with its form.
    fn element(
        &mut self,
        dictionaries: KnownDictionaries<'_>,
    ) -> Result<(Cow<'a, [u8]>, Option<NewForm>), MalformedValue> {
        let length = self.any_length()?;
        let (Length::Encoded(string::STORED), Some(dictionaries)) = (&length, dictionaries) else {
            return Ok((self.string_after(length)?, None));
        };

        let content_bytes = self.length()?;
        let plain_bytes = self.length()?;
        let dictionary = dictionaries.find(self.byte()?).ok_or(MalformedValue)?;
        let content = self.bytes(content_bytes)?;

        let mut plain = Vec::new();
        require(dictionary.expand(&content, plain_bytes, &mut plain))?;
        let form = NewForm::compressed(&content, &plain, dictionary);
        Ok((plain.into(), Some(form)))
    }

    /// Reads a node of a list of the type [`kind::LIST_QUICKLIST_2`].
    pub(super) fn chunk(
        &mut self,
        dictionaries: KnownDictionaries<'_>,
    ) -> Result<NewChunk, MalformedValue> {
        let count = match self.number()? {
            container::PACKED => return Ok(owned_pack(self.string()?)?.into()),
            container::PLAIN => 1,
            container::ELEMENTS if dictionaries.is_some() => self.count()?,
            _ => return Err(MalformedValue),
        };

        let mut chunk = NewChunk::from(PackBuf::new());
        for index in 0..count {
            let (plain, form) = self.element(dictionaries)?;
            require(chunk.plain.has_room(plain.len()))?;
            chunk.plain.push_back(&plain);
            chunk.forms.extend(form.map(|form| (index, form)));
        }
        Ok(chunk)
    }

    fn string_after(&mut self, length: Length) -> Result<Cow<'a, [u8]>, MalformedValue> {
        let integer = |value: i64| Cow::Owned(IntegerText::new().format(value).to_vec());
        Ok(match length {
            Length::Number(length) => {
                self.bytes(usize::try_from(length).map_err(|_| MalformedValue)?)?
            }
            Length::Encoded(string::INT8) => integer(i64::from(i8::from_le_bytes(self.array()?))),
            Length::Encoded(string::INT16) => integer(i64::from(i16::from_le_bytes(self.array()?))),
            Length::Encoded(string::INT32) => integer(i64::from(i32::from_le_bytes(self.array()?))),
            Length::Encoded(string::LZF) => {
                let compressed = self.length()?;
                let length = self.length()?;
                self.decompressed_left = self
                    .decompressed_left
                    .checked_sub(length)
                    .ok_or(MalformedValue)?;
                let plain = match &mut self.file {
                    Some(file) if compressed as u64 <= file.limit() => {
                        // The decoder reads single bytes, which need a buffer of a known type.
                        let input = BufReader::new(file.take(compressed as u64));
                        lzf::decompress(input, compressed, length)
                    }
                    _ => lzf::decompress(self.take(compressed)?, compressed, length),
                };
                Cow::Owned(plain.ok_or(MalformedValue)?)
            }
            Length::Encoded(_) => return Err(MalformedValue),
        })
    }

    /// Skips a string without decompressing it.
    pub fn skip_string(&mut self) -> Result<(), MalformedValue> {
        let length = match self.any_length()? {
            Length::Number(length) => usize::try_from(length).map_err(|_| MalformedValue)?,
            Length::Encoded(string::INT8) => size_of::<i8>(),
            Length::Encoded(string::INT16) => size_of::<i16>(),
            Length::Encoded(string::INT32) => size_of::<i32>(),
            Length::Encoded(encoding @ (string::LZF | string::STORED)) => {
                let compressed = self.length()?;
                // The decoder refuses a length that the present bytes cannot have.
                let most = compressed
                    .min(self.left())
                    .saturating_mul(lzf::EXPANSION_MAX);
                let length = self.length()?.min(most);
                self.skipped_decompressed_bytes =
                    self.skipped_decompressed_bytes.saturating_add(length);
                compressed.saturating_add(usize::from(encoding == string::STORED))
            }
            Length::Encoded(_) => return Err(MalformedValue),
        };
        self.skip(length)
    }

    /// Reads the score of a member in a sorted set of type `kind`.
    pub fn score(&mut self, kind: u8) -> Result<f64, MalformedValue> {
        let score = if kind == kind::ZSET_2 {
            f64::from_le_bytes(self.array()?)
        } else {
            match self.byte()? {
                SCORE_NAN => f64::NAN,
                SCORE_INFINITE => f64::INFINITY,
                SCORE_NEGATIVE_INFINITE => f64::NEG_INFINITY,
                length => parse_f64(&self.bytes(usize::from(length))?).ok_or(MalformedValue)?,
            }
        };
        require(!score.is_nan())?;
        Ok(score)
    }
}

fn pack(bytes: &[u8]) -> Result<Pack<'_>, MalformedValue> {
    Pack::from_untrusted(bytes).ok_or(MalformedValue)
}

/// Validates a listpack, and takes over its bytes.
pub(super) fn owned_pack(bytes: Cow<'_, [u8]>) -> Result<PackBuf, MalformedValue> {
    pack(&bytes)?;
    Ok(PackBuf::from_vec(bytes.into_owned()))
}

fn non_empty<T: Collection>(value: T) -> Result<T, MalformedValue> {
    require(!value.is_empty())?;
    Ok(value)
}

fn list(
    reader: &mut RdbReader<'_>,
    kind: u8,
    thresholds: &Thresholds,
    dictionaries: KnownDictionaries<'_>,
    grown: &mut dyn FnMut(&mut dyn Compressible),
) -> Result<List, MalformedValue> {
    let mut chunks = QuickList::default();
    let nodes = if kind == kind::LIST_ZIPLIST {
        1
    } else {
        reader.count()?
    };

    let mut single = List::new();
    for _ in 0..nodes {
        match kind {
            kind::LIST => {
                let element = reader.string()?;
                single.push(ListEnd::Right, std::iter::once(&*element), thresholds);
            }
            kind::LIST_QUICKLIST_2 => chunks.push_chunk(reader.chunk(dictionaries)?),
            _ => {
                let mut node = PackBuf::new();
                for element in ziplist::elements(&reader.string()?)? {
                    node.push_back_element(element);
                }
                chunks.push_chunk(node);
            }
        }
        grown(&mut chunks);
    }

    non_empty(if kind == kind::LIST {
        single
    } else {
        List::from_chunks(chunks, thresholds)
    })
}

fn set(
    reader: &mut RdbReader<'_>,
    kind: u8,
    thresholds: &Thresholds,
) -> Result<Set, MalformedValue> {
    let mut set = Set::new();
    if kind == kind::SET {
        let count = reader.count()?;
        for _ in 0..count {
            require(set.add(&reader.string()?, thresholds))?;
        }
        return non_empty(set);
    }

    let bytes = reader.string()?;
    let (encoding, most) = if kind == kind::SET_INTSET {
        (PackedEncoding::Intset, thresholds.set_max_intset_entries)
    } else {
        (PackedEncoding::Set, thresholds.set_max_listpack_entries)
    };
    require(encoding.check(&bytes))?;

    let packed = Set::of_ref(ValueRef::from_packed(encoding, &bytes)).ok_or(MalformedValue)?;
    if packed.len() <= most {
        return Ok(Set::from_packed(encoding, bytes.into_owned()));
    }

    for member in packed.iter() {
        set.add_element(member, thresholds);
    }
    non_empty(set)
}

fn sorted_set(
    reader: &mut RdbReader<'_>,
    kind: u8,
    thresholds: &Thresholds,
) -> Result<SortedSet, MalformedValue> {
    let mut set = SortedSet::new();
    let mut insert =
        |member: &[u8], score| match set.add(member, score, AddOptions::default(), thresholds) {
            ZaddOutcome::New(_) => Ok(()),
            _ => Err(MalformedValue),
        };
    if matches!(kind, kind::ZSET | kind::ZSET_2) {
        for _ in 0..reader.count()? {
            insert(&reader.string()?, reader.score(kind)?)?;
        }
    } else {
        let bytes = reader.string()?;
        let add = |member: Element<'_>, score: Element<'_>| {
            let score = score
                .as_f64()
                .filter(|score| !score.is_nan())
                .ok_or(MalformedValue)?;
            member.with_bytes(|member| insert(member, score))
        };
        if kind == kind::ZSET_ZIPLIST {
            for_pairs(ziplist::elements(&bytes)?, add)?;
        } else {
            for_pairs(pack(&bytes)?.iter(), add)?;
        }
    }
    non_empty(set)
}

/// Passes elements to `each` in pairs. Fails if their number is odd.
fn for_pairs<'p>(
    elements: impl IntoIterator<Item = Element<'p>>,
    mut each: impl FnMut(Element<'p>, Element<'p>) -> Result<(), MalformedValue>,
) -> Result<(), MalformedValue> {
    let mut elements = elements.into_iter();
    while let Some(first) = elements.next() {
        each(first, elements.next().ok_or(MalformedValue)?)?;
    }
    Ok(())
}

/// Adds a field. Fails if it exists already or its expiration time is out of range.
fn add_field(
    hash: &mut Hash,
    name: &[u8],
    value: &[u8],
    expires_at_ms: u64,
    thresholds: &Thresholds,
) -> Result<(), MalformedValue> {
    let expiry = match expires_at_ms {
        0 => ExpiryUpdate::Clear,
        1..=FIELD_EXPIRY_MAX_MS => ExpiryUpdate::At(expires_at_ms),
        _ => return Err(MalformedValue),
    };
    // At time 0 no field has expired.
    require(hash.set(name, value, expiry, thresholds, 0))
}

fn hash(
    reader: &mut RdbReader<'_>,
    kind: u8,
    thresholds: &Thresholds,
    dictionaries: KnownDictionaries<'_>,
    grown: &mut dyn FnMut(&mut dyn Compressible),
) -> Result<Hash, MalformedValue> {
    let mut hash = Hash::new();
    if matches!(kind, kind::HASH | kind::HASH_METADATA | kind::VALKEY_HASH) {
        let first_ms = if kind == kind::HASH_METADATA {
            reader.ms()?
        } else {
            0
        };
        let count = reader.count()?;
        for _ in 0..count {
            // A time is stored as its distance from `first_ms` plus one, so that 0 can mean no TTL.
            let mut expires_at_ms = 0;
            if kind == kind::HASH_METADATA
                && let ttl @ 1.. = reader.number()?
            {
                expires_at_ms = first_ms.checked_add(ttl - 1).ok_or(MalformedValue)?;
            }

            let name = reader.string()?;
            let (value, form) = reader.element(dictionaries)?;
            if kind == kind::VALKEY_HASH {
                // Valkey writes -1 for a field without a TTL.
                expires_at_ms = Some(reader.ms()?).filter(|ms| *ms != u64::MAX).unwrap_or(0);
            }
            add_field(&mut hash, &name, &value, expires_at_ms, thresholds)?;
            if let Some(form) = form {
                hash.set_form(&name, form);
            }
            if let Hash::Table(table) = &mut hash
                && table.heap_bytes() > FLAT_HEAP_BYTES_MAX
            {
                grown(&mut **table);
            }
        }
        return non_empty(hash);
    }

    if kind == kind::HASH_LISTPACK_EX {
        // This is the earliest expiration time, which the fields of the listpack repeat.
        reader.ms()?;
    }
    let bytes = reader.string()?;

    let mut add = |name: Element<'_>, value: Element<'_>, expires_at_ms: u64| {
        name.with_bytes(|name| {
            value.with_bytes(|value| add_field(&mut hash, name, value, expires_at_ms, thresholds))
        })
    };
    let add_pair = |name, value| add(name, value, 0);
    match kind {
        kind::HASH_ZIPMAP => for_pairs(ziplist::zipmap(&bytes)?, add_pair)?,
        kind::HASH_ZIPLIST => for_pairs(ziplist::elements(&bytes)?, add_pair)?,
        kind::HASH_LISTPACK => for_pairs(pack(&bytes)?.iter(), add_pair)?,
        _ => {
            let mut elements = pack(&bytes)?.iter();
            while let Some(name) = elements.next() {
                let value = elements.next().ok_or(MalformedValue)?;
                let expiry = elements
                    .next()
                    .and_then(Element::as_int)
                    .ok_or(MalformedValue)?;
                add(
                    name,
                    value,
                    u64::try_from(expiry).map_err(|_| MalformedValue)?,
                )?;
            }
        }
    }
    non_empty(hash)
}
