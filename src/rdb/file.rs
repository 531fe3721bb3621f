//! Reads a file in place, in batches of whole items. The value of a key that is longer than a batch
//! stays in the file, and is decoded from there. So a load needs no more memory than the keys.

use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;

use crate::item::{self, Format, FormatError, Item};
use crate::reader::{Batch, ReadError, whole_items};
use larder_base::crc64::continue_crc64;
use larder_store::value::rdb::{RdbReader, kind};

/// Bytes that are read for one batch.
const BATCH_BYTES: usize = 1 << 20;
/// Bytes of any other read.
pub(super) const READ_BYTES: usize = 64 * 1024;

/// A part of a file. Reading moves its start, and leaves the file's own position alone.
#[derive(Clone, Copy)]
pub struct FileRange<'a> {
    pub file: &'a (dyn FileExt + Sync),
    pub start: u64,
    pub end: u64,
}

impl Read for FileRange<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = buffer.len().min(self.length());
        let read = self.file.read_at(&mut buffer[..wanted], self.start)?;
        self.start += read as u64;
        Ok(read)
    }
}

impl FileRange<'_> {
    fn length(self) -> usize {
        self.end.saturating_sub(self.start) as usize
    }

    /// The first bytes, up to `max_bytes`.
    pub fn first(self, max_bytes: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; max_bytes.min(self.length())];
        self.file.read_exact_at(&mut bytes, self.start)?;
        Ok(bytes)
    }

    /// Continues the checksum `sum` of earlier bytes.
    pub fn checksum(mut self, mut sum: u64) -> io::Result<u64> {
        let mut buffer = vec![0; READ_BYTES];
        while let read @ 1.. = self.read(&mut buffer)? {
            sum = continue_crc64(sum, &buffer[..read]);
        }
        Ok(sum)
    }

    /// Calls `read` with a reader of these bytes.
    pub fn with_reader<R>(self, read: impl FnOnce(RdbReader<'_>) -> R) -> R {
        let mut file = BufReader::with_capacity(READ_BYTES, self);
        read(RdbReader::of_file(&mut file, self.length() as u64))
    }
}

/// Whole items, or one key without its value.
pub struct FileBatch<'a> {
    batch: Batch,
    /// The value of that key.
    pub long_value: Option<FileRange<'a>>,
    /// The name of that value's type, if Larder lacks it.
    unsupported: Option<String>,
}

impl FileBatch<'_> {
    /// As [`Batch::items`].
    pub fn items(&self) -> impl Iterator<Item = Result<(u64, Item<'_>), FormatError>> {
        let Batch {
            format, db, bytes, ..
        } = &self.batch;
        let long_key = self.long_value.map(|_| match &self.unsupported {
            Some(name) => Ok((*db, Item::Unsupported(name.clone()))),
            None => Ok((*db, item::read_head(&mut RdbReader::new(bytes), *format)?)),
        });
        let whole = long_key.is_none().then(|| self.batch.items());
        whole.into_iter().flatten().chain(long_key)
    }
}

/// Reads the batches of a file after its header, or of a section. It verifies no checksum.
pub struct FileBatches<'a> {
    pub rest: FileRange<'a>,
    format: Format,
    db: u64,
}

impl<'a> FileBatches<'a> {
    pub fn new(items: FileRange<'a>, format: Format) -> Self {
        Self {
            rest: items,
            format,
            db: 0,
        }
    }

    /// The next batch; `None` at the end.
    ///
    /// # Errors
    /// The file cannot be read, or the next item is invalid.
    pub fn next_batch(&mut self) -> Result<Option<FileBatch<'a>>, ReadError> {
        let Self { rest, format, db } = *self;
        // A section has no mark at its end.
        if rest.length() == 0 && format == Format::OWN {
            return Ok(None);
        }

        let mut long_value = None;
        let mut unsupported = None;
        let mut bytes = rest.first(BATCH_BYTES)?;
        let length = loop {
            if let length @ 1.. = whole_items(&bytes, format, &mut self.db) {
                break length;
            }
            let mut head = RdbReader::new(&bytes);
            match item::read_head(&mut head, format) {
                Ok(Item::End) => return Ok(None),
                Ok(Item::Key(key)) if key.kind != kind::COMPRESSED => {
                    let length = bytes.len() - head.left();
                    let mut value = FileRange {
                        start: rest.start + length as u64,
                        ..rest
                    };
                    value.end -= value.with_reader(|mut reader| {
                        unsupported = item::skip_value(&mut reader, key.kind)?;
                        Ok::<_, FormatError>(reader.left() as u64)
                    })?;
                    long_value = Some(value);
                    break length;
                }
                // A name, a function or a compressed value is needed in one piece.
                Ok(_) | Err(FormatError::Truncated) if bytes.len() < rest.length() => {
                    bytes = rest.first(2 * bytes.len())?;
                }
                other => return Err(other.err().unwrap_or(FormatError::Truncated).into()),
            }
        };

        bytes.truncate(length);
        self.rest.start = long_value.map_or(rest.start + length as u64, |value| value.end);
        Ok(Some(FileBatch {
            batch: Batch {
                format,
                db,
                bytes,
                part: None,
            },
            long_value,
            unsupported,
        }))
    }
}
