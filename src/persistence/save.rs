//! Walks the keys into an RDB file or stream. The calling thread holds a shard's lock for one step
//! at a time, and never while it writes or sleeps.

use std::io::{self, Write};
use std::thread;
use std::time::Duration;

use crate::node_field;
use larder_base::clock::{BootTime, thread_cpu_ns};
use larder_base::cpu_yield::yield_cpu;
use larder_base::rng::Rng;
use larder_base::version;
use larder_cluster_rules::saved_node::SavedNode;
use larder_cluster_rules::slot_set::SlotSet;
use larder_command::core::cover::format_ranges;
use larder_hub::Hub;
use larder_hub::mailboxes::persistence::{Restriction, SavePace};
use larder_rdb::item::RESTART_HEADER;
use larder_rdb::version::RdbVersion;
use larder_rdb::writer::SnapshotWriter;
use larder_store::compression::dictionary_exchange::DICTIONARY_FIELD;
use larder_store::snapshot::records::RecordBuffer;
use larder_store::snapshot::walk::{SnapshotWalk, WalkStep, find_field_ttl_keys};

/// The auxiliary field at the end of a file with its slots, as in `0-99 200-299`.
pub const SLOTS_FIELD: &str = "larder-slots";
/// The auxiliary field with the id of the cluster, in the snapshot of a running node.
pub(crate) const CLUSTER_FIELD: &str = "larder-cluster";
/// The auxiliary field of a restart file with its number of keys. That at its start is an upper
/// bound.
pub(crate) const KEYS_FIELD: &str = "larder-keys";
/// An auxiliary field after the keys of a node's last snapshot: the number of a slot and its
/// journal, in postcard.
pub(crate) const JOURNAL_FIELD: &str = "larder-journal";
/// Redis's auxiliary field with the Unix time at which the snapshot began.
pub(crate) const TIME_FIELD: &str = "ctime";
/// The first sections of a restart file are equal, so that one damaged byte cannot cost the
/// dictionaries, and with them all keys.
pub(crate) const RESTART_HEAD_SECTIONS: usize = 2;
/// Pause while a script has reserved a shard, or another snapshot runs.
const WAIT: Duration = Duration::from_millis(5);
/// Most time that a paced snapshot makes up for after a delay.
const CATCH_UP_MAX_NS: u64 = 1_000_000;

/// The settings of one snapshot.
#[derive(Clone, Copy)]
pub struct SaveOptions<'a> {
    pub pace: SavePace,
    /// The state of a cluster node that has stopped, and its slots with keys. Without it, the
    /// snapshot has the slots that the server serves.
    pub node: Option<&'a (SavedNode, SlotSet)>,
    /// Gets the number of keys so far, also during waits. An error ends the snapshot.
    pub progress: &'a dyn Fn(u64) -> io::Result<()>,
}

/// The result of a snapshot.
#[derive(Clone, Debug)]
pub(crate) struct Saved {
    pub keys: u64,
    pub bytes: u64,
    pub slots: SlotSet,
}

/// The reader of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Recipient {
    /// The next process of this server. It gets a *restart file*: the stored bytes with their
    /// dictionaries.
    Successor,
    /// Any reader of the RDB file in `dir`. It gets the lowest RDB version of Redis that holds the
    /// keys.
    Anyone,
    /// A client that reads this version.
    Client(RdbVersion),
    /// A replica that reads this version, and then gets the changed keys.
    Replica(RdbVersion),
}

/// Writes a snapshot to `sink`, after any other one has ended.
///
/// # Errors
/// Those of the sink and of `progress`. The kind is [`io::ErrorKind::Interrupted`] if another
/// attempt may succeed.
pub(crate) fn write_snapshot(
    hub: &Hub,
    sink: impl Write,
    recipient: Recipient,
    options: SaveOptions<'_>,
) -> io::Result<Saved> {
    let rdb_version = match recipient {
        Recipient::Successor => None,
        Recipient::Anyone => Some(
            hub.persistence
                .lowest_version(&find_field_ttl_keys(&hub.keyspace), hub.clock.unix_time()),
        ),
        Recipient::Client(rdb_version) | Recipient::Replica(rdb_version) => Some(rdb_version),
    };

    let _turn = loop {
        (options.progress)(0)?;
        if let Some(turn) = hub.persistence.walk_turn.try_lock_for(WAIT) {
            break turn;
        }
    };

    let header = rdb_version.map_or(RESTART_HEADER, RdbVersion::header);
    let mut writer = SnapshotWriter::with_header(sink, header, Rng::from_entropy().next_u64())?;
    let mut records = RecordBuffer::default();
    let walk = if let Some(version) = rdb_version {
        write_head(hub, &mut writer, options, &[])?;
        let mut dialect = version.dialect();
        if hub.config.load().rdbcompression {
            dialect = dialect.with_lzf();
        }
        match recipient {
            Recipient::Replica(_) => SnapshotWalk::for_replica(&hub.keyspace, dialect),
            _ => SnapshotWalk::new(&hub.keyspace, dialect),
        }
    } else {
        let (dictionaries, fields) = hub.keyspace.saved_dictionaries();
        let mut fields: Vec<_> = fields
            .into_iter()
            .map(|value| (DICTIONARY_FIELD, value))
            .collect();
        fields.push((KEYS_FIELD, key_count(hub, options).to_string().into_bytes()));
        for _ in 0..RESTART_HEAD_SECTIONS {
            write_head(hub, &mut writer, options, &fields)?;
        }
        SnapshotWalk::for_restart(&hub.keyspace, dictionaries)
    };

    hub.persistence.set(Restriction::Saving, true);
    let slots = write_keys(
        hub,
        &mut writer,
        &mut records,
        walk,
        recipient == Recipient::Anyone,
        rdb_version,
        options,
    );
    hub.persistence.set(Restriction::Saving, false);
    let slots = slots?;

    let ranges = format_ranges(&slots);
    writer.flush_records(&mut records)?;
    writer.field(SLOTS_FIELD, ranges.as_bytes())?;
    if rdb_version.is_none() {
        writer.field(KEYS_FIELD, records.keys.to_string().as_bytes())?;
    }

    let bytes = writer.finish(&mut records)?.1;
    Ok(Saved {
        keys: records.keys,
        bytes,
        slots,
    })
}

/// Writes the section that the loader reads before it decides on the others.
fn write_head(
    hub: &Hub,
    writer: &mut SnapshotWriter<impl Write>,
    options: SaveOptions<'_>,
    fields: &[(&str, Vec<u8>)],
) -> io::Result<()> {
    writer.field("redis-ver", version::REDIS_VERSION.as_bytes())?;
    writer.field("larder-ver", version::LARDER_VERSION.as_bytes())?;
    writer.field(
        TIME_FIELD,
        (hub.clock.wall_ms() / 1000).to_string().as_bytes(),
    )?;
    writer.field(
        "used-mem",
        hub.keyspace.plain_bytes().to_string().as_bytes(),
    )?;
    if let Some((node, _)) = options.node {
        writer.field(node_field::NAME, node_field::encode(node).as_bytes())?;
    } else if hub.cluster.is_enabled() {
        let cluster = hub.cluster.router.view().table.cluster;
        writer.field(CLUSTER_FIELD, cluster.to_string().as_bytes())?;
    }
    for (name, value) in fields {
        writer.field(name, value)?;
    }
    for library in hub.scripting.functions.current().iter() {
        writer.function(&library.source)?;
    }
    writer.end_section(&mut RecordBuffer::default(), 0)
}

/// The most keys that a restart file will have.
fn key_count(hub: &Hub, options: SaveOptions<'_>) -> usize {
    match options.node {
        Some((_, slots)) => slots.iter().map(|slot| hub.keyspace.slot_len(slot)).sum(),
        None => (0..hub.config.load().databases as usize)
            .map(|db| hub.keyspace.entries(db))
            .sum(),
    }
}

/// Returns the slots that were saved. A restart file has no `version`.
///
/// A client gets no slot of a node without a lease. For the RDB file in `dir`, any earlier lease
/// suffices, or the last node of an outage would replace its snapshot by an empty one.
fn write_keys(
    hub: &Hub,
    writer: &mut SnapshotWriter<impl Write>,
    records: &mut RecordBuffer,
    mut walk: SnapshotWalk<'_>,
    is_file: bool,
    version: Option<RdbVersion>,
    options: SaveOptions<'_>,
) -> io::Result<SlotSet> {
    let mut slots = SlotSet::default();
    let router = &hub.cluster.router;
    let mut pacer = Pacer {
        due_ns: hub.clock.mono_ns(),
        bytes: writer.written_bytes(),
    };
    let mut longest_step_ns = 0;

    loop {
        let now = hub.clock.unix_time();
        let is_wanted = |slot| {
            let leased_at = if is_file {
                BootTime::ZERO
            } else {
                hub.clock.boot_time()
            };
            let is_served = || router.serves(slot) && router.is_leased(leased_at);
            let is_wanted = options
                .node
                .map_or_else(is_served, |(_, wanted)| wanted.contains(slot));
            if is_wanted {
                slots.insert(slot);
            }
            is_wanted
        };

        // The system call is too slow for a snapshot at full speed.
        let began_ns = (options.pace == SavePace::Background).then(thread_cpu_ns);
        let step = walk
            .step(now.as_millis(), is_wanted, records)
            .map_err(|_| {
                let reason = "clients swapped or rewrote the keys of a slot while it was saved";
                io::Error::new(io::ErrorKind::Interrupted, reason)
            })?;

        if let Some(version) = version {
            hub.persistence.check_version(
                version,
                &records.field_ttl_keys,
                &hub.config.load(),
                now,
            )?;
        }

        longest_step_ns =
            longest_step_ns.max(began_ns.map_or(0, |began_ns| thread_cpu_ns() - began_ns));

        match step {
            WalkStep::Done => {
                hub.persistence.status().save.longest_step = Duration::from_nanos(longest_step_ns);
                // The journals follow the keys, so that they also have the evictions during the
                // walk.
                for slot in options.node.iter().flat_map(|(_, saved)| saved.iter()) {
                    if let Some(journal) = hub.keyspace.saved_journal(slot) {
                        let value = postcard::to_vec(&(slot.number(), journal))
                            .map_err(io::Error::other)?;
                        writer.flush_records(records)?;
                        writer.field(JOURNAL_FIELD, &value)?;
                        writer.complete_records(records, walk.finished_slots())?;
                    }
                }
                return Ok(slots);
            }
            WalkStep::Reserved => thread::sleep(WAIT),
            WalkStep::InRecord => writer.records(records)?,
            WalkStep::InSlot | WalkStep::AfterSlot => {
                writer.complete_records(records, walk.finished_slots())?
            }
        }

        (options.progress)(records.keys)?;
        // Writers may wait for an incomplete record. Its bytes count at the next pause.
        if options.pace == SavePace::Background && step != WalkStep::InRecord {
            pacer.pause(hub, writer.written_bytes() + records.bytes() as u64);
        }
    }
}

/// Keeps a snapshot below `save-max-rate`, and lets workers on the same CPU run between its steps.
struct Pacer {
    /// The time at which `bytes` are allowed, on the monotonic clock.
    due_ns: u64,
    bytes: u64,
}

impl Pacer {
    /// Longest pause after one step, so that a cancelled snapshot ends soon and an open slot closes
    /// soon.
    const PAUSE_MAX_NS: u64 = 100_000_000;
    /// Shortest pause, because the thread may preempt a worker whenever it wakes.
    const PAUSE_MIN_NS: u64 = 1_000_000;

    fn pause(&mut self, hub: &Hub, bytes: u64) {
        let new_bytes = bytes - std::mem::replace(&mut self.bytes, bytes);
        let now_ns = hub.clock.mono_ns();
        let cost_ns = new_bytes
            .saturating_mul(1_000_000_000)
            .checked_div(hub.config.load().save_max_rate);
        self.due_ns = cost_ns.map_or(now_ns, |cost_ns| {
            self.due_ns.max(now_ns.saturating_sub(CATCH_UP_MAX_NS)) + cost_ns
        });
        match self.due_ns.saturating_sub(now_ns) {
            _ if new_bytes == 0 => {}
            0..Self::PAUSE_MIN_NS => yield_cpu(),
            ahead_ns => thread::sleep(Duration::from_nanos(Self::PAUSE_MAX_NS.min(ahead_ns))),
        }
    }
}
