//! Sections of Larder's own files. Each ends with a trailer, an auxiliary field that other readers
//! ignore.
//!
//! A reader finds the trailers without parsing the keys. So all cores can verify and load sections,
//! and a damaged byte costs only its section. The trailer has these numbers, as hexadecimal text:
//! ```text
//! digits  content
//!     16  random ID of the file, which its first field has, too
//!      8  number of the section, from 0
//!     16  length of the section without the trailer
//!      4  number of slots that are complete
//!     16  the file's checksum up to the section
//!     16  the file's checksum up to these digits
//! ```

use std::io::{self, Read};

use memchr::memmem::Finder;

use crate::item::{Format, HEADER_BYTES};
use crate::reader::Batch;
use larder_base::crc64::continue_crc64;

/// Name of the first field of a file.
pub(super) const FILE_FIELD: &str = "larder-file";
/// The first field up to the ID: opcode, name and the lengths of name and value.
const FILE_PREFIX: &[u8] = b"\xFA\x0Blarder-file\x10";
/// The same for a trailer.
const TRAILER_PREFIX: &[u8] = b"\xFA\x0Elarder-section\x40\x4C";
const ID_DIGITS: usize = 16;
const CHECKSUM_DIGITS: usize = 16;
const TRAILER_BYTES: usize = TRAILER_PREFIX.len() + 76;
/// Bytes at the start of a file that [`id_at_start`] needs.
pub const START_BYTES: usize = HEADER_BYTES + FILE_PREFIX.len() + ID_DIGITS;
/// Bytes at the end of a file that [`id_at_end`] needs: the last trailer, the end mark and the
/// checksum.
pub const END_BYTES: usize = TRAILER_BYTES + 9;
/// Bytes of one read.
const READ_BYTES: u64 = 256 * 1024;

/// The numbers of a trailer, without the last checksum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Trailer {
    pub(super) file_id: u64,
    pub number: u32,
    pub(super) length: u64,
    pub finished_slots: u16,
    pub(super) checksum_before: u64,
}

impl Trailer {
    pub(super) fn encode(&self) -> Vec<u8> {
        let Self {
            file_id,
            number,
            length,
            finished_slots,
            checksum_before,
        } = self;
        let digits = format!(
            "{file_id:016x}{number:08x}{length:016x}{finished_slots:04x}{checksum_before:016x}"
        );
        [TRAILER_PREFIX, digits.as_bytes()].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut digits = bytes.strip_prefix(TRAILER_PREFIX)?;
        let mut next = |count: usize| hexadecimal(digits.split_off(..count)?);
        Some(Self {
            file_id: next(ID_DIGITS)?,
            number: next(8)? as u32,
            length: next(16)?,
            finished_slots: next(4)? as u16,
            checksum_before: next(CHECKSUM_DIGITS)?,
        })
    }
}

fn hexadecimal(digits: &[u8]) -> Option<u64> {
    u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}

/// The ID in the first [`START_BYTES`] of a file; `None` if another program wrote it, or the bytes
/// are damaged.
pub fn id_at_start(start: &[u8]) -> Option<u64> {
    hexadecimal(start.get(HEADER_BYTES..)?.strip_prefix(FILE_PREFIX)?)
}

/// The same for the last [`END_BYTES`].
pub fn id_at_end(end: &[u8]) -> Option<u64> {
    Trailer::decode(end).map(|trailer| trailer.file_id)
}

/// A section with its trailer, not yet verified.
#[derive(Debug)]
pub struct Section {
    trailer: Trailer,
    bytes: Vec<u8>,
}

impl Section {
    /// The trailer and the items; `None` if the checksum is wrong.
    pub fn verify(self) -> Option<(Trailer, Batch)> {
        let Self { trailer, mut bytes } = self;
        let (summed, sum) = bytes.split_at(bytes.len() - CHECKSUM_DIGITS);
        if hexadecimal(sum)? != continue_crc64(trailer.checksum_before, summed) {
            return None;
        }
        bytes.truncate(bytes.len() - TRAILER_BYTES);
        if trailer.number == 0 {
            bytes.drain(..HEADER_BYTES.min(bytes.len()));
        }
        Some((
            trailer,
            Batch {
                format: Format::OWN,
                db: 0,
                bytes,
            },
        ))
    }
}

/// Splits a file into its sections. It leaves out those with a damaged trailer.
pub struct SectionReader<R> {
    source: R,
    /// The IDs at the start and the end of the file. One of them may be damaged.
    ids: [Option<u64>; 2],
    finder: Finder<'static>,
    unread: Vec<u8>,
    section_max_bytes: usize,
    position: u64,
}

impl<R: Read> SectionReader<R> {
    /// Reads from the start of a file. Sections of more than `section_max_bytes` are left out.
    pub fn new(source: R, ids: [Option<u64>; 2], section_max_bytes: usize) -> Self {
        Self {
            source,
            ids,
            finder: Finder::new(TRAILER_PREFIX),
            unread: Vec::new(),
            section_max_bytes,
            position: 0,
        }
    }

    /// Number of bytes that were read.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// The next section; `None` at the end of the file.
    ///
    /// # Errors
    /// Those of the source.
    pub fn next_section(&mut self) -> io::Result<Option<Section>> {
        let mut searched = 0;
        loop {
            let found = self
                .finder
                .find(&self.unread[searched..])
                .map(|at| searched + at);
            if let Some(at) = found.filter(|at| at + TRAILER_BYTES <= self.unread.len()) {
                match self.split_at_trailer(at) {
                    Some(section) => return Ok(Some(section)),
                    None => searched = at + 1,
                }
                continue;
            }
            searched = searched.max(self.unread.len().saturating_sub(TRAILER_BYTES));
            if searched > self.section_max_bytes {
                self.unread = self.unread.split_off(std::mem::take(&mut searched));
            }
            let read = self
                .source
                .by_ref()
                .take(READ_BYTES)
                .read_to_end(&mut self.unread)?;
            self.position += read as u64;
            if read == 0 {
                return Ok(None);
            }
        }
    }

    /// Takes the section whose trailer is at this offset; `None` if the bytes are no trailer of
    /// this file.
    fn split_at_trailer(&mut self, at: usize) -> Option<Section> {
        let trailer = Trailer::decode(&self.unread[at..])
            .filter(|trailer| self.ids.contains(&Some(trailer.file_id)))?;
        let start = at.checked_sub(usize::try_from(trailer.length).ok()?)?;
        let rest = self.unread.split_off(at + TRAILER_BYTES);
        let mut bytes = std::mem::replace(&mut self.unread, rest);
        bytes.drain(..start);
        Some(Section { trailer, bytes })
    }
}
