//! Parsers of the words and numbers that commands on several data types accept.

use larder_base::num::parse_i64;
use larder_resp::error::Error;

/// The error for the one integer without a positive counterpart.
pub(super) const OUT_OF_SYMMETRIC_RANGE: Error = Error::Fixed(
    "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
);

/// Returns the choice that `word` names in any case, or `None` for any other word.
#[inline]
pub(super) fn parse_choice<T: Copy>(word: &[u8], choices: &[(&str, T)]) -> Option<T> {
    choices
        .iter()
        .find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()))
        .map(|(_, choice)| *choice)
}

/// Parses an integer.
///
/// # Errors
/// `ERR value is not an integer or out of range`
#[inline]
pub(super) fn parse_integer(text: &[u8]) -> Result<i64, Error> {
    parse_i64(text).ok_or(Error::NotAnInteger)
}

/// Parses an integer of at least `min`, which is not negative, or returns `error`.
#[inline]
pub(super) fn parse_at_least(text: &[u8], min: i64, error: Error) -> Result<usize, Error> {
    let number = parse_i64(text).filter(|number| *number >= min);
    Ok(usize::try_from(number.ok_or(error)?).unwrap_or(usize::MAX))
}

/// Returns a text as Redis's C functions see it: a NUL byte ends it.
#[inline]
pub(super) fn until_nul(text: &[u8]) -> &[u8] {
    text.split(|byte| *byte == 0).next().unwrap_or_default()
}
