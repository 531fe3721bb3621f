//! Random edits with every operation of every type of collection.

use crate::db::collections::EditOutcome;
use crate::value::edit::{Editor, GroupEditor};
use crate::value::hash::Hash;
use crate::value::list::{List, ListEnd};
use crate::value::set::Set;
use crate::value::stream::{Nack, NewId, Stream, StreamEntries, StreamId, Trim, TrimStrategy};
use crate::value::zset::{AddOptions, SortedSet};
use crate::value::{ExpiryUpdate, Thresholds};
use larder_base::rng::Rng;

pub(super) struct RandomEdits<'a> {
    pub rng: &'a mut Rng,
    /// For new elements.
    pub value: &'a [u8],
    pub now_ms: u64,
}

impl RandomEdits<'_> {
    /// Runs one to four operations.
    pub(super) fn edit<T>(
        &mut self,
        value: &mut Editor<'_, T>,
        operation: fn(&mut Self, &mut Editor<'_, T>),
    ) -> EditOutcome<()> {
        for _ in 0..=self.rng.below(4) {
            operation(self, value);
        }
        EditOutcome::changed(())
    }

    /// Few names, so that most operations find theirs. Some are integers.
    fn name(&mut self) -> Vec<u8> {
        match self.rng.below(400) {
            number @ 0..50 => format!("{number}").into_bytes(),
            number @ 50..300 => format!("name:{}", number % 8).into_bytes(),
            number => [
                format!("{number}").as_bytes(),
                &self.value[..self.value.len().min(100)],
            ]
            .concat(),
        }
    }

    fn count(&mut self) -> usize {
        self.rng.below(3) as usize
    }

    pub(super) fn list(&mut self, list: &mut Editor<'_, List>) {
        let bounds = &Thresholds::default();
        let end = [ListEnd::Left, ListEnd::Right][self.rng.below(2) as usize];
        let name = self.name();
        match self.rng.below(12) {
            0 => _ = list.take(end, bounds, |_| ()),
            1 => list.pop(end, self.count(), bounds),
            2 => list.trim(self.count(), 20, bounds),
            3 => _ = list.set(self.rng.below(6) as i64 - 3, self.value, bounds),
            4 => _ = list.insert(&name, end, self.value, bounds),
            5 => _ = list.remove(&name, end, self.count(), bounds),
            _ => list.push(end, [self.value, &name].into_iter(), bounds),
        }
    }

    pub(super) fn set(&mut self, set: &mut Editor<'_, Set>) {
        match self.rng.below(5) {
            0 => _ = set.remove(&self.name()),
            1 => _ = set.pop(self.rng, |_| ()),
            _ => _ = set.add(&self.name(), &Thresholds::default()),
        }
    }

    pub(super) fn sorted_set(&mut self, set: &mut Editor<'_, SortedSet>) {
        let options = AddOptions {
            incr: self.rng.below(2) == 0,
            gt: self.rng.below(4) == 0,
            ..AddOptions::default()
        };
        let score = self.rng.below(20) as f64 / 3.0;
        match self.rng.below(6) {
            0 => _ = set.remove(&self.name()),
            1 => _ = set.remove_ranks(1..1 + self.count()),
            _ => _ = set.add(&self.name(), score, options, &Thresholds::default()),
        }
    }

    pub(super) fn hash(&mut self, hash: &mut Editor<'_, Hash>) {
        let name = self.name();
        let expires_at_ms = self.now_ms + [300, 1_000_000][self.rng.below(2) as usize];
        let now_ms = self.now_ms;
        let mut set = |expiry| hash.set(&name, self.value, expiry, &Thresholds::default(), now_ms);
        match self.rng.below(12) {
            0 => hash.remove(&name, now_ms).is_some(),
            1 => hash.update_expiry(&name, now_ms, |_| None),
            2 => hash.update_expiry(&name, now_ms, |_| Some(expires_at_ms)),
            3 => set(ExpiryUpdate::At(expires_at_ms)),
            4..7 => set(ExpiryUpdate::Keep),
            _ => set(ExpiryUpdate::Clear),
        };
    }

    pub(super) fn stream(&mut self, stream: &mut Editor<'_, Box<Stream>>) {
        let meta = *stream.entries().meta();
        let group = [&b"one"[..], b"two"][self.rng.below(2) as usize];
        match self.rng.below(24) {
            0 => _ = stream.delete(meta.first_id),
            1 => _ = stream.delete(meta.last_id),
            2 => {
                stream.trim(Trim {
                    strategy: TrimStrategy::MaxLen(self.rng.below(8)),
                    approximate: self.rng.below(2) == 0,
                    limit: None,
                });
            }
            3 => {
                let last_id = stream.entries().last_entry_id().unwrap_or(meta.last_id);
                stream.set_meta(last_id, Some(meta.entries_added + 1), None);
            }
            4 => _ = stream.remove_group(group),
            5..9 => _ = stream.add_group(group, StreamId::MIN, None),
            9..17 => _ = stream.edit_group(group, |entries, group| self.group(entries, group)),
            _ => {
                let name = self.name();
                let id = NewId::Auto {
                    now_ms: self.now_ms,
                };
                let added = stream.add(
                    id,
                    [(&name[..], self.value)].into_iter(),
                    &Thresholds::default(),
                );
                added.expect("an ID");
            }
        }
    }

    fn group(&mut self, entries: &StreamEntries, group: &mut GroupEditor<'_, '_>) {
        let name = [b'a' + self.rng.below(3) as u8];
        let consumer = group.find_consumer(&name);
        let consumer = consumer.or_else(|| group.create_consumer(&name, self.now_ms));
        let consumer = consumer.expect("it is new or known");
        group.set_seen(consumer, self.now_ms);

        let meta = entries.meta();
        let id = [meta.first_id, meta.last_id][self.rng.below(2) as usize];
        match self.rng.below(9) {
            0 => _ = group.remove_consumer(&name),
            1 => _ = group.acknowledge(id),
            2 => group.redeliver(id, self.now_ms),
            3 => group.set_last_id(id, Some(1)),
            4 => _ = group.raise_last_id(id),
            _ => {
                group.record_read(entries, id);
                let nack = Nack {
                    delivery_ms: self.now_ms,
                    deliveries: 1,
                    consumer,
                };
                group.assign(id, nack);
                group.set_active(consumer, self.now_ms);
            }
        }
    }
}
