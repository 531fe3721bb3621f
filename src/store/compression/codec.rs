//! Dictionaries, and the calls of Zstandard.
//!
//! A string of less than 128 KiB becomes a Zstandard frame with a single block (RFC 8878). An entry
//! keeps only the content of that block. The headers would add ten bytes to frames of 70, and all
//! of them follow from the two lengths.
//!
//! A *long* string has several blocks, and keeps its whole frame. It gains nothing from a
//! dictionary, so it is compressed without one, and at a faster level.
//!
//! Each thread has its own contexts and buffers, because the readers of a hot key share their lock.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::io::Cursor;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use zstd_safe::{CCtx, CDict, DCtx, DDict, SafeResult};

use super::hot_values::HotAccount;
use crate::memory::object::COMPRESSIBLE_BYTES_MAX;
use crate::value::digest::of_bytes;
use larder_base::clock::thread_cpu_ns;

/// Longest string that is compressed. That holds a lock for about 5 ms.
pub const STRING_BYTES_MAX: usize = COMPRESSIBLE_BYTES_MAX;
/// Longest value that has a single block, and the longest hash that is compressed.
pub const BLOCK_BYTES_MAX: usize = 128 * 1024 - 1;
/// Bytes of a block's header. An entry has a head of this length instead.
pub(crate) const BLOCK_HEADER_BYTES: usize = 3;
/// The head of a long string has one byte more.
pub(crate) const HEAD_BYTES_MAX: usize = BLOCK_HEADER_BYTES + 1;
/// Zstandard's default level. Level 1 loses up to a tenth, and higher levels gain at most 3 %.
pub(super) const LEVEL: i32 = 3;
/// The level for long strings. With HTML it loses 5 % against level 3, and is a fifth faster.
const LONG_LEVEL: i32 = 1;

const MAGIC: [u8; 4] = 0xFD2F_B528_u32.to_le_bytes();
/// The bit of a frame's descriptor which says that no window size follows.
const SINGLE_SEGMENT: u8 = 1 << 5;
/// The descriptor of a frame with four bytes of content size, and with neither dictionary ID nor
/// checksum.
const DESCRIPTOR: u8 = 2 << 6 | SINGLE_SEGMENT;
const LAST_BLOCK: u32 = 1;
const COMPRESSED_BLOCK: u32 = 2 << 1;
const BLOCK_SIZE_SHIFT: u32 = 3;
/// One in this many calls is timed. It is a prime, so that it meets all steps of a client's
/// pattern.
const TIMED_PERIOD: u64 = 251;

/// The counters of all dictionaries of a keyspace.
#[derive(Debug, Default)]
pub(super) struct Meter {
    pub(super) dictionary_bytes: AtomicU64,
    pub(super) cpu_ns: AtomicU64,
    pub(super) unreadable_values: AtomicU64,
    pub(super) hot: Arc<HotAccount>,
}

impl Meter {
    /// Runs `work`, and adds the CPU time of some calls for all of them. `calls` counts those of
    /// this thread.
    #[inline(always)]
    fn time<R>(&self, calls: &mut u64, work: impl FnOnce() -> R) -> R {
        *calls += 1;
        let readings_ns = calls
            .is_multiple_of(TIMED_PERIOD)
            .then(|| [thread_cpu_ns(), thread_cpu_ns()]);
        let result = work();
        if let Some([first_ns, began_ns]) = readings_ns {
            // A reading of this clock takes about as long as the expansion of a short value.
            let took_ns = (thread_cpu_ns() - began_ns).saturating_sub(began_ns - first_ns);
            self.cpu_ns
                .fetch_add(took_ns * TIMED_PERIOD, Ordering::Relaxed);
        }
        result
    }
}

/// Memory that counts in a [`Meter`] until it is dropped.
struct Charge {
    meter: Arc<Meter>,
    bytes: u64,
}

impl Charge {
    fn new(meter: &Arc<Meter>, bytes: usize) -> Self {
        meter
            .dictionary_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
        Self {
            meter: Arc::clone(meter),
            bytes: bytes as u64,
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.meter
            .dictionary_bytes
            .fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The hash of a dictionary's content. Nodes that have the same one can exchange stored bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DictionaryName(pub(super) NonZeroU64);

impl DictionaryName {
    pub(super) fn of(content: &[u8]) -> Self {
        Self(NonZeroU64::new(of_bytes(0, 0, content)).unwrap_or(NonZeroU64::MIN))
    }
}

impl fmt::Display for DictionaryName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A dictionary, as far as its compressed values need it.
pub struct Dictionary {
    pub name: DictionaryName,
    /// No other dictionary of the keyspace has this number as long as this one exists.
    pub(crate) number: u8,
    /// For snapshots and other nodes. Zstandard does not return its own copy.
    pub(super) content: Box<[u8]>,
    tables: DDict<'static>,
    charge: Charge,
}

/// A dictionary with the tables that compression needs. These take several times as much memory.
pub(crate) struct Encoder {
    pub(crate) dictionary: Arc<Dictionary>,
    /// The memory of the threads' contexts, which counts as that of the encoder.
    pub(super) context_bytes: usize,
    tables: CDict<'static>,
    charge: Charge,
}

impl fmt::Debug for Dictionary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Dictionary({})", self.number)
    }
}

impl PartialEq for Dictionary {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Dictionary {}

impl fmt::Debug for Encoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Encoder({})", self.dictionary.number)
    }
}

#[derive(Default)]
struct CompressionContext {
    zstd: Option<CCtx<'static>>,
    calls: u64,
}

#[derive(Default)]
struct ExpansionContext {
    zstd: Option<DCtx<'static>>,
    calls: u64,
    /// The frame with its headers.
    frame: Vec<u8>,
}

thread_local! {
    static COMPRESSION: RefCell<CompressionContext> = RefCell::default();
    static EXPANSION: RefCell<ExpansionContext> = RefCell::default();
    /// The output of the last compression, whose capacity the next one reuses.
    static OUTPUT: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The memory of this thread's contexts.
pub(super) fn context_bytes() -> usize {
    COMPRESSION.with_borrow(|context| context.zstd.as_ref().map_or(0, CCtx::sizeof))
        + EXPANSION.with_borrow(|context| context.zstd.as_ref().map_or(0, DCtx::sizeof))
}

/// A compressed string in the buffer of its thread.
pub(crate) struct ZstdBlock {
    frame: Vec<u8>,
    /// Position of the content in `frame`. The bytes before it may be overwritten.
    start: usize,
}

impl ZstdBlock {
    /// The bytes that [`Dictionary::expand`] needs.
    pub(crate) fn content(&self) -> &[u8] {
        &self.frame[self.start..]
    }

    /// The content after a head of at most [`HEAD_BYTES_MAX`].
    pub(crate) fn with_head(&mut self, head: &[u8]) -> &[u8] {
        let payload = &mut self.frame[self.start - head.len()..];
        payload[..head.len()].copy_from_slice(head);
        payload
    }
}

impl Drop for ZstdBlock {
    fn drop(&mut self) {
        // No ledger counts the buffers of the threads, so that of a long string is freed.
        if self.frame.capacity() <= 2 * BLOCK_BYTES_MAX {
            OUTPUT.set(std::mem::take(&mut self.frame));
        }
    }
}

/// The header of the only block of a frame. Zstandard stores a string as it is unless that is
/// longer.
fn block_header(content_bytes: usize, plain_bytes: usize) -> [u8; BLOCK_HEADER_BYTES] {
    let kind = if content_bytes == plain_bytes {
        0
    } else {
        COMPRESSED_BLOCK
    };
    let [header @ .., _] =
        ((content_bytes as u32) << BLOCK_SIZE_SHIFT | kind | LAST_BLOCK).to_le_bytes();
    header
}

impl Encoder {
    /// Loads a dictionary. `None` if it is invalid, or memory is lacking.
    pub(super) fn new(
        content: &[u8],
        number: u8,
        meter: &Arc<Meter>,
        context_bytes: usize,
    ) -> Option<Self> {
        let tables = DDict::try_create(content)?;
        let charge = Charge::new(meter, tables.sizeof() + content.len());
        let dictionary = Arc::new(Dictionary {
            name: DictionaryName::of(content),
            number,
            content: content.into(),
            tables,
            charge,
        });
        Self::for_dictionary(dictionary, context_bytes)
    }

    /// As [`Self::new`], for a dictionary that is loaded already.
    pub(super) fn for_dictionary(
        dictionary: Arc<Dictionary>,
        context_bytes: usize,
    ) -> Option<Self> {
        let tables = CDict::try_create(&dictionary.content, LEVEL)?;
        let charge = Charge::new(&dictionary.charge.meter, tables.sizeof() + context_bytes);
        Some(Self {
            dictionary,
            context_bytes,
            tables,
            charge,
        })
    }

    /// Memory in bytes, with that of the dictionary.
    pub(super) fn bytes(&self) -> u64 {
        self.charge.bytes + self.dictionary.charge.bytes
    }

    /// Compresses up to [`STRING_BYTES_MAX`] bytes. `None` if memory is lacking, or if the headers
    /// of the frame could not be restored.
    #[inline]
    pub(crate) fn compress(&self, plain: &[u8]) -> Option<ZstdBlock> {
        debug_assert!(plain.len() <= STRING_BYTES_MAX);
        if plain.len() > BLOCK_BYTES_MAX {
            return self.compress_long(plain);
        }

        let mut block = self.run(plain.len(), |zstd, frame| {
            zstd.compress_using_cdict(frame, plain, &self.tables)
        })?;
        let descriptor = *block.frame.get(MAGIC.len())?;
        if descriptor & 0b11_1111 != SINGLE_SEGMENT {
            return None;
        }

        let header_at = MAGIC.len() + 1 + (1 << (descriptor >> 6));
        let (header, content) = block.frame.get(header_at..)?.split_first_chunk()?;
        let is_restorable = *header == block_header(content.len(), plain.len());
        block.start = header_at + BLOCK_HEADER_BYTES;
        is_restorable.then_some(block)
    }

    /// Compresses bytes of any length as those of a long string.
    #[inline(never)]
    pub(super) fn compress_long(&self, plain: &[u8]) -> Option<ZstdBlock> {
        let mut block = self.run(HEAD_BYTES_MAX + plain.len(), |zstd, frame| {
            frame.resize(HEAD_BYTES_MAX, 0);
            zstd.compress(&mut at_end(frame), plain, LONG_LEVEL)
        })?;
        block.start = HEAD_BYTES_MAX;
        Some(block)
    }

    /// Lets `compress` fill an empty buffer that has room for the frame of `plain_bytes`.
    #[inline(always)]
    fn run(
        &self,
        plain_bytes: usize,
        compress: impl FnOnce(&mut CCtx<'static>, &mut Vec<u8>) -> SafeResult,
    ) -> Option<ZstdBlock> {
        let mut frame = OUTPUT.take();
        frame.clear();
        frame.reserve_exact(zstd_safe::compress_bound(plain_bytes));

        COMPRESSION.with_borrow_mut(|CompressionContext { zstd, calls }| {
            if zstd.is_none() {
                *zstd = CCtx::try_create();
            }
            let zstd = zstd.as_mut()?;
            let meter = &self.charge.meter;
            meter.time(calls, || compress(zstd, &mut frame)).ok()
        })?;
        Some(ZstdBlock { frame, start: 0 })
    }
}

/// The spare capacity of a buffer, as the output of Zstandard.
#[inline]
fn at_end(buffer: &mut Vec<u8>) -> Cursor<&mut Vec<u8>> {
    let length = buffer.len();
    let mut end = Cursor::new(buffer);
    end.set_position(length as u64);
    end
}

impl Dictionary {
    #[inline]
    pub(super) fn hot_account(&self) -> &Arc<HotAccount> {
        &self.charge.meter.hot
    }

    /// Appends the string of `plain_bytes` that `content` has. If it has none, this appends nothing
    /// and returns false.
    #[inline]
    pub(super) fn expand(&self, content: &[u8], plain_bytes: usize, out: &mut Vec<u8>) -> bool {
        let start = out.len();
        out.reserve(plain_bytes);
        let expanded = EXPANSION.with_borrow_mut(|ExpansionContext { zstd, calls, frame }| {
            if zstd.is_none() {
                *zstd = DCtx::try_create();
            }
            let zstd = zstd.as_mut()?;
            let meter = &self.charge.meter;
            let mut end = at_end(out);
            if plain_bytes > BLOCK_BYTES_MAX {
                return meter
                    .time(calls, || zstd.decompress(&mut end, content))
                    .ok();
            }

            let mut headers = [0; MAGIC.len() + 5 + BLOCK_HEADER_BYTES];
            headers[..4].copy_from_slice(&MAGIC);
            headers[4] = DESCRIPTOR;
            headers[5..9].copy_from_slice(&(plain_bytes as u32).to_le_bytes());
            headers[9..].copy_from_slice(&block_header(content.len(), plain_bytes));
            frame.clear();
            frame.extend_from_slice(&headers);
            frame.extend_from_slice(content);
            let expand = || zstd.decompress_using_ddict(&mut end, frame, &self.tables);
            meter.time(calls, expand).ok()
        });
        if expanded == Some(plain_bytes) {
            return true;
        }
        out.truncate(start);
        self.report_failure();
        false
    }

    #[cold]
    fn report_failure(&self) {
        let failures = self
            .charge
            .meter
            .unreadable_values
            .fetch_add(1, Ordering::Relaxed)
            + 1;
        // A damaged dictionary would otherwise cause a line for each read.
        if failures.is_power_of_two() {
            tracing::error!(
                failures,
                "a compressed value cannot be expanded, so its key is evicted; test this machine's memory, and \
                 report the error if that is intact"
            );
        }
    }
}
