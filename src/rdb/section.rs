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

use std::io;

use memchr::memmem::find_iter;

use crate::file::{FileBatches, FileRange, READ_BYTES};
use crate::item::{Format, HEADER_BYTES};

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

/// A section that is not yet verified.
pub struct Section<'a> {
    pub trailer: Trailer,
    /// Its bytes and those of the trailer, up to the last checksum.
    summed: FileRange<'a>,
    checksum: u64,
}

impl<'a> Section<'a> {
    /// The items; `None` if the checksum is wrong.
    ///
    /// # Errors
    /// Those of the file.
    pub fn verify(&self) -> io::Result<Option<FileBatches<'a>>> {
        let items = FileRange {
            start: self.summed.start.max(HEADER_BYTES as u64),
            end: self.summed.start + self.trailer.length,
            ..self.summed
        };
        let is_intact = self.summed.checksum(self.trailer.checksum_before)? == self.checksum;
        Ok(is_intact.then(|| FileBatches::new(items, Format::OWN)))
    }
}

/// Finds the sections of a file. It leaves out those with a damaged trailer.
pub struct SectionReader<'a> {
    pub rest: FileRange<'a>,
    /// The IDs at the start and the end of the file. One of them may be damaged.
    pub ids: [Option<u64>; 2],
}

impl<'a> SectionReader<'a> {
    /// The next section; `None` at the end of the file.
    ///
    /// # Errors
    /// Those of the file.
    pub fn next_section(&mut self) -> io::Result<Option<Section<'a>>> {
        let earliest = self.rest.start;
        loop {
            let window = self.rest.first(READ_BYTES)?;
            if window.len() < TRAILER_BYTES {
                return Ok(None);
            }
            for at in find_iter(&window, TRAILER_PREFIX) {
                let section = self.section_before(&window, at);
                if let Some(section) = section.filter(|section| section.summed.start >= earliest) {
                    self.rest.start += (at + TRAILER_BYTES) as u64;
                    return Ok(Some(section));
                }
            }
            // The windows overlap, so that each trailer lies within one.
            self.rest.start += (window.len() - TRAILER_BYTES + 1) as u64;
        }
    }

    /// The section whose trailer is at this offset of the next bytes; `None` if that is no trailer
    /// of this file.
    fn section_before(&self, window: &[u8], at: usize) -> Option<Section<'a>> {
        let bytes = window.get(at..at + TRAILER_BYTES)?;
        let (numbers, checksum) = bytes.split_at(TRAILER_BYTES - CHECKSUM_DIGITS);
        let trailer =
            Trailer::decode(numbers).filter(|trailer| self.ids.contains(&Some(trailer.file_id)))?;
        let position = self.rest.start + at as u64;
        let summed = FileRange {
            start: position.checked_sub(trailer.length)?,
            end: position + numbers.len() as u64,
            ..self.rest
        };
        Some(Section {
            trailer,
            summed,
            checksum: hexadecimal(checksum)?,
        })
    }
}
