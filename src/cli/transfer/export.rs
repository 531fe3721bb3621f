//! `larder export`: merges the snapshots of all primaries into one RDB file.
//!
//! Slots may migrate during the export. Each snapshot says which slots it has, so a slot is taken from the first node
//! that has it. Further rounds fetch the slots that no node had, or whose node has left since the round began.

use std::collections::HashSet;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};

use super::{ProgressTimer, Report};
use crate::base::clock::Clock;
use crate::base::rng::Rng;
use crate::base::slot::{SLOT_COUNT, slot_of};
use crate::client::endpoint::ServerTarget;
use crate::client::topology::Topology;
use crate::cluster::slot_set::SlotSet;
use crate::command::core::cover::parse_ranges;
use crate::config::types::human_memory;
use crate::hub::persistence::SavePace;
use crate::persistence::file::ReplacingFile;
use crate::persistence::redis::follow::source::ReplicationLink;
use crate::persistence::save::SLOTS_FIELD;
use crate::rdb::item::Item;
use crate::rdb::writer::SnapshotWriter;
use crate::store::capture::records::RecordBuffer;

/// Rounds over the nodes, and the pause between two.
const ROUNDS_MAX: usize = 10;
const ROUND_PAUSE: Duration = Duration::from_millis(500);

struct Export<'a> {
    writer: SnapshotWriter<ReplacingFile>,
    records: RecordBuffer,
    /// Slots that the file has.
    slots: SlotSet,
    /// Whether the function libraries were written already. The export copies those of the first node.
    has_functions: bool,
    report: Report<'a>,
}

pub(super) fn run(server: &ServerTarget, path: &Path, report: Report<'_>) -> anyhow::Result<String> {
    let unwritable = || format!("cannot write {}", path.display());
    let file = ReplacingFile::create(path, SavePace::Full).with_context(unwritable)?;
    let writer = SnapshotWriter::begin(file, Rng::from_entropy().next_u64()).with_context(unwritable)?;
    let mut export = Export {
        writer,
        records: RecordBuffer::default(),
        slots: SlotSet::default(),
        has_functions: false,
        report,
    };
    let never = AtomicBool::new(false);
    let mut seeds = vec![server.clone()];
    for round in 0.. {
        let missing = SlotSet::all().without(&export.slots);
        let topology = Topology::discover(&seeds)?;
        let owners: HashSet<usize> =
            missing.iter().map(|slot| topology.owners[usize::from(slot.number())]).collect();
        for owner in owners {
            let node = &topology.primaries[owner];
            match ReplicationLink::open(node, None, &never) {
                Ok(link) => export.add_node(node, link)?,
                Err(error) if round == ROUNDS_MAX => return Err(error),
                Err(error) => (export.report)(&format!("{error:#}; its slots wait for the next round")),
            }
        }
        seeds.truncate(1);
        seeds.extend(topology.primaries);
        match SLOT_COUNT - export.slots.len() {
            0 => break,
            count if round == ROUNDS_MAX => {
                bail!("no node serves {count} slots; see `larder cluster status`");
            }
            _ => thread::sleep(ROUND_PAUSE),
        }
    }
    let (file, bytes) = export.writer.finish(&mut export.records).with_context(unwritable)?;
    file.commit().with_context(unwritable)?;
    Ok(format!("exported {} keys ({}) to {}\n", export.records.keys, human_memory(bytes), path.display()))
}

impl Export<'_> {
    fn add_node(&mut self, node: &ServerTarget, mut link: ReplicationLink<'_>) -> anyhow::Result<()> {
        let clock = Clock::system();
        let mut added = SlotSet::default();
        let mut timer = ProgressTimer::new(clock.wall_ms());
        let is_first = !std::mem::replace(&mut self.has_functions, true);
        link.request_snapshot()?;
        let copied = link.read_snapshot(|batch| {
            for (db, item) in batch.items().flatten() {
                let written = match item {
                    Item::Key(key) if !self.slots.contains(slot_of(&key.name)) => {
                        self.records.select(db as usize);
                        self.records
                            .push(key.meta, &key.name, |out| out.extend([key.kind].iter().chain(key.body)));
                        self.writer.complete_records(&mut self.records, 0)
                    }
                    Item::Function(source) if is_first => self.writer.function(&source),
                    Item::Aux(name, ranges) if *name == *SLOTS_FIELD.as_bytes() => {
                        added = parse_ranges(&ranges).context("the snapshot has invalid slots")?;
                        Ok(())
                    }
                    _ => Ok(()),
                };
                written.context("cannot write the file")?;
            }
            if timer.has_elapsed(clock.wall_ms()) {
                (self.report)(&format!("{}: {} keys so far", node.endpoint, self.records.keys));
            }
            Ok(())
        });
        copied.and_then(|copied| copied).with_context(|| node.endpoint.to_string())?;
        self.slots = self.slots.union(&added);
        Ok(())
    }
}
