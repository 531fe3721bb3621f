//! The edits of a list.
//!
//! ```text
//! 1 push    end · number of elements · elements
//! 2 take    end
//! 3 pop     end · number of elements
//! 4 trim    index of the first element to keep · number of elements to keep
//! 5 set     index · element
//! 6 insert  side · pivot · element
//! 7 remove  end · number of elements · element
//! ```
//! An end or side is 0 for the left, and 1 for the right.

use smallvec::SmallVec;

use super::{Editable, Editor, Replay};
use crate::value::Thresholds;
use crate::value::list::{List, ListEnd};
use crate::value::listpack::Element;
use crate::value::rdb::{MalformedValue, RdbReader, require};

const PUSH: u8 = 1;
const TAKE: u8 = 2;
const POP: u8 = 3;
const TRIM: u8 = 4;
const SET: u8 = 5;
const INSERT: u8 = 6;
const REMOVE: u8 = 7;

fn end_byte(end: ListEnd) -> u8 {
    u8::from(end == ListEnd::Right)
}

fn read_end(reader: &mut RdbReader<'_>) -> Result<ListEnd, MalformedValue> {
    match reader.byte()? {
        0 => Ok(ListEnd::Left),
        1 => Ok(ListEnd::Right),
        _ => Err(MalformedValue),
    }
}

impl Editor<'_, List> {
    /// See [`List::push`].
    #[inline]
    pub fn push<'t>(
        &mut self,
        end: ListEnd,
        texts: impl Iterator<Item = &'t [u8]> + Clone,
        thresholds: &Thresholds,
    ) {
        self.value.push(end, texts.clone(), thresholds);
        self.record_if(true, |record| {
            let count = texts.clone().count();
            record.put(PUSH).put(end_byte(end)).put_count(count);
            for text in texts {
                record.put_text(text);
            }
        });
    }

    /// See [`List::take`].
    #[inline]
    pub fn take(
        &mut self,
        end: ListEnd,
        thresholds: &Thresholds,
        emit: impl FnOnce(Element<'_>),
    ) -> bool {
        let is_taken = self.value.take(end, thresholds, emit);
        self.record_if(is_taken, |record| _ = record.put(TAKE).put(end_byte(end)));
        is_taken
    }

    /// See [`List::pop`].
    #[inline]
    pub fn pop(&mut self, end: ListEnd, count: usize, thresholds: &Thresholds) {
        self.value.pop(end, count, thresholds);
        self.record_if(count > 0, |record| {
            record.put(POP).put(end_byte(end)).put_count(count);
        });
    }

    /// See [`List::trim`].
    pub fn trim(&mut self, start: usize, count: usize, thresholds: &Thresholds) {
        let before = self.as_ref().len();
        self.value.trim(start, count, thresholds);
        let after = self.as_ref().len();
        self.record_if(after < before, |record| {
            record.put(TRIM).put_count(start.min(before));
            record.put_count(after);
        });
    }

    /// See [`List::set`].
    pub fn set(&mut self, index: i64, text: &[u8], thresholds: &Thresholds) -> bool {
        let is_set = self.value.set(index, text, thresholds);
        let length = self.as_ref().len() as i64;
        self.record_if(is_set, |record| {
            let index = index.rem_euclid(length).cast_unsigned();
            record.put(SET).put_number(index).put_text(text);
        });
        is_set
    }

    /// See [`List::insert`].
    pub fn insert(
        &mut self,
        pivot: &[u8],
        side: ListEnd,
        text: &[u8],
        thresholds: &Thresholds,
    ) -> bool {
        let is_inserted = self.value.insert(pivot, side, text, thresholds);
        let length = self.as_ref().len();
        self.record_if(is_inserted, |record| {
            record.count_work(length).put(INSERT).put(end_byte(side));
            record.put_text(pivot).put_text(text);
        });
        is_inserted
    }

    /// See [`List::remove`].
    pub fn remove(
        &mut self,
        text: &[u8],
        from: ListEnd,
        count: usize,
        thresholds: &Thresholds,
    ) -> usize {
        let length = self.as_ref().len();
        let removed = self.value.remove(text, from, count, thresholds);
        self.record_if(removed > 0, |record| {
            record.count_work(length).put(REMOVE).put(end_byte(from));
            record.put_count(removed).put_text(text);
        });
        removed
    }
}

impl Editable for List {
    fn common_length(&self) -> Option<usize> {
        Some(self.as_ref().len())
    }

    fn repeat(
        &mut self,
        operation: u8,
        reader: &mut RdbReader<'_>,
        Replay { thresholds, .. }: Replay<'_>,
    ) -> Result<(), MalformedValue> {
        match operation {
            PUSH => {
                let end = read_end(reader)?;
                let texts = (0..reader.count()?).map(|_| reader.take_with_length());
                let texts: SmallVec<&[u8], 4> = texts.collect::<Result<_, _>>()?;
                self.push(end, texts.iter().copied(), thresholds);
            }
            TAKE => require(self.take(read_end(reader)?, thresholds, |_| ()))?,
            POP => self.pop(read_end(reader)?, reader.length()?, thresholds),
            TRIM => {
                let start = reader.length()?;
                require(start <= self.as_ref().len())?;
                self.trim(start, reader.length()?, thresholds);
            }
            SET => {
                let index = i64::try_from(reader.number()?).map_err(|_| MalformedValue)?;
                require(self.set(index, reader.take_with_length()?, thresholds))?;
            }
            INSERT => {
                let side = read_end(reader)?;
                let pivot = reader.take_with_length()?;
                require(self.insert(pivot, side, reader.take_with_length()?, thresholds))?;
            }
            REMOVE => {
                let from = read_end(reader)?;
                let count = reader.length()?;
                let text = reader.take_with_length()?;
                require(self.remove(text, from, count, thresholds) == count)?;
            }
            _ => return Err(MalformedValue),
        }
        Ok(())
    }
}
