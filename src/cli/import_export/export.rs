//! `larder export`: merges the snapshots of all primaries into one RDB file.
//!
//! Slots may migrate during the export. Each snapshot says which slots it has, so a slot is taken
//! from the first node that has it. Further rounds fetch the slots that no node had, or whose node
//! has left since the round began. Each used database of a cluster is one more slot.
//!
//! The file has the RDB version that all servers read, if it can. At the first hash with field
//! TTLs, the export starts again in the version of the server that `--for` names. The standard
//! output cannot start again, so it has that version from the beginning.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::{Args, ValueEnum};

use super::{ProgressTimer, Report, STANDARD_STREAM, with_step_timeout};
use crate::args::ServerFlags;
use crate::cluster::nodes;
use crate::target::address_flags;
use larder_base::clock::Clock;
use larder_base::rng::Rng;
use larder_base::slot::SpreadDatabase;
use larder_base::text::counted;
use larder_base::text::human_memory;
use larder_cluster_rules::slot_set::SlotSet;
use larder_command::core::cover::parse_ranges;
use larder_hub::mailboxes::persistence::SavePace;
use larder_persistence::file::ReplacingFile;
use larder_persistence::redis::replicaof::source::ReplicationLink;
use larder_persistence::save::SLOTS_FIELD;
use larder_rdb::item::{Item, KeyRecord};
use larder_rdb::part::Part;
use larder_rdb::version::RdbVersion;
use larder_rdb::writer::SnapshotWriter;
use larder_redis_client::endpoint::ServerTarget;
use larder_redis_client::topology::Topology;
use larder_store::snapshot::records::RecordBuffer;
use larder_store::value::rdb::{self, Dialect, MalformedValue, kind};
use larder_store::value::{Thresholds, ValueRef};

/// Rounds over the nodes, and the pause between two.
const ROUNDS_MAX: usize = 10;
const ROUND_PAUSE: Duration = Duration::from_millis(500);

/// The arguments of `larder export`. The comments on fields are the help texts.
#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// The file to write, or - for the standard output
    file: PathBuf,
    /// The server that will load the file; needed if hash fields have a TTL
    #[arg(long = "for", value_name = "SERVER")]
    reader: Option<Reader>,
    #[command(flatten)]
    pub server: ServerFlags,
}

impl ExportArgs {
    /// The name of the file in messages.
    fn destination(&self) -> String {
        if self.file == Path::new(STANDARD_STREAM) {
            return "the standard output".to_owned();
        }
        self.file.display().to_string()
    }

    fn unwritable(&self) -> String {
        format!("cannot write {}", self.destination())
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Reader {
    Redis,
    Valkey,
}

impl Reader {
    /// Its first version with field TTLs.
    fn version(self) -> RdbVersion {
        match self {
            Self::Redis => RdbVersion::Redis74,
            Self::Valkey => RdbVersion::Valkey9,
        }
    }
}

/// Ends an attempt at once: the export must start again in this version.
#[derive(Debug, thiserror::Error)]
#[error("hash fields have a TTL, so the export starts again for {}", .0.readers())]
struct NeedsVersion(RdbVersion);

struct Export<'a, W> {
    version: RdbVersion,
    args: &'a ExportArgs,
    writer: SnapshotWriter<W>,
    records: RecordBuffer,
    /// Slots that the file has.
    slots: SlotSet,
    /// Whether a node was read already. The export copies only the first one's function libraries.
    has_read_node: bool,
    report: Report<'a>,
}

/// Exports a server, or the cluster of this node. The error is one line for the user.
pub(crate) fn run(
    server: &ServerTarget,
    args: &ExportArgs,
    report: Report<'_>,
) -> anyhow::Result<String> {
    // A gateway shows no cluster, and sends no snapshot.
    let server = &nodes::contacted(&with_step_timeout(server))?;
    if args.file == Path::new(STANDARD_STREAM) {
        report(&write_standard_output(server, args, report)?);
        return Ok(String::new());
    }

    let summary = write_file(server, args, RdbVersion::Redis70, report).or_else(|error| {
        let needs: NeedsVersion = error.downcast()?;
        report(&needs.to_string());
        write_file(server, args, needs.0, report)
    })?;
    Ok(summary + "\n")
}

fn write_standard_output(
    server: &ServerTarget,
    args: &ExportArgs,
    report: Report<'_>,
) -> anyhow::Result<String> {
    ensure!(
        !io::stdout().is_terminal(),
        "the standard output is a terminal; redirect it to a file, and run `docker exec` or `kubectl exec` without -t"
    );
    // `Stdout` would search the bytes for line ends, and hide that it is not open for writing.
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let version = args.reader.map_or(RdbVersion::Redis70, Reader::version);
    write_keys(server, args, output, version, report)
}

fn write_file(
    server: &ServerTarget,
    args: &ExportArgs,
    version: RdbVersion,
    report: Report<'_>,
) -> anyhow::Result<String> {
    let unwritable = || args.unwritable();
    let mut file = ReplacingFile::create(&args.file, SavePace::Full).with_context(unwritable)?;
    let summary = write_keys(server, args, &mut file, version, report)?;
    file.commit().with_context(unwritable)?;
    Ok(summary)
}

/// Returns a line that says what was written. After an error, `sink` lacks the end of an RDB file,
/// so no reader takes it for a complete one.
fn write_keys(
    server: &ServerTarget,
    args: &ExportArgs,
    sink: impl Write,
    version: RdbVersion,
    report: Report<'_>,
) -> anyhow::Result<String> {
    let unwritable = || args.unwritable();
    let writer = SnapshotWriter::begin(sink, version, Rng::from_entropy().next_u64())
        .with_context(unwritable)?;
    let mut export = Export {
        version,
        args,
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

    let (_, bytes) = export
        .writer
        .finish(&mut export.records)
        .with_context(unwritable)?;
    let keys = counted(export.records.keys, "key");
    Ok(format!(
        "exported {keys} ({}) to {}, for {}",
        human_memory(bytes),
        args.destination(),
        version.readers()
    ))
}

impl<W: Write> Export<'_, W> {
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
                        self.add_key(db, &key, batch.part)?;
                        match batch.part.is_none_or(|part| part.number.is_last) {
                            true => self.writer.complete_records(&mut self.records, 0),
                            false => self.writer.records(&mut self.records),
                        }
                    }
                    Item::Function(source) if is_first => self.writer.function(&source),
                    Item::Aux(name, ranges) if *name == *SLOTS_FIELD.as_bytes() => {
                        added = parse_ranges(&ranges).context("the snapshot has invalid slots")?;
                        Ok(())
                    }
                    _ => Ok(()),
                };
                written.with_context(|| self.args.unwritable())?;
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

    /// Adds a key, or the next part of one.
    fn add_key(&mut self, db: u64, key: &KeyRecord<'_>, part: Option<Part>) -> anyhow::Result<()> {
        // Without `--for`, the export goes on, so that its refusal counts all such keys.
        if kind::has_field_ttls(key.kind)
            && let Some(reader) = self.args.reader
            && !self.version.has_field_ttls()
        {
            bail!(NeedsVersion(reader.version()));
        }

        let value = encode_value(key, part, self.version.dialect())
            .map_err(|_| anyhow!("the key {} is invalid", key.name.escape_ascii()))?;
        if part.is_some_and(|part| part.number.index > 0) {
            self.records.continue_value(&value);
        } else {
            self.records.select(db as usize);
            self.records
                .push(key.meta, &key.name, |out| out.extend(value));
        }
        Ok(())
    }
}

/// The type byte and the body of a value, or the next bytes of these for a part. Only the TTLs of
/// hash fields depend on the dialect.
fn encode_value(
    key: &KeyRecord<'_>,
    part: Option<Part>,
    dialect: Dialect,
) -> Result<Vec<u8>, MalformedValue> {
    let mut out = Vec::new();
    if !kind::has_field_ttls(key.kind) {
        match part {
            Some(part) => part.rejoin(key, &mut out)?,
            None => out = [&[key.kind], key.body].concat(),
        }
        return Ok(out);
    }

    let value = rdb::decode(&key.dump_body(), &Thresholds::default())?;
    match (value.as_ref(), part) {
        (ValueRef::Hash(hash), Some(part)) => {
            let all_fields = (part.number.index == 0).then_some(part.all_elements);
            rdb::encode_fields_with_ttls(hash, all_fields, dialect, &mut out);
        }
        (whole, _) => rdb::encode(whole, dialect, &mut out),
    }
    Ok(out)
}
