//! Encoding of the parts and the edits of a large list (`list/quicklist/edit.rs`).
//!
//! ```text
//! edit     LIST_EDIT · number of elements before the edit · steps
//! steps
//!   0 skip   number of elements
//!   1 keep   number of elements
//!   2 add    a node, as in a whole list
//! ```
//!
//! The first part of a list has its first chunk, and edits bring the others. The further parts are
//! empty, and only say when the target stores the list.

use super::chunked::PART_BYTES;
use super::read::{KnownDictionaries, MalformedValue, RdbReader, require};
use super::write::put_length;
use super::{Dialect, kind};
use crate::value::dirty_elements::{Tracker, TrackerId};
use crate::value::list::List;
use crate::value::list::quicklist::{ChunkRef, EditApplier, EditStep};

const SKIP: u8 = 0;
const KEEP: u8 = 1;
const ADD: u8 = 2;

fn put_step(step: EditStep<'_>, dialect: Dialect, out: &mut Vec<u8>) {
    match step {
        EditStep::Skip(count) => {
            out.push(SKIP);
            put_length(out, count as u64);
        }
        EditStep::Keep(count) => {
            out.push(KEEP);
            put_length(out, count as u64);
        }
        EditStep::Add(chunk) => {
            out.push(ADD);
            dialect.put_chunk(out, chunk);
        }
    }
}

/// Encodes the first part of a list that [`Tracker::Copy`] tracks.
pub(super) fn encode_first_part(list: &mut List, dialect: Dialect, out: &mut Vec<u8>) {
    let Some(first) = list.chunks_mut().and_then(|chunks| chunks.begin_copy()) else {
        return;
    };
    out.push(kind::LIST_QUICKLIST_2);
    put_length(out, 1);
    dialect.put_chunk(out, first);
}

/// Whether the copy of [`Tracker::Copy`] needs further edits.
pub(super) fn is_copy_behind(list: &mut List) -> bool {
    let changed = list
        .chunks_mut()
        .and_then(|chunks| chunks.changed_len(chunks.trackers.tracker(Tracker::Copy)?));
    changed.is_some_and(|changed| changed > 0)
}

/// Encodes the next edit for a tracker, unless that does not track the list.
pub(super) fn encode_edit(list: &mut List, id: TrackerId, dialect: Dialect, out: &mut Vec<u8>) {
    let Some(chunks) = list.chunks_mut() else {
        return;
    };
    let mut steps = Vec::new();
    let Some(old_len) =
        chunks.take_edit(id, PART_BYTES, |step| put_step(step, dialect, &mut steps))
    else {
        return;
    };
    out.push(kind::LIST_EDIT);
    put_length(out, old_len as u64);
    out.extend_from_slice(&steps);
}

/// The same edit with plain elements.
pub(super) fn expand(
    bytes: &[u8],
    dictionaries: KnownDictionaries<'_>,
) -> Result<Vec<u8>, MalformedValue> {
    let mut reader = RdbReader::new(bytes);
    let mut out = vec![reader.byte()?];
    put_length(&mut out, reader.number()?);

    while !reader.is_empty() {
        let step = reader.byte()?;
        out.push(step);
        if step == ADD {
            let plain = reader.chunk(dictionaries)?.plain;
            Dialect::Internal.put_chunk(&mut out, ChunkRef::plain(plain.as_pack()));
        } else {
            put_length(&mut out, reader.number()?);
        }
    }
    Ok(out)
}

/// Applies an edit. Returns false if it does not match this copy, which may then be incomplete.
///
/// # Errors
/// [`MalformedValue`] if the bytes are invalid.
pub(super) fn apply(
    list: &mut List,
    bytes: &[u8],
    dictionaries: KnownDictionaries<'_>,
) -> Result<bool, MalformedValue> {
    let mut reader = RdbReader::new(bytes);
    // The caller has chosen this function by the type byte.
    reader.byte()?;
    let old_len = reader.length()?;
    list.edit_chunks(|chunks| {
        let Some(mut applier) = chunks.begin_edit(old_len) else {
            return Ok(false);
        };
        while !reader.is_empty() {
            if !apply_step(&mut applier, &mut reader, dictionaries)? {
                return Ok(false);
            }
        }
        applier.finish();
        Ok(true)
    })
}

/// Applies the next step. Returns false if the copy is too short for it.
fn apply_step(
    applier: &mut EditApplier<'_>,
    reader: &mut RdbReader<'_>,
    dictionaries: KnownDictionaries<'_>,
) -> Result<bool, MalformedValue> {
    match reader.byte()? {
        SKIP => Ok(applier.skip(reader.length()?)),
        KEEP => Ok(applier.keep(reader.length()?)),
        ADD => {
            let chunk = reader.chunk(dictionaries)?;
            require(!chunk.plain.as_pack().is_empty())?;
            applier.add(chunk);
            Ok(true)
        }
        _ => Err(MalformedValue),
    }
}
