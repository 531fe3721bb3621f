//! Arguments of HSETEX, HGETEX and the HEXPIRE family, whose options may precede or follow
//! `FIELDS numfields …`.

use larder_base::num::parse_i64;
use larder_resp::args::Args;
use larder_resp::error::Error;

/// The form of the list after `FIELDS numfields`.
#[derive(Clone, Copy, Debug)]
pub(super) struct FieldList {
    /// 2 if each field has a value, else 1.
    pub words_per_field: usize,
    /// The error for a `numfields` that is no positive integer.
    pub invalid_count: &'static str,
}

/// Reads the options of a request, and puts its list of fields aside.
pub(super) struct FieldOptions<'a> {
    unread: Args<'a>,
    form: FieldList,
    fields: Option<Args<'a>>,
}

impl<'a> FieldOptions<'a> {
    pub(super) fn new(words: Args<'a>, form: FieldList) -> Self {
        Self {
            unread: words,
            form,
            fields: None,
        }
    }

    /// Returns the name of the next option, or `None` at the end of the request.
    ///
    /// # Errors
    /// The list of fields is malformed, or is the second one.
    pub(super) fn next_name(&mut self) -> Result<Option<&'a [u8]>, Error> {
        while let Some(word) = self.next_word() {
            if !word.eq_ignore_ascii_case(b"fields") {
                return Ok(Some(word));
            }
            if self.fields.is_some() {
                return Err(Error::Fixed("ERR FIELDS keyword specified multiple times"));
            }
            self.fields = Some(self.read_list()?);
        }
        Ok(None)
    }

    /// Returns the argument of an option such as EX.
    pub(super) fn expire_time(&mut self) -> Result<&'a [u8], Error> {
        self.next_word()
            .ok_or(Error::Fixed("ERR missing expire time"))
    }

    /// Returns the list of fields, after all options were read.
    pub(super) fn fields(&self) -> Result<Args<'a>, Error> {
        self.fields
            .ok_or(Error::Fixed("ERR missing FIELDS argument"))
    }

    fn next_word(&mut self) -> Option<&'a [u8]> {
        let word = self.unread.get(0)?;
        self.unread = self.unread.from_index(1);
        Some(word)
    }

    fn read_list(&mut self) -> Result<Args<'a>, Error> {
        let too_short = || Error::Fixed("ERR wrong number of arguments");
        let count = parse_i64(self.next_word().ok_or_else(too_short)?);
        let count = count.filter(|count| (1..=i64::from(i32::MAX)).contains(count));
        let words = count.ok_or(Error::Fixed(self.form.invalid_count))? as usize
            * self.form.words_per_field;
        if words > self.unread.len() {
            return Err(too_short());
        }
        let list = self.unread.up_to(words);
        self.unread = self.unread.from_index(words);
        Ok(list)
    }
}

/// The error for a word that is no option of the command.
pub(super) fn unknown_option(word: &[u8]) -> Error {
    Error::err(format_args!(
        "unknown argument: {}",
        String::from_utf8_lossy(word)
    ))
}
