//! Reads an RDB stream from its start to its end, in batches of whole items. It holds one batch, or
//! one item that is larger, and verifies the checksum at the end. It splits large collections into
//! [parts](crate::part), so that no batch grows with them.

use std::io::{self, BufRead, BufReader, Read};

use crate::item::{self, Format, FormatError, HEADER_BYTES, Item, RESTART_HEADER};
use crate::part::{Part, StreamEnd};
use crate::{expansion, skip};
use larder_base::crc64::continue_crc64;
use larder_store::staging::PartNumber;
use larder_store::value::rdb::{
    MalformedValue, RdbReader, opcode, put_length, put_text, stream_end,
};

/// Bytes of one read.
const READ_BYTES: usize = 256 * 1024;
/// Approximate plain bytes of a part. An element is never split.
const PART_BYTES: usize = 256 * 1024;
const CHECKSUM_BYTES: usize = 8;

/// Reason why a file cannot be read to its end.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Format(#[from] FormatError),
}

/// Consecutive items of a file.
#[derive(Debug)]
pub struct Batch {
    pub format: Format,
    /// The database of the first keys.
    pub db: u64,
    pub bytes: Vec<u8>,
    /// If set, the only item is a key with some elements of a large collection.
    pub part: Option<Part>,
}

impl Batch {
    /// The items with their databases. An error ends them.
    pub fn items(&self) -> impl Iterator<Item = Result<(u64, Item<'_>), FormatError>> {
        let mut rest = &self.bytes[..];
        let mut db = self.db;
        std::iter::from_fn(move || {
            let parsed = (!rest.is_empty()).then(|| item::parse(rest, self.format))?;
            rest = parsed.as_ref().map_or(&[], |(_, length)| &rest[*length..]);
            if let Ok((Item::SelectDb(selected), _)) = parsed {
                db = selected;
            }
            Some(parsed.map(|(item, _)| (db, item)))
        })
    }
}

/// The length of the complete items at the start of `bytes`, without the end of the file. `db`
/// follows their selections.
pub(super) fn whole_items(bytes: &[u8], format: Format, db: &mut u64) -> usize {
    let mut length = 0;
    while let Ok((item, item_bytes)) = item::parse(&bytes[length..], format) {
        match item {
            Item::End => break,
            Item::SelectDb(selected) => *db = selected,
            _ => {}
        }
        length += item_bytes;
    }
    length
}

/// A collection of which some parts are left.
#[derive(Debug)]
struct SplitKey {
    /// All bytes of its item before the number of elements.
    head: Vec<u8>,
    kind: u8,
    all_elements: u64,
    elements_left: u64,
    next_index: u64,
}

/// Reads the batches of one file.
#[derive(Debug)]
pub struct BatchReader<R> {
    source: BufReader<R>,
    format: Format,
    /// Bytes that were read and belong to no batch yet.
    unread: Vec<u8>,
    item_max_bytes: usize,
    db: u64,
    checksum: u64,
    /// Number of bytes before `unread`.
    position: u64,
    has_ended: bool,
    split_key: Option<SplitKey>,
}

impl<R: Read> BatchReader<R> {
    /// Reads the header. An item or a part of more than `item_max_bytes` will be an error.
    ///
    /// # Errors
    /// The source fails, or is no RDB file.
    pub fn open(mut source: R, item_max_bytes: usize) -> Result<Self, ReadError> {
        let mut header = Vec::new();
        source
            .by_ref()
            .take(HEADER_BYTES as u64)
            .read_to_end(&mut header)?;
        let format = Format::parse(&header)?;
        let checksum = continue_crc64(0, &header);
        let unread = Vec::new();
        let position = header.len() as u64;
        Ok(Self {
            source: BufReader::with_capacity(READ_BYTES, source),
            format,
            unread,
            item_max_bytes,
            db: 0,
            checksum,
            position,
            has_ended: false,
            split_key: None,
        })
    }

    /// Number of bytes up to the end of the last batch.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// The bytes that were read beyond the end of the file.
    pub fn into_surplus(self) -> Vec<u8> {
        [&self.unread, self.source.buffer()].concat()
    }

    /// All bytes after the end of the file.
    pub fn into_rest(self) -> impl Read {
        io::Cursor::new(self.unread).chain(self.source)
    }

    /// The next batch; `None` at the end.
    ///
    /// # Errors
    /// The source fails, or the next item or the checksum is invalid. Earlier items have been
    /// returned.
    pub fn next_batch(&mut self) -> Result<Option<Batch>, ReadError> {
        let db = self.db;
        while !self.has_ended {
            if let Some(key) = self.split_key.take() {
                return self.next_part(key).map(Some);
            }
            if let length @ 1.. = whole_items(&self.unread, self.format, &mut self.db) {
                return Ok(Some(Batch {
                    format: self.format,
                    db,
                    bytes: self.take(length),
                    part: None,
                }));
            }

            let mut head = RdbReader::new(&self.unread);
            match item::read_head(&mut head, self.format) {
                Ok(Item::Key(key)) => self.read_value(key.kind, self.unread.len() - head.left())?,
                // Any other item but the end would have been whole.
                Ok(_) => self.finish()?,
                Err(FormatError::Truncated) => self.read_more()?,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }

    /// Reads to the end of the value that begins at `start`, or begins to split it.
    fn read_value(&mut self, kind: u8, start: usize) -> Result<(), ReadError> {
        let Some(prefix_bytes) = Part::bytes_before_count(kind) else {
            return self.scan(start, |value| skip::value(value, kind)).map(drop);
        };

        let read_count =
            |value: &mut RdbReader<'_>| value.skip(prefix_bytes).and_then(|()| value.number());
        let (count, first) = self.scan(start, read_count)?;
        if self.scan_part(kind, first, count)?.0 < count {
            let mut head = self.take(first);
            head.truncate(start + prefix_bytes);
            self.split_key = Some(SplitKey {
                head,
                kind,
                all_elements: count,
                elements_left: count,
                next_index: 0,
            });
            return Ok(());
        }
        self.scan(start, |value| skip::value(value, kind)).map(drop)
    }

    fn next_part(&mut self, mut key: SplitKey) -> Result<Batch, ReadError> {
        let (count, end) = self.scan_part(key.kind, 0, key.elements_left)?;
        let mut bytes = key.head.clone();
        put_length(&mut bytes, count);
        bytes.append(&mut self.take(end));

        let is_stream = skip::is_divisible_stream(key.kind);
        let mut part = Part {
            number: PartNumber {
                index: key.next_index,
                is_last: count == if is_stream { 0 } else { key.elements_left },
            },
            elements: count,
            all_elements: key.all_elements,
            stream_end: None,
        };
        if is_stream {
            part.stream_end = Some(self.end_stream(&key, part.number.is_last, &mut bytes)?);
        }

        key.elements_left -= count;
        key.next_index += 1;
        self.split_key = (!part.number.is_last).then_some(key);

        Ok(Batch {
            format: self.format,
            db: self.db,
            bytes,
            part: Some(part),
        })
    }

    /// Appends what follows the nodes in a part of a stream.
    fn end_stream(
        &mut self,
        key: &SplitKey,
        is_last: bool,
        part: &mut Vec<u8>,
    ) -> Result<StreamEnd, ReadError> {
        if !is_last {
            let end = stream_end(key.kind, &part[key.head.len()..]);
            part.extend_from_slice(&end);
            return Ok(StreamEnd::Added { bytes: end.len() });
        }

        let (entries, start) = self.scan(0, |length| length.number())?;
        let ((), end) = self.scan(start, |rest| skip::stream_after_length(rest, key.kind))?;
        put_length(part, 0);
        part.extend_from_slice(&self.take(end)[start..]);
        Ok(StreamEnd::Original { entries })
    }

    /// Reads the elements of one part, `most` at most. Returns their number and their end.
    fn scan_part(&mut self, kind: u8, start: usize, most: u64) -> Result<(u64, usize), ReadError> {
        self.scan(start, |elements| {
            let left = elements.left();
            let mut count = 0;
            while count < most
                && left - elements.left() + elements.skipped_decompressed_bytes() < PART_BYTES
            {
                skip::element(elements, kind)?;
                count += 1;
            }
            Ok(count)
        })
    }

    /// Runs `parse` on the bytes from `start` on, and reads more whenever it needs them. So it
    /// never starts over, however short the reads are. Also returns where it has stopped.
    fn scan<T>(
        &mut self,
        start: usize,
        parse: impl FnOnce(&mut RdbReader<'_>) -> Result<T, MalformedValue>,
    ) -> Result<(T, usize), ReadError> {
        let mut input = ScanInput {
            reader: self,
            position: start,
            error: None,
        };
        match parse(&mut RdbReader::of_file(&mut input, u64::MAX)) {
            Ok(result) => Ok((result, input.position)),
            Err(MalformedValue) => Err(input.error.unwrap_or(FormatError::Malformed.into())),
        }
    }

    fn take(&mut self, length: usize) -> Vec<u8> {
        let rest = self.unread.split_off(length);
        self.checksum = continue_crc64(self.checksum, &self.unread);
        self.position += length as u64;
        std::mem::replace(&mut self.unread, rest)
    }

    /// Reads once. A socket may have no more bytes after the file, so this function cannot wait for
    /// a full buffer.
    fn read_more(&mut self) -> Result<(), ReadError> {
        let room_bytes = self.item_max_bytes.saturating_sub(self.unread.len());
        if room_bytes == 0 {
            return Err(FormatError::TooLong(self.item_max_bytes).into());
        }

        match self.source.fill_buf() {
            Ok([]) => Err(FormatError::Truncated.into()),
            Ok(bytes) => {
                let length = bytes.len().min(room_bytes);
                self.unread.extend_from_slice(&bytes[..length]);
                self.source.consume(length);
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Reads the last item and verifies the checksum. Redis writes 0 if `rdbchecksum` is off.
    fn finish(&mut self) -> Result<(), ReadError> {
        self.take(1);
        self.has_ended = true;
        if !self.format.has_checksum {
            return Ok(());
        }
        while self.unread.len() < CHECKSUM_BYTES {
            self.read_more()?;
        }
        let expected = self.checksum.to_le_bytes();
        let stored = self.take(CHECKSUM_BYTES);
        if stored == expected || stored == [0; CHECKSUM_BYTES] {
            Ok(())
        } else {
            Err(FormatError::Checksum.into())
        }
    }
}

/// Whether the body of a DUMP payload is a collection of more than one part.
pub fn is_large_collection(body: &[u8]) -> bool {
    body.first()
        .is_some_and(|kind| Part::bytes_before_count(*kind).is_some())
        && body.len() + expansion::of_value(body) > PART_BYTES
}

/// Reads the body of a DUMP payload in parts, as the only key of a file.
///
/// # Errors
/// The body is empty.
pub fn parts_of_key(
    db: u64,
    name: &[u8],
    body: &[u8],
    expires_at_ms: Option<u64>,
) -> Result<BatchReader<impl Read>, ReadError> {
    let (kind, value) = body.split_first().ok_or(FormatError::Truncated)?;

    let mut head = RESTART_HEADER.to_vec();
    head.push(opcode::SELECT_DB);
    put_length(&mut head, db);
    if let Some(expires_at_ms) = expires_at_ms {
        head.push(opcode::EXPIRY_MS);
        head.extend(expires_at_ms.to_le_bytes());
    }
    head.push(*kind);
    put_text(&mut head, name);

    // Zeros stand for a file without a checksum.
    let end = [opcode::END].as_slice().chain(io::repeat(0));
    let file = io::Cursor::new(head).chain(value).chain(end);
    BatchReader::open(file, usize::MAX)
}

/// The unread bytes of a reader from some position on, and then those of its source.
struct ScanInput<'a, R> {
    reader: &'a mut BatchReader<R>,
    position: usize,
    /// The reason why there are no more bytes.
    error: Option<ReadError>,
}

impl<R: Read> BufRead for ScanInput<'_, R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.position == self.reader.unread.len() && self.error.is_none() {
            self.error = self.reader.read_more().err();
        }
        Ok(&self.reader.unread[self.position..])
    }

    fn consume(&mut self, bytes: usize) {
        self.position += bytes;
    }
}

impl<R: Read> Read for ScanInput<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.fill_buf()?.read(buffer)?;
        self.consume(bytes);
        Ok(bytes)
    }
}
