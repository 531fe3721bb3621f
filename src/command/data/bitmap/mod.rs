//! Bitmaps: commands on the bits of a string. The highest bit of a byte comes first.
//!
//! - [`bit`]: SETBIT, GETBIT
//! - [`count`]: BITCOUNT, BITPOS
//! - [`field`]: BITFIELD, BITFIELD_RO
//! - [`op`] (BITOP)
//!
//! Bits beyond the end of a string read as 0. No string grows by more than `maxmemory`, or beyond
//! `proto-max-bulk-len` (a field of several bits may exceed it by a few bytes). Bits are changed in
//! place, so that no command copies a long string.

use crate::core::context::Cx;
use crate::data::string::{edit, find_string};
use larder_base::num::parse_i64;
use larder_resp::error::Error;
use larder_store::db::Found;
use larder_store::key::Key;

pub(crate) mod bit;
pub(crate) mod count;
pub(crate) mod field;
pub(crate) mod op;

/// Parses a bit offset. With a field width in `bits`, `#` before the number counts in fields.
///
/// # Errors
/// The text is not a number, or the offset is negative or beyond the maximum length of a string.
fn bit_offset(cx: &mut Cx<'_>, text: &[u8], bits: Option<u32>) -> Result<u64, Error> {
    let (number, scale) = match (text, bits) {
        ([b'#', number @ ..], Some(bits)) => (number, i64::from(bits)),
        _ => (text, 1),
    };
    let offset = parse_i64(number)
        .and_then(|number| number.checked_mul(scale))
        .ok_or(Error::BitOffset)?;
    let offset = u64::try_from(offset).map_err(|_| Error::BitOffset)?;
    if offset / 8 >= cx.worker.config().proto_max_bulk_len {
        return Err(Error::BitOffset);
    }
    Ok(offset)
}

/// Finds the string that a command extends to at least `length` bytes. Evicts other keys first if
/// it grows by many.
fn find_for_growth(cx: &mut Cx<'_>, key: &Key<'_>, length: usize) -> Result<Option<Found>, Error> {
    let found = find_string(cx, key)?;
    edit::make_room(cx, key, found, length)
}

/// Writes bytes into the key's string. Zero bytes fill a gap before them.
pub(super) fn write_at(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    found: Option<Found>,
    offset: usize,
    bytes: &[u8],
) -> Result<(), Error> {
    let now_ms = cx.now_ms;
    let db = cx.data.db(key);
    if let Some(found) = found
        && db.write_range(key, found, offset, bytes, now_ms)
    {
        return Ok(());
    }
    let edited = db.edit_string(key, found, now_ms, |string| string.write_at(offset, bytes));
    edited.map(|_| ()).map_err(|_| Error::OutOfMemory)
}
