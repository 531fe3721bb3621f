//! Makes a dictionary from a sample of values, with Zstandard's fastCover.
//!
//! A dictionary consists of pieces of the sample. A client that can measure the size of its own
//! values could therefore test guesses at the secrets of others. So only *stretches* of bytes stay
//! that several values of the sample have as a whole.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;

use ahash::RandomState;
use zstd_safe::zstd_sys::{self, ZDICT_fastCover_params_t, ZDICT_params_t};

use super::codec::{BLOCK_BYTES_MAX, Encoder, LEVEL};

/// A quarter of this size loses up to 8 %, and twice the size gains as much.
pub(super) const DICTIONARY_BYTES: usize = 64 * 1024;
/// Of these, the time of the training takes the last ones.
const TIME_BYTES: usize = size_of::<u64>();
/// The length of the runs of bytes that training counts.
const RUN_BYTES: usize = 8;
/// A stretch stays in the dictionary if this many values have it.
const SHARING_VALUES_MIN: usize = 4;
/// The work of one search for a stretch, in compared bytes. With very repetitive values, it may
/// then find a shorter one.
const COMPARED_BYTES_MAX: usize = 64 * 1024;
/// With fewer values, few runs would stay.
pub(super) const VALUES_MIN: usize = 16;
/// The hash by which fastCover counts runs has a value for each this many bytes of the sample. Each
/// takes ten bytes, and twice as many would gain only 0.3 %.
const BYTES_PER_HASH: usize = 16;
const HASH_BITS_MIN: u32 = 15;
/// fastCover tries one length of pieces more than this, from 50 to 2,000 bytes.
const LENGTH_STEPS: u32 = 4;
/// The entropy of a byte above which a value counts as random. Text and base64 have at most 6 bits.
const RANDOM_BITS_MIN: f64 = 6.8;
/// The place of a dictionary's ID. Without one, Zstandard frames have none either.
const ID: Range<usize> = 4..8;

/// Strings in one buffer.
#[derive(Debug, Default)]
pub(super) struct Values {
    bytes: Vec<u8>,
    /// They add up to the length of `bytes`.
    lengths: Vec<usize>,
}

impl Values {
    pub(super) fn with_capacity(bytes: usize) -> Self {
        Self {
            bytes: Vec::with_capacity(bytes),
            lengths: Vec::new(),
        }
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
        self.lengths
            .iter()
            .map_while(move |&length| rest.split_off(..length))
    }
}

/// Returns a dictionary for such values. It takes about 0.2 s and 5 MB for a megabyte of them.
///
/// # Errors
/// Zstandard's reason.
pub(super) fn train(all: &Values) -> Result<Vec<u8>, &'static str> {
    // The code of single bytes is trained on those that match nothing. A few images or encrypted
    // values have most of these, and would make it useless for all others.
    let mut structured = Values::default();
    if all.iter().any(is_random) {
        for value in all.iter().filter(|value| !is_random(value)) {
            structured.push(value);
        }
    }
    let values = if structured.len() >= VALUES_MIN {
        &structured
    } else {
        all
    };

    let (mut dictionary, header_bytes) = run_fast_cover(values)?;
    dictionary[ID].fill(0);
    keep_shared_stretches(&mut dictionary[header_bytes..], values);
    Ok(dictionary)
}

/// Whether the bytes of a value are so evenly spread that their code cannot shorten it.
fn is_random(value: &[u8]) -> bool {
    let mut counts = [0_u32; 256];
    for byte in value {
        counts[usize::from(*byte)] += 1;
    }

    let shares = counts.map(|count| f64::from(count) / value.len() as f64);
    let bits = |share: &f64| -share * share.log2();
    shares
        .iter()
        .filter(|share| **share > 0.0)
        .map(bits)
        .sum::<f64>()
        > RANDOM_BITS_MIN
}

/// Returns a dictionary, and the length of the tables before its content.
///
/// The safe wrapper has no parameters. Its defaults take 12 MB, more than a small cache may add to
/// its resident memory.
#[expect(unsafe_code, reason = "zstd-safe does not wrap these functions")]
fn run_fast_cover(values: &Values) -> Result<(Vec<u8>, usize), &'static str> {
    // fastCover reads a whole run even if the values that it trains on are shorter than that
    // together.
    if values.len() < VALUES_MIN
        || values.lengths[..values.len() / 2].iter().sum::<usize>() < RUN_BYTES
    {
        return Err("the sample is too small");
    }

    let count = u32::try_from(values.len()).map_err(|_| "the sample is too large")?;
    let mut parameters = ZDICT_fastCover_params_t {
        k: 0,
        d: RUN_BYTES as u32,
        f: (values.bytes.len() / BYTES_PER_HASH)
            .max(1)
            .ilog2()
            .max(HASH_BITS_MIN),
        steps: LENGTH_STEPS,
        nbThreads: 1,
        splitPoint: 0.75,
        accel: 1,
        shrinkDict: 0,
        shrinkDictMaxRegression: 0,
        zParams: ZDICT_params_t {
            compressionLevel: LEVEL,
            notificationLevel: 0,
            dictID: 0,
        },
    };

    // An error is a small negative number.
    let checked = |result: usize| match result {
        0..=DICTIONARY_BYTES => Ok(result),
        code => Err(zstd_safe::get_error_name(code)),
    };

    let mut dictionary = vec![0_u8; DICTIONARY_BYTES - TIME_BYTES];
    // SAFETY: The function writes at most the given length of `dictionary`. It reads `count`
    // lengths and as many bytes as these add up to, which `Values::push` guarantees. It keeps no
    // pointer. The fuzz target `training` runs it.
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
    let header_bytes = checked(unsafe {
        zstd_sys::ZDICT_getDictHeaderSize(dictionary.as_ptr().cast(), dictionary.len())
    })?;
    Ok((dictionary, header_bytes))
}

/// Finds the places at which the sample has the runs of a dictionary.
struct RunIndex<'a> {
    sample: &'a [u8],
    /// The end of each value in the sample.
    ends: Vec<usize>,
    /// The last place of each run, and for each place the previous one with the same run. Places
    /// count from 1, and 0 is none.
    last: HashMap<[u8; RUN_BYTES], u32, RandomState>,
    previous: Vec<u32>,
}

impl<'a> RunIndex<'a> {
    fn new(content: &[u8], values: &'a Values) -> Self {
        let runs = content.windows(RUN_BYTES).filter_map(<[u8]>::first_chunk);
        let mut last: HashMap<_, _, RandomState> = runs.map(|run| (*run, 0)).collect();
        let mut previous = vec![0; values.bytes.len()];
        for (at, run) in values.bytes.windows(RUN_BYTES).enumerate() {
            if let Some(place) = last.get_mut(run) {
                previous[at] = std::mem::replace(place, at as u32 + 1);
            }
        }
        let mut ends = values.lengths.clone();
        for at in 1..ends.len() {
            ends[at] += ends[at - 1];
        }
        Self {
            sample: &values.bytes,
            ends,
            last,
            previous,
        }
    }

    /// The length of the longest start of `text` that [`SHARING_VALUES_MIN`] values have.
    fn shared_bytes(&self, text: &[u8]) -> usize {
        let mut place = text
            .first_chunk::<RUN_BYTES>()
            .and_then(|run| self.last.get(run))
            .copied()
            .unwrap_or(0);
        // The longest matches in ascending order, each with the number of its value.
        let mut longest = [(0, usize::MAX); SHARING_VALUES_MIN];
        let mut compared_bytes = 0;

        while place != 0 && compared_bytes < COMPARED_BYTES_MAX {
            let at = place as usize - 1;
            place = self.previous[at];
            compared_bytes += RUN_BYTES;
            // Only a longer match than the shortest one changes the result.
            if self.sample.get(at + longest[0].0) != text.get(longest[0].0) {
                continue;
            }

            let value = self.ends.partition_point(|end| *end <= at);
            let length = self.sample[at..self.ends[value]]
                .iter()
                .zip(text)
                .take_while(|(own, other)| own == other)
                .count();
            compared_bytes += length;

            let replaced = longest
                .iter()
                .position(|(_, other)| *other == value)
                .unwrap_or(0);
            longest[replaced] = longest[replaced].max((length, value));
            longest.sort_unstable();
        }
        longest[0].0
    }
}

/// Overwrites all bytes with 0, except for stretches that [`SHARING_VALUES_MIN`] values have. A 0
/// lies between any two of them.
fn keep_shared_stretches(content: &mut [u8], values: &Values) {
    let original = content.to_vec();
    let index = RunIndex::new(&original, values);

    let mut by_shape: BTreeMap<Vec<u8>, Vec<Range<usize>>> = BTreeMap::new();
    let mut at = 0;
    while at < original.len() {
        let length = index.shared_bytes(&original[at..]);
        if length >= RUN_BYTES {
            let shape = original[at..at + length]
                .iter()
                .map(|byte| if byte.is_ascii_digit() { b'0' } else { *byte });
            by_shape
                .entry(shape.collect())
                .or_default()
                .push(at..at + length);
            at += length;
        }
        at += 1;
    }

    content.fill(0);
    // Neighbours come from one value, and would show most digits of its numbers. So those that
    // differ only in digits trade places.
    for places in by_shape.into_values() {
        let mut stretches: Vec<&[u8]> = places
            .iter()
            .map(|place| &original[place.clone()])
            .collect();
        stretches.sort_unstable();
        for (place, stretch) in places.into_iter().zip(stretches) {
            content[place].copy_from_slice(stretch);
        }
    }
}

/// For the fuzz target: trains on some values, and compresses and expands each of them.
///
/// # Panics
/// A value has changed.
pub fn train_and_check(values: &[&[u8]]) {
    let mut sample = Values::default();
    for value in values.iter().filter(|value| value.len() <= BLOCK_BYTES_MAX) {
        sample.push(value);
    }
    let Ok(content) = train(&sample) else { return };
    let encoder =
        Encoder::new(&content, 0, &Arc::default(), 0).expect("a trained dictionary is valid");
    for value in sample.iter() {
        let block = encoder
            .compress(value)
            .expect("a Zstandard frame has one block");
        let mut expanded = Vec::new();
        assert!(
            encoder
                .dictionary
                .expand(block.content(), value.len(), &mut expanded)
        );
        assert_eq!(expanded, value);
    }
}
