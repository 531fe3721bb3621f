//! Reads an RDB stream from its start to its end, in batches of whole items. It holds one batch, or
//! one item that is larger, and verifies the checksum at the end.

use std::io::{self, Read};

use crate::item::{self, Format, FormatError, HEADER_BYTES, Item};
use larder_base::crc64::continue_crc64;

/// Bytes of one read.
const READ_BYTES: usize = 256 * 1024;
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

/// Reads the batches of one file.
#[derive(Debug)]
pub struct BatchReader<R> {
    source: R,
    format: Format,
    /// Bytes that were read and belong to no batch yet.
    unread: Vec<u8>,
    item_max_bytes: usize,
    db: u64,
    checksum: u64,
    /// Number of bytes before `unread`.
    position: u64,
    has_ended: bool,
}

impl<R: Read> BatchReader<R> {
    /// Reads the header. An item of more than `item_max_bytes` will be an error.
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
            source,
            format,
            unread,
            item_max_bytes,
            db: 0,
            checksum,
            position,
            has_ended: false,
        })
    }

    /// Number of bytes up to the end of the last batch.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// The bytes that were read beyond the end of the file.
    pub fn into_surplus(self) -> Vec<u8> {
        self.unread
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
            if let length @ 1.. = whole_items(&self.unread, self.format, &mut self.db) {
                let bytes = self.take(length);
                return Ok(Some(Batch {
                    format: self.format,
                    db,
                    bytes,
                }));
            }
            match item::parse(&self.unread, self.format) {
                Ok(_) => self.finish()?,
                Err(FormatError::Truncated) => self.read_more()?,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }

    fn take(&mut self, length: usize) -> Vec<u8> {
        let rest = self.unread.split_off(length);
        self.checksum = continue_crc64(self.checksum, &self.unread);
        self.position += length as u64;
        std::mem::replace(&mut self.unread, rest)
    }

    /// Reads once, up to twice the length. If the source fills the buffer, a long item is parsed
    /// only a few times. A socket may have no more bytes after the file, so this function cannot
    /// wait for a full buffer.
    fn read_more(&mut self) -> Result<(), ReadError> {
        let before = self.unread.len();
        if before >= self.item_max_bytes {
            return Err(FormatError::TooLong(self.item_max_bytes).into());
        }
        let wanted = before.max(READ_BYTES).min(self.item_max_bytes - before);
        self.unread.resize(before + wanted, 0);
        let read = self.source.read(&mut self.unread[before..]);
        self.unread.truncate(before + *read.as_ref().unwrap_or(&0));
        match read {
            Ok(0) => Err(FormatError::Truncated.into()),
            Err(error) if error.kind() != io::ErrorKind::Interrupted => Err(error.into()),
            _ => Ok(()),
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
