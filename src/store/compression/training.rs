//! Makes a dictionary from a sample of strings, with Zstandard's fastCover.
//!
//! A dictionary consists of pieces of the sample. A client that can measure the size of its own values could therefore test guesses
//! at the secrets of others. So all bytes that only a few values of the sample have are erased.

use std::sync::Arc;

use ahash::RandomState;
use hashbrown::HashTable;
use zstd_safe::zstd_sys::{self, ZDICT_fastCover_params_t, ZDICT_params_t};

use super::codec::{Encoder, LEVEL, PLAIN_BYTES_MAX};

/// A quarter of this size loses up to 8 %, and twice the size gains as much.
pub(super) const DICTIONARY_BYTES: usize = 64 * 1024;
/// The length of the runs of bytes that training counts.
const RUN_BYTES: usize = 8;
/// A run stays in the dictionary if this many values have it.
const SHARING_VALUES_MIN: u8 = 4;
/// With fewer values, few runs would stay.
pub(super) const VALUES_MIN: usize = 16;
/// The hash by which fastCover counts runs has a value for each this many bytes of the sample. Each takes ten bytes, and
/// twice as many would gain only 0.3 %.
const BYTES_PER_HASH: usize = 16;
const HASH_BITS_MIN: u32 = 15;
/// fastCover tries one length of pieces more than this, from 50 to 2,000 bytes.
const LENGTH_STEPS: u32 = 4;
/// The place of a dictionary's ID. Without one, Zstandard frames have none either.
const ID: std::ops::Range<usize> = 4..8;

/// Strings in one buffer.
#[derive(Debug, Default)]
pub(super) struct Values {
    bytes: Vec<u8>,
    /// They add up to the length of `bytes`.
    lengths: Vec<usize>,
}

impl Values {
    pub(super) fn with_capacity(bytes: usize) -> Self {
        Self { bytes: Vec::with_capacity(bytes), lengths: Vec::new() }
    }

    pub(super) fn push(&mut self, value: &[u8]) {
        self.bytes.extend_from_slice(value);
        self.lengths.push(value.len());
    }

    pub(super) fn len(&self) -> usize {
        self.lengths.len()
    }

    /// All strings, one after the other.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.bytes[..];
        self.lengths.iter().map_while(move |&length| rest.split_off(..length))
    }
}

/// Returns a dictionary for such values. It takes about 0.15 s and 2 MB for a megabyte of them.
///
/// # Errors
/// Zstandard's reason.
pub(super) fn train(values: &Values) -> Result<Vec<u8>, &'static str> {
    let (mut dictionary, header_bytes) = run_fast_cover(values)?;
    dictionary[ID].fill(0);
    erase_rare_bytes(&mut dictionary[header_bytes..], values);
    Ok(dictionary)
}

/// Returns a dictionary, and the length of the tables before its content.
///
/// The safe wrapper has no parameters. Its defaults take 12 MB, more than a small cache may add to its resident memory.
#[expect(unsafe_code, reason = "zstd-safe does not wrap these functions")]
fn run_fast_cover(values: &Values) -> Result<(Vec<u8>, usize), &'static str> {
    // fastCover reads a whole run even if the values that it trains on are shorter than that together.
    if values.len() < VALUES_MIN || values.lengths[..values.len() / 2].iter().sum::<usize>() < RUN_BYTES {
        return Err("the sample is too small");
    }
    let count = u32::try_from(values.len()).map_err(|_| "the sample is too large")?;
    let mut parameters = ZDICT_fastCover_params_t {
        k: 0,
        d: RUN_BYTES as u32,
        f: (values.bytes.len() / BYTES_PER_HASH).max(1).ilog2().max(HASH_BITS_MIN),
        steps: LENGTH_STEPS,
        nbThreads: 1,
        splitPoint: 0.75,
        accel: 1,
        shrinkDict: 0,
        shrinkDictMaxRegression: 0,
        zParams: ZDICT_params_t { compressionLevel: LEVEL, notificationLevel: 0, dictID: 0 },
    };
    // An error is a small negative number.
    let checked = |result: usize| match result {
        0..=DICTIONARY_BYTES => Ok(result),
        code => Err(zstd_safe::get_error_name(code)),
    };
    let mut dictionary = vec![0_u8; DICTIONARY_BYTES];
    // SAFETY: The function writes at most the given length of `dictionary`. It reads `count` lengths and as many bytes as
    // these add up to, which `Values::push` guarantees. It keeps no pointer. The fuzz target `training` runs it.
    let length = checked(unsafe {
        zstd_sys::ZDICT_optimizeTrainFromBuffer_fastCover(
            dictionary.as_mut_ptr().cast(),
            dictionary.len(),
            values.bytes.as_ptr().cast(),
            values.lengths.as_ptr(),
            count,
            &raw mut parameters,
        )
    })?;
    dictionary.truncate(length);
    // SAFETY: The function only reads the given length of `dictionary`.
    let header_bytes =
        checked(unsafe { zstd_sys::ZDICT_getDictHeaderSize(dictionary.as_ptr().cast(), dictionary.len()) })?;
    Ok((dictionary, header_bytes))
}

/// The values that have a run.
#[derive(Clone, Copy, Default)]
struct Sharers {
    count: u8,
    /// The number of the last one, from 1.
    last: u32,
}

fn runs(bytes: &[u8]) -> impl Iterator<Item = u64> {
    bytes.windows(RUN_BYTES).filter_map(|run| Some(u64::from_le_bytes(*run.first_chunk()?)))
}

/// Overwrites each byte with 0 that lies in no run which [`SHARING_VALUES_MIN`] values have.
fn erase_rare_bytes(content: &mut [u8], values: &Values) {
    // The table has only the first position of each run. A map from runs would take 2 MB, which a small cache has no room for.
    let hasher = RandomState::new();
    let run_at = |position: &u16| runs(&content[usize::from(*position)..]).next().unwrap_or(0);
    let mut positions = HashTable::with_capacity(content.len());
    for (position, run) in (0..=u16::MAX).zip(runs(content)) {
        let hash_of = |other: &u16| hasher.hash_one(run_at(other));
        positions.entry(hasher.hash_one(run), |other| run_at(other) == run, hash_of).or_insert(position);
    }
    let position_of = |run: u64| positions.find(hasher.hash_one(run), |other| run_at(other) == run).copied();
    let mut sharers = vec![Sharers::default(); content.len()];
    for (number, value) in (1..).zip(values.iter()) {
        for position in runs(value).filter_map(position_of) {
            let sharers = &mut sharers[usize::from(position)];
            if sharers.last != number {
                *sharers = Sharers { count: sharers.count.saturating_add(1), last: number };
            }
        }
    }
    let mut is_kept = vec![false; content.len()];
    for (at, run) in runs(content).enumerate() {
        if position_of(run).is_some_and(|first| sharers[usize::from(first)].count >= SHARING_VALUES_MIN) {
            is_kept[at..at + RUN_BYTES].fill(true);
        }
    }
    for (byte, is_kept) in content.iter_mut().zip(is_kept) {
        if !is_kept {
            *byte = 0;
        }
    }
}

/// For the fuzz target: trains on some values, and compresses and expands each of them.
///
/// # Panics
/// A value has changed.
pub fn train_and_check(values: &[&[u8]]) {
    let mut sample = Values::default();
    for value in values.iter().filter(|value| value.len() <= PLAIN_BYTES_MAX) {
        sample.push(value);
    }
    let Ok(content) = train(&sample) else { return };
    let encoder = Encoder::new(&content, 0, &Arc::default(), 0).expect("a trained dictionary is valid");
    for value in sample.iter() {
        let block = encoder.compress(value).expect("a Zstandard frame has one block");
        let mut expanded = Vec::new();
        assert!(encoder.dictionary.expand(block.content(), value.len(), &mut expanded));
        assert_eq!(expanded, value);
    }
}
