//! The interface of the [journals](super::journal), for the crates `cluster-node` and
//! `persistence`.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::db::Db;
use crate::keyspace::Keyspace;
use crate::keyspace::guard::ShardGuard;
use crate::local_slot::LocalSlot;
use crate::replication::changeset::put_frame;
use crate::replication::journal::{Checkpoint, Journal, KeyNames, SECTION_BYTES, Section};
use crate::replication::record::Record;
use crate::shard::ONLY_DB;
use larder_base::slot::Slot;

/// A checkpoint in a journal, with the size of what follows it there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalTail {
    pub checkpoint: Checkpoint,
    pub sections: u32,
    pub name_bytes: u64,
}

/// Sections of a slot's journal, counted from a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalSpan {
    /// Number of the slot.
    pub slot: u16,
    pub checkpoint_id: u64,
    pub sections: Range<u32>,
}

fn journal_of(db: &Db, slot: LocalSlot) -> Option<&Journal> {
    Some(db.observers.get()?.journals.as_ref()?.of(slot))
}

fn sections_of(db: &Db, slot: LocalSlot) -> impl DoubleEndedIterator<Item = &Section> {
    let journal = journal_of(db, slot).into_iter();
    journal.flat_map(|journal| journal.sections.iter())
}

impl ShardGuard<'_> {
    /// Puts a checkpoint into the journal and the log of each logged slot that needs one, and that
    /// `is_allowed` accepts. Its replicas must have got all earlier changes by then, also
    /// evictions. With `trims`, they must have passed the checkpoint before it.
    pub fn add_checkpoints(
        &mut self,
        checkpoint: Checkpoint,
        trims: bool,
        is_allowed: impl Fn(Slot) -> bool,
    ) {
        let number = self.number();
        let Some(db) = self
            .existing_db_mut(ONLY_DB)
            .filter(|db| db.observers.log().is_some_and(|log| !log.is_full()))
        else {
            return;
        };

        db.begin_journals();
        let observers = db.observers.activate();
        let (Some(log), Some(journals)) = (&mut observers.log, &mut observers.journals) else {
            return;
        };

        let shard_map = &db.table.shard_map;
        for local in shard_map.local_slots() {
            if log.has_slot(local)
                && journals
                    .of(local)
                    .needs_checkpoint(db.table.index.slot_len(local) > 0, trims)
                && let Some(slot) = shard_map
                    .slot_at(number, local)
                    .filter(|&slot| is_allowed(slot))
            {
                journals.add_checkpoint(local, checkpoint, trims);
                put_frame(local, &mut log.records, |out| {
                    Record::Checkpoint {
                        slot,
                        checkpoint,
                        trims,
                    }
                    .encode_into(out)
                });
                db.has_changed = true;
            }
        }

        // The replicas get these keys only at the end of the changeset, so after the checkpoint.
        for name in log.listed() {
            journals.record(shard_map.key(name).hashed.slot, name);
        }
    }
}

impl Keyspace {
    /// The checkpoints in the journals of slots, from the latest to the earliest.
    pub fn journal_tails(
        &self,
        slots: impl IntoIterator<Item = Slot>,
    ) -> BTreeMap<Slot, Vec<JournalTail>> {
        let mut all = BTreeMap::new();
        self.with_slots(slots, |slot, db, local| {
            let mut tails = Vec::new();
            let mut name_bytes = 0;
            for (section, sections) in sections_of(db, local).rev().zip(1..) {
                name_bytes += section.names.bytes() as u64;
                if let Some(checkpoint) = section.checkpoint {
                    tails.push(JournalTail {
                        checkpoint,
                        sections,
                        name_bytes,
                    });
                }
            }
            all.insert(slot, tails);
        });
        all
    }

    /// The names of the first sections of the spans, in order: at least one section, and about
    /// 16 KB. `None` if a journal no longer has one of them.
    pub fn read_journals(&self, spans: &[JournalSpan]) -> Option<Vec<KeyNames>> {
        let mut page = Vec::new();
        let mut bytes = 0;
        for span in spans {
            for number in span.sections.clone() {
                let names = self.with_slot(Slot::new(span.slot)?, |db, local| {
                    let is_start = |section: &Section| {
                        section
                            .checkpoint
                            .is_some_and(|checkpoint| checkpoint.id == span.checkpoint_id)
                    };
                    let mut sections = sections_of(db, local).skip_while(|it| !is_start(it));
                    Some(sections.nth(number as usize)?.names.clone())
                })?;
                bytes += 1 + names.bytes();
                page.push(names);
                if bytes >= SECTION_BYTES {
                    return Some(page);
                }
            }
        }
        Some(page)
    }

    /// Drops the journals of slots whose keys may have changed without a record, so that their
    /// next copies are made anew.
    pub fn forget_journals(&self, slots: impl IntoIterator<Item = Slot>) {
        self.with_slots(slots, |_, db, local| {
            if let Some(journals) = db.observers_mut().journals_mut() {
                journals.forget(local);
            }
        });
    }

    /// A slot's journal for the restart file; `None` if it is empty.
    pub fn saved_journal(&self, slot: Slot) -> Option<Journal> {
        self.with_slot(slot, |db, local| {
            journal_of(db, local)
                .filter(|journal| !journal.sections.is_empty())
                .cloned()
        })
    }

    /// Continues a saved journal. The slot must have just the keys that were saved with it.
    pub fn restore_journal(&self, slot: Slot, journal: Journal) {
        self.with_slot(slot, |db, local| {
            db.has_changed = true;
            db.begin_journals().replace(local, journal);
        });
    }
}
