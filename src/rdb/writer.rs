//! Writes an RDB file in [sections](super::section) with checksums of their own. Other programs see
//! an ordinary file.

use std::io::{self, Write};

use crate::item::HEADER_BYTES;
use crate::section::{FILE_FIELD, Trailer};
use crate::version::RdbVersion;
use larder_base::crc64::continue_crc64;
use larder_base::slot::SLOT_COUNT;
use larder_store::snapshot::records::RecordBuffer;
use larder_store::value::rdb::{opcode, put_text};

/// Bytes from which a section ends after the next record. A damaged byte costs the keys of one
/// section.
const SECTION_BYTES: u64 = 1 << 20;
/// Bytes of records that are collected for one write. A longer write would delay a worker on the
/// same CPU.
const WRITE_BYTES: usize = 32 * 1024;

/// A file that is being written.
#[derive(Debug)]
pub struct SnapshotWriter<W> {
    sink: W,
    /// The trailer of the current section so far.
    trailer: Trailer,
    checksum: u64,
    written_bytes: u64,
}

impl<W: Write> SnapshotWriter<W> {
    /// Writes the header. `file_id` must be random, so that no stored value can imitate a trailer.
    ///
    /// # Errors
    /// Those of the sink, as for all methods.
    pub fn begin(sink: W, version: RdbVersion, file_id: u64) -> io::Result<Self> {
        Self::with_header(sink, version.header(), file_id)
    }

    /// As [`Self::begin`], with any header.
    pub fn with_header(sink: W, header: &[u8; HEADER_BYTES], file_id: u64) -> io::Result<Self> {
        let mut writer = Self {
            sink,
            trailer: Trailer {
                file_id,
                ..Trailer::default()
            },
            checksum: 0,
            written_bytes: 0,
        };
        writer.write(header)?;
        writer.field(FILE_FIELD, format!("{file_id:016x}").as_bytes())?;
        Ok(writer)
    }

    /// Size of the file so far.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Writes an auxiliary field.
    pub fn field(&mut self, name: &str, value: &[u8]) -> io::Result<()> {
        self.item(opcode::AUX, &[name.as_bytes(), value])
    }

    /// Writes the source of a function library.
    pub fn function(&mut self, source: &[u8]) -> io::Result<()> {
        self.item(opcode::FUNCTION, &[source])
    }

    fn item(&mut self, opcode: u8, texts: &[&[u8]]) -> io::Result<()> {
        let mut item = vec![opcode];
        for text in texts {
            put_text(&mut item, text);
        }
        self.write(&item)
    }

    /// Writes the records if there are enough. The last one may be incomplete.
    pub fn records(&mut self, records: &mut RecordBuffer) -> io::Result<()> {
        if records.bytes() >= WRITE_BYTES {
            self.flush_records(records)
        } else {
            Ok(())
        }
    }

    /// Writes all records. Call it before an item of another kind.
    pub fn flush_records(&mut self, records: &mut RecordBuffer) -> io::Result<()> {
        records.drain(|bytes| self.write(bytes))
    }

    /// As [`Self::records`], after a complete record. Ends the section if it is long enough. The
    /// file has all keys of the first `finished_slots` by now.
    pub fn complete_records(
        &mut self,
        records: &mut RecordBuffer,
        finished_slots: u16,
    ) -> io::Result<()> {
        if self.trailer.length + (records.bytes() as u64) < SECTION_BYTES {
            return self.records(records);
        }
        // Only the last section has all slots.
        self.end_section(records, finished_slots.min(SLOT_COUNT as u16 - 1))
    }

    /// Writes the records, and ends the section.
    pub fn end_section(
        &mut self,
        records: &mut RecordBuffer,
        finished_slots: u16,
    ) -> io::Result<()> {
        self.flush_records(records)?;
        records.forget_db();
        let trailer = Trailer {
            finished_slots,
            ..self.trailer
        };
        self.write(&trailer.encode())?;
        self.write(format!("{:016x}", self.checksum).as_bytes())?;
        self.trailer = Trailer {
            number: trailer.number + 1,
            length: 0,
            checksum_before: self.checksum,
            ..trailer
        };
        Ok(())
    }

    /// Writes the last records and the end of the file. Returns the sink and the size of the file.
    pub fn finish(mut self, records: &mut RecordBuffer) -> io::Result<(W, u64)> {
        self.end_section(records, SLOT_COUNT as u16)?;
        self.write(&[opcode::END])?;
        self.write(&self.checksum.to_le_bytes())?;
        self.sink.flush()?;
        Ok((self.sink, self.written_bytes))
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.checksum = continue_crc64(self.checksum, bytes);
        self.trailer.length += bytes.len() as u64;
        self.written_bytes += bytes.len() as u64;
        self.sink.write_all(bytes)
    }
}
