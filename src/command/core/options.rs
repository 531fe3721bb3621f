//! Reads the options of a command: names in any case and order, some followed by values.
//!
//! A value is never taken for a name, so a command that reads its words only here cannot confuse
//! the two.

use larder_base::num::parse_i64;
use larder_resp::args::Args;
use larder_resp::error::Error;

/// No option has a longer name.
const NAME_BYTES_MAX: usize = 16;

/// The words of a request that are not read yet.
#[derive(Clone, Copy, Debug)]
pub struct Options<'a> {
    rest: Args<'a>,
}

/// The name of an option in lower case.
#[derive(Clone, Copy, Debug, Default)]
pub struct OptionName {
    bytes: [u8; NAME_BYTES_MAX],
    length: usize,
}

impl OptionName {
    /// The name, for a `match`. It is empty if the word is longer than any option.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

impl<'a> Options<'a> {
    #[inline]
    pub fn new(words: Args<'a>) -> Self {
        Self { rest: words }
    }

    /// Reads the name of the next option; `None` after the last word.
    #[inline]
    pub fn next_name(&mut self) -> Option<OptionName> {
        let word = self.next_word()?;
        let mut name = OptionName::default();
        if word.len() <= NAME_BYTES_MAX {
            name.length = word.len();
            for (lower, byte) in name.bytes.iter_mut().zip(word) {
                *lower = byte.to_ascii_lowercase();
            }
        }
        Some(name)
    }

    /// Reads the value of an option.
    ///
    /// # Errors
    /// A syntax error if the words have ended.
    #[inline]
    pub fn value(&mut self) -> Result<&'a [u8], Error> {
        let Some(word) = self.next_word() else {
            return Err(Error::Syntax);
        };
        Ok(word)
    }

    /// Reads a value that is an integer.
    ///
    /// # Errors
    /// As for [`Self::value`], or the word is no integer.
    pub(crate) fn integer(&mut self) -> Result<i64, Error> {
        parse_i64(self.value()?).ok_or(Error::NotAnInteger)
    }

    /// Reads `count` values.
    ///
    /// # Errors
    /// A syntax error if fewer words are left.
    pub(crate) fn values(&mut self, count: usize) -> Result<Args<'a>, Error> {
        if self.rest.len() < count {
            return Err(Error::Syntax);
        }
        let values = self.rest.up_to(count);
        self.rest = self.rest.from_index(count);
        Ok(values)
    }

    #[inline]
    fn next_word(&mut self) -> Option<&'a [u8]> {
        let word = self.rest.get(0)?;
        self.rest = self.rest.from_index(1);
        Some(word)
    }
}
