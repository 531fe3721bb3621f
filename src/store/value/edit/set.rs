//! The edits of a set.
//!
//! ```text
//! 1 add     member
//! 2 remove  member
//! ```

use super::{Editable, Editor, Replay};
use crate::value::Thresholds;
use crate::value::listpack::Element;
use crate::value::rdb::{MalformedValue, RdbReader, require};
use crate::value::set::Set;
use larder_base::rng::Rng;

const ADD: u8 = 1;
const REMOVE: u8 = 2;

impl Editor<'_, Set> {
    /// See [`Set::prepare_for`]. A replica chooses its own encoding.
    #[inline]
    pub fn prepare_for(&mut self, count: usize, first: &[u8], thresholds: &Thresholds) {
        self.value.prepare_for(count, first, thresholds);
    }

    /// See [`Set::add`].
    #[inline]
    pub fn add(&mut self, member: &[u8], thresholds: &Thresholds) -> bool {
        let is_new = self.value.add(member, thresholds);
        self.record_if(is_new, |record| _ = record.put(ADD).put_text(member));
        is_new
    }

    /// See [`Set::remove`].
    #[inline]
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let is_removed = self.value.remove(member);
        self.record_if(is_removed, |record| _ = record.put(REMOVE).put_text(member));
        is_removed
    }

    /// See [`Set::pop`].
    #[inline]
    pub fn pop(&mut self, rng: &mut Rng, emit: impl FnOnce(Element<'_>)) -> bool {
        self.value.pop(rng, |member| {
            if let Some(record) = &mut self.record {
                member.with_bytes(|member| _ = record.put(REMOVE).put_text(member));
            }
            emit(member);
        })
    }

    /// Removes all members, and must end the edit. Replicas get the removal of the key.
    pub fn clear(&mut self) {
        *self.value = Set::new();
    }
}

impl Editable for Set {
    fn common_length(&self) -> Option<usize> {
        Some(self.as_ref().len())
    }

    fn repeat(
        &mut self,
        operation: u8,
        reader: &mut RdbReader<'_>,
        replay: Replay<'_>,
    ) -> Result<(), MalformedValue> {
        let member = reader.take_with_length()?;
        require(match operation {
            ADD => self.add(member, replay.thresholds),
            REMOVE => self.remove(member),
            _ => false,
        })
    }
}
