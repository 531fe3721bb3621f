//! Walks the keys into an RDB file or stream. The calling thread holds a shard's lock for one step at a time, and never
//! while it writes or sleeps.

use std::io::{self, Write};
use std::thread;
use std::time::Duration;

use larder_base::clock::thread_cpu_ns;
use larder_base::cpu_yield::yield_cpu;
use larder_base::rng::Rng;
use larder_base::text::counted;
use larder_base::version;
use larder_cluster::saved_node::SavedNode;
use larder_cluster::slot_set::SlotSet;
use larder_command::core::cover::format_ranges;
use larder_hub::Hub;
use larder_hub::mailboxes::persistence::{Restriction, SavePace};
use larder_rdb::version::RdbVersion;
use larder_rdb::writer::SnapshotWriter;
use larder_store::capture::cold_keys::ColdKeys;
use larder_store::capture::records::RecordBuffer;
use larder_store::capture::walk::{SnapshotWalk, WalkStep, find_field_ttl_keys};
use larder_store::compression::snapshot::DICTIONARY_FIELD;
use larder_store::flash::ReadError;

/// The auxiliary field with the state of a cluster node that has shut down.
pub(crate) const NODE_FIELD: &str = "larder-node";
/// The auxiliary field at the end of a file with its slots, as in `0-99 200-299`.
pub const SLOTS_FIELD: &str = "larder-slots";
/// Pause while a script has reserved a shard, or another snapshot runs.
const WAIT: Duration = Duration::from_millis(5);
/// Most time that a paced snapshot makes up for after a delay.
const CATCH_UP_MAX_NS: u64 = 1_000_000;

/// The settings of one snapshot.
#[derive(Clone, Copy)]
pub struct SaveOptions<'a> {
    pub pace: SavePace,
    /// The state of a cluster node that has stopped, and its slots with keys. Without it, the snapshot has the slots
    /// that the server serves.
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
#[derive(Clone, Copy)]
pub(crate) enum Recipient {
    /// The next process of this server. It gets the dictionaries, and the lowest RDB version of Redis that holds the keys.
    Successor,
    /// A replica or a client, which reads this version. It gets no dictionary, because that has pieces of deleted values.
    Other(RdbVersion),
}

/// Writes a snapshot to `sink`, after any other one has ended.
///
/// # Errors
/// Those of the sink and of `progress`. The kind is [`io::ErrorKind::Interrupted`] if another attempt may succeed.
pub(crate) fn write_snapshot(
    hub: &Hub,
    sink: impl Write,
    recipient: Recipient,
    options: SaveOptions<'_>,
) -> io::Result<Saved> {
    let rdb_version = match recipient {
        Recipient::Successor => {
            hub.persistence.lowest_version(&find_field_ttl_keys(&hub.keyspace), hub.clock.wall_ms())
        }
        Recipient::Other(rdb_version) => rdb_version,
    };
    let _turn = loop {
        (options.progress)(0)?;
        if let Some(turn) = hub.persistence.walk_turn.try_lock_for(WAIT) {
            break turn;
        }
    };
    let mut writer = SnapshotWriter::begin(sink, rdb_version, Rng::from_entropy().next_u64())?;
    let mut records = RecordBuffer::default();
    writer.field("redis-ver", version::REDIS_VERSION.as_bytes())?;
    writer.field("larder-ver", version::LARDER_VERSION.as_bytes())?;
    writer.field("ctime", (hub.clock.wall_ms() / 1000).to_string().as_bytes())?;
    writer.field("used-mem", hub.keyspace.plain_bytes().to_string().as_bytes())?;
    if let Some((node, _)) = options.node {
        writer.field(NODE_FIELD, node.encode().as_bytes())?;
    }
    let is_for_successor = matches!(recipient, Recipient::Successor);
    // This is decided once, because stubs need the fields of the first section.
    let has_stubs = is_for_successor && hub.keyspace.is_flash_closed();
    if has_stubs && let Some((name, value)) = hub.keyspace.flash_field() {
        writer.field(name, value)?;
    }
    if is_for_successor {
        for value in hub.keyspace.dictionary_fields() {
            writer.field(DICTIONARY_FIELD, &value)?;
        }
    }
    for library in hub.scripting.functions.current().iter() {
        writer.function(&library.source)?;
    }
    // The loader reads this section before it decides on the others.
    writer.end_section(&mut records, 0)?;
    hub.persistence.set(Restriction::Saving, true);
    let slots = write_keys(hub, &mut writer, &mut records, rdb_version, has_stubs, options);
    hub.persistence.set(Restriction::Saving, false);
    let slots = slots?;
    let ranges = format_ranges(&slots);
    writer.flush_records(&mut records)?;
    writer.field(SLOTS_FIELD, ranges.as_bytes())?;
    let bytes = writer.finish(&mut records)?.1;
    Ok(Saved { keys: records.keys, bytes, slots })
}

/// Returns the slots that were saved. If the snapshot `has_stubs`, the values on the flash tier stay there.
fn write_keys(
    hub: &Hub,
    writer: &mut SnapshotWriter<impl Write>,
    records: &mut RecordBuffer,
    version: RdbVersion,
    has_stubs: bool,
    options: SaveOptions<'_>,
) -> io::Result<SlotSet> {
    let mut walk = SnapshotWalk::new(&hub.keyspace, version.dialect());
    let mut slots = SlotSet::default();
    let router = &hub.cluster.router;
    let mut pacer = Pacer { due_ns: hub.clock.mono_ns(), bytes: writer.written_bytes() };
    let mut longest_step_ns = 0;
    let mut lost_keys = 0;
    loop {
        let now_ms = hub.clock.wall_ms();
        let is_wanted = |slot| {
            let is_served = || router.serves(slot) && router.is_leased(hub.clock.boot_ns());
            let is_wanted = options.node.map_or_else(is_served, |(_, wanted)| wanted.contains(slot));
            if is_wanted {
                slots.insert(slot);
            }
            is_wanted
        };
        // The system call is too slow for a snapshot at full speed.
        let began_ns = (options.pace == SavePace::Background).then(thread_cpu_ns);
        let step = walk.step(now_ms, is_wanted, records).map_err(|_| {
            let reason = "clients flushed or rewrote the keys of a slot while it was saved";
            io::Error::new(io::ErrorKind::Interrupted, reason)
        })?;
        hub.persistence.check_version(version, &records.field_ttl_keys, &hub.config.load(), now_ms)?;
        longest_step_ns = longest_step_ns.max(began_ns.map_or(0, |began_ns| thread_cpu_ns() - began_ns));
        match step {
            WalkStep::Done => {
                hub.persistence.status().save.longest_step_ns = longest_step_ns;
                if lost_keys > 0 {
                    let keys = counted(lost_keys, "key");
                    tracing::warn!("the snapshot lacks {keys} whose values the flash tier has lost");
                }
                return Ok(slots);
            }
            WalkStep::Reserved => thread::sleep(WAIT),
            WalkStep::InRecord => writer.records(records)?,
            WalkStep::InSlot | WalkStep::AfterSlot => {
                // The section may end, and the loader then takes its slots for complete.
                lost_keys += write_cold_keys(writer, records, has_stubs)?;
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

/// Appends the keys of the last steps whose values are on the flash tier. Returns the number of those that are left out.
fn write_cold_keys(
    writer: &mut SnapshotWriter<impl Write>,
    records: &mut RecordBuffer,
    has_stubs: bool,
) -> io::Result<u64> {
    let mut keys = ColdKeys::take(records);
    let mut lost_keys = 0;
    while let Some(pushed) = if has_stubs { keys.push_stub(records) } else { keys.push_value(records) } {
        match pushed {
            Ok(()) => writer.records(records)?,
            // The values still exist, so a snapshot without them must not replace the last one.
            Err(error @ ReadError::TimedOut) => return Err(io::Error::other(error)),
            Err(_) => lost_keys += 1,
        }
    }
    Ok(lost_keys)
}

/// Keeps a snapshot below `save-max-rate`, and lets workers on the same CPU run between its steps.
struct Pacer {
    /// The time at which `bytes` are allowed, on the monotonic clock.
    due_ns: u64,
    bytes: u64,
}

impl Pacer {
    /// Longest pause after one step, so that a cancelled snapshot ends soon and an open slot closes soon.
    const PAUSE_MAX_NS: u64 = 100_000_000;
    /// Shortest pause, because the thread may preempt a worker whenever it wakes.
    const PAUSE_MIN_NS: u64 = 1_000_000;

    fn pause(&mut self, hub: &Hub, bytes: u64) {
        let new_bytes = bytes - std::mem::replace(&mut self.bytes, bytes);
        let now_ns = hub.clock.mono_ns();
        let cost_ns = new_bytes.saturating_mul(1_000_000_000).checked_div(hub.config.load().save_max_rate);
        self.due_ns = cost_ns
            .map_or(now_ns, |cost_ns| self.due_ns.max(now_ns.saturating_sub(CATCH_UP_MAX_NS)) + cost_ns);
        match self.due_ns.saturating_sub(now_ns) {
            _ if new_bytes == 0 => {}
            0..Self::PAUSE_MIN_NS => yield_cpu(),
            ahead_ns => thread::sleep(Duration::from_nanos(Self::PAUSE_MAX_NS.min(ahead_ns))),
        }
    }
}
