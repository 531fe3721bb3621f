//! Encoding of quicklist deltas (`list/quicklist/delta.rs`) and edits (`list/quicklist/edit.rs`). A migration
//! sends a large list as deltas only, from its first part on. The replication log contains edits.
//!
//! ```text
//! delta    LIST_DELTA · tracker (8 bytes) · number of earlier deltas · steps that count chunks
//! edit     LIST_EDIT · number of elements before the edit · steps that count elements
//! steps
//!   0 skip   number
//!   1 keep   number
//!   2 add    listpack
//! ```

use super::kind;
use super::read::{MalformedValue, RdbReader, pack};
use super::write::{put_length, put_string};
use crate::value::dirty_elements::TrackerId;
use crate::value::list::List;
use crate::value::list::quicklist::{DeltaHeader, DeltaStep};
use crate::value::listpack::PackBuf;

const SKIP: u8 = 0;
const KEEP: u8 = 1;
const ADD: u8 = 2;

fn put_step(step: DeltaStep<'_>, out: &mut Vec<u8>) {
    match step {
        DeltaStep::Skip(count) => {
            out.push(SKIP);
            put_length(out, count as u64);
        }
        DeltaStep::Keep(count) => {
            out.push(KEEP);
            put_length(out, count as u64);
        }
        DeltaStep::Add(pack) => {
            out.push(ADD);
            put_string(out, pack.bytes());
        }
    }
}

/// A step with its own copy of the data.
enum ReceivedStep {
    Skip(usize),
    Keep(usize),
    Add(PackBuf),
}

/// Passes all steps to `apply`. Returns false as soon as that does.
fn read_steps(
    reader: &mut RdbReader<'_>,
    mut apply: impl FnMut(ReceivedStep) -> bool,
) -> Result<bool, MalformedValue> {
    while !reader.is_empty() {
        let step = match reader.byte()? {
            SKIP => ReceivedStep::Skip(reader.length()?),
            KEEP => ReceivedStep::Keep(reader.length()?),
            ADD => {
                let bytes = reader.string()?;
                if pack(&bytes)?.is_empty() {
                    return Err(MalformedValue);
                }
                ReceivedStep::Add(PackBuf::from_vec(bytes.into_owned()))
            }
            _ => return Err(MalformedValue),
        };
        if !apply(step) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Encodes the next delta, with about `bytes` of new chunks. Returns whether the copy is complete then. Encodes
/// nothing, and returns true, if the list is not tracked.
pub(super) fn encode(list: &mut List, bytes: usize, out: &mut Vec<u8>) -> bool {
    let Some(chunks) = list.chunks_mut() else { return true };
    let mut steps = Vec::new();
    let Some(header) = chunks.next_delta(bytes, |step| put_step(step, &mut steps)) else { return true };
    out.push(kind::LIST_DELTA);
    out.extend_from_slice(&header.tracker.number().to_le_bytes());
    put_length(out, header.number);
    out.extend_from_slice(&steps);
    chunks.changed_chunks(header.tracker) == Some(0)
}

/// Applies a delta. Returns false if it does not match this copy, which may then be incomplete.
///
/// # Errors
/// [`MalformedValue`] if the delta is invalid.
pub(super) fn apply(list: &mut List, bytes: &[u8]) -> Result<bool, MalformedValue> {
    let mut reader = RdbReader::new(bytes);
    reader.byte()?;
    let header = DeltaHeader {
        tracker: TrackerId::from_number(reader.ms()?).ok_or(MalformedValue)?,
        number: reader.number()?,
    };
    list.edit_chunks(|chunks| {
        let Some(mut applier) = chunks.begin_delta(header) else { return Ok(false) };
        read_steps(&mut reader, |step| match step {
            ReceivedStep::Skip(count) => applier.skip(count),
            ReceivedStep::Keep(count) => applier.keep(count),
            ReceivedStep::Add(pack) => {
                applier.add(pack);
                true
            }
        })
    })
}

/// Encodes all changes since this tracker of the replication log started, or since the last call. Returns false,
/// and encodes nothing, if the tracker is another.
pub(super) fn encode_edit(list: &mut List, tracker: TrackerId, out: &mut Vec<u8>) -> bool {
    let Some(chunks) = list.chunks_mut() else { return false };
    let mut steps = Vec::new();
    let Some(old_len) = chunks.take_edit(tracker, |step| put_step(step, &mut steps)) else { return false };
    out.push(kind::LIST_EDIT);
    put_length(out, old_len as u64);
    out.extend_from_slice(&steps);
    true
}

/// Applies an edit. Returns false if it does not match this copy, which may then be incomplete.
///
/// # Errors
/// [`MalformedValue`] if the edit is invalid.
pub(super) fn apply_edit(list: &mut List, bytes: &[u8]) -> Result<bool, MalformedValue> {
    let mut reader = RdbReader::new(bytes);
    reader.byte()?;
    let old_len = reader.length()?;
    list.edit_chunks(|chunks| {
        let Some(mut applier) = chunks.begin_edit(old_len) else { return Ok(false) };
        let is_applied = read_steps(&mut reader, |step| match step {
            ReceivedStep::Skip(count) => applier.skip(count),
            ReceivedStep::Keep(count) => applier.keep(count),
            ReceivedStep::Add(pack) => {
                applier.add(pack);
                true
            }
        })?;
        applier.finish();
        Ok(is_applied)
    })
}
