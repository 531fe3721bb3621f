//! `larder export`: merges the snapshots of all primaries into one RDB file.
//!
//! Slots may migrate during the export. Each snapshot says which slots it has, so a slot is taken
//! from the first node that has it. Further rounds fetch the slots that no node had, or whose node
//! has left since the round began. Each used database of a cluster is one more slot.
//!
//! The file has the RDB version that all servers read, if it can. At the first hash with field
//! TTLs, the export starts again in the version of the server that `--for` names.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::{Args, ValueEnum};

use super::{ProgressTimer, Report};
use crate::cluster::nodes;
use crate::target::address_flags;
use larder_base::clock::Clock;
use larder_base::rng::Rng;
use larder_base::slot::SpreadDatabase;
use larder_base::text::counted;
use larder_base::text::human_memory;
use larder_client::endpoint::ServerTarget;
use larder_client::topology::Topology;
use larder_cluster::slot_set::SlotSet;
use larder_command::core::cover::parse_ranges;
use larder_hub::mailboxes::persistence::SavePace;
use larder_persistence::file::ReplacingFile;
use larder_persistence::redis::follow::source::ReplicationLink;
use larder_persistence::save::SLOTS_FIELD;
use larder_rdb::item::{Item, KeyRecord};
use larder_rdb::version::RdbVersion;
use larder_rdb::writer::SnapshotWriter;
use larder_store::capture::records::RecordBuffer;
use larder_store::value::Thresholds;
use larder_store::value::rdb::{self, kind};

/// Rounds over the nodes, and the pause between two.
const ROUNDS_MAX: usize = 10;
const ROUND_PAUSE: Duration = Duration::from_millis(500);

/// The arguments of `larder export`. The comments on fields are the help texts.
#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// The file to write
    file: PathBuf,
    /// The server that will load the file; needed if hash fields have a TTL
    #[arg(long = "for", value_name = "SERVER")]
    reader: Option<Reader>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Reader {
    Redis,
    Valkey,
}

/// Ends an attempt at once: the export must start again in this version.
#[derive(Debug, thiserror::Error)]
#[error("hash fields have a TTL, so the export starts again for {}", .0.readers())]
struct NeedsVersion(RdbVersion);

struct Export<'a> {
    version: RdbVersion,
    reader: Option<Reader>,
    writer: SnapshotWriter<ReplacingFile>,
    records: RecordBuffer,
    /// Slots that the file has.
    slots: SlotSet,
    /// Whether a node was read already. The export copies only the first one's function libraries.
    has_read_node: bool,
    report: Report<'a>,
}

pub(super) fn run(
    server: &ServerTarget,
    args: &ExportArgs,
    report: Report<'_>,
) -> anyhow::Result<String> {
    // A gateway shows no cluster, and sends no snapshot.
    let server = &nodes::contacted(server)?;
    write_file(server, args, RdbVersion::Redis70, report).or_else(|error| {
        let needs: NeedsVersion = error.downcast()?;
        report(&needs.to_string());
        write_file(server, args, needs.0, report)
    })
}

fn write_file(
    server: &ServerTarget,
    args: &ExportArgs,
    version: RdbVersion,
    report: Report<'_>,
) -> anyhow::Result<String> {
    let path = args.file.display();
    let unwritable = || format!("cannot write {path}");
    let file = ReplacingFile::create(&args.file, SavePace::Full).with_context(unwritable)?;
    let writer = SnapshotWriter::begin(file, version, Rng::from_entropy().next_u64())
        .with_context(unwritable)?;
    let mut export = Export {
        version,
        reader: args.reader,
        writer,
        records: RecordBuffer::default(),
        slots: SlotSet::default(),
        has_read_node: false,
        report,
    };

    let never = AtomicBool::new(false);
    let mut seeds = vec![server.clone()];
    let mut wanted = SlotSet::hash_slots();
    for round in 0.. {
        let topology = Topology::discover_with_databases(&seeds)?;
        for slot in &topology.used_databases {
            wanted.insert(*slot);
        }

        let missing = wanted.without(&export.slots);
        let owners: HashSet<usize> = missing
            .iter()
            .map(|slot| topology.owners[usize::from(slot.number())])
            .collect();
        for owner in owners {
            let node = &topology.primaries[owner];
            match ReplicationLink::open(node, None, &never) {
                Ok(link) => export.add_node(node, link, topology.spread)?,
                Err(error) if round == ROUNDS_MAX => return Err(error),
                Err(error) => {
                    (export.report)(&format!("{error:#}; its slots wait for the next round"))
                }
            }
        }

        seeds.truncate(1);
        seeds.extend(topology.primaries);
        match wanted.without(&export.slots).len() {
            0 => break,
            count if round == ROUNDS_MAX => {
                let slots = counted(count as u64, "slot");
                bail!(
                    "no node serves {slots}; see `larder cluster status {}`",
                    address_flags(&server.endpoint)
                );
            }
            _ => thread::sleep(ROUND_PAUSE),
        }
    }

    let field_ttl_keys = &export.records.field_ttl_keys;
    ensure!(
        version.has_field_ttls() || field_ttl_keys.is_empty(),
        "{field_ttl_keys}, which Redis and Valkey store differently: add `--for redis` or `--for valkey`"
    );

    let (file, bytes) = export
        .writer
        .finish(&mut export.records)
        .with_context(unwritable)?;
    file.commit().with_context(unwritable)?;
    let keys = counted(export.records.keys, "key");
    Ok(format!(
        "exported {keys} ({}) to {path}, for {}\n",
        human_memory(bytes),
        version.readers()
    ))
}

impl Export<'_> {
    fn add_node(
        &mut self,
        node: &ServerTarget,
        mut link: ReplicationLink<'_>,
        spread: SpreadDatabase,
    ) -> anyhow::Result<()> {
        let clock = Clock::system();
        let mut added = SlotSet::default();
        let mut timer = ProgressTimer::new(clock.wall_ms());
        let is_first = !self.has_read_node;
        self.has_read_node = true;

        link.request_snapshot()?;
        let copied = link.read_snapshot(|batch| {
            for (db, item) in batch.items().flatten() {
                let written = match item {
                    Item::Key(key)
                        if !self.slots.contains(spread.slot_in(db as usize, &key.name)) =>
                    {
                        self.add_key(db, &key)?;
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
                (self.report)(&format!(
                    "{}: {} so far",
                    node.endpoint,
                    counted(self.records.keys, "key")
                ));
            }
            Ok(())
        });

        copied
            .and_then(|copied| copied)
            .with_context(|| node.endpoint.to_string())?;
        self.slots = self.slots.union(&added);
        Ok(())
    }

    fn add_key(&mut self, db: u64, key: &KeyRecord<'_>) -> anyhow::Result<()> {
        self.records.select(db as usize);
        if !kind::has_field_ttls(key.kind) {
            self.records.push(key.meta, &key.name, |out| {
                out.extend([key.kind].iter().chain(key.body))
            });
            return Ok(());
        }
        // Without `--for`, the export goes on, so that its refusal counts all such keys.
        match self.reader {
            _ if self.version.has_field_ttls() => {}
            Some(Reader::Redis) => bail!(NeedsVersion(RdbVersion::Redis74)),
            Some(Reader::Valkey) => bail!(NeedsVersion(RdbVersion::Valkey9)),
            None => {}
        }
        let hash = rdb::decode_body(
            key.kind,
            rdb::RdbReader::new(key.body),
            &Thresholds::default(),
        );
        let hash = hash.map_err(|_| anyhow!("the hash {} is invalid", key.name.escape_ascii()))?;
        self.records.push(key.meta, &key.name, |out| {
            rdb::encode(hash.as_ref(), self.version.dialect(), out)
        });
        Ok(())
    }
}
