//! Sends a snapshot to a client that has sent SYNC or PSYNC, and then the changes if the client is
//! a replica.
//!
//! A change travels as [commands](super::update_commands) that bring the key to its current state.
//! So the replica converges within milliseconds, but does not see transactions as a whole. The
//! connection closes if changes cannot be sent this way, as after FLUSHALL. Redis then asks for a
//! new snapshot.
//!
//! A replica skips a RESTORE that it cannot read, and stays connected. So it gets only values of
//! its snapshot's RDB version: by loading the snapshot, it has proved that it reads them.

use std::cell::Cell;
use std::io::{self, IoSlice, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use bytes::Bytes;

use crate::redis::push_command;
use crate::redis::update_commands::{UpdateCommands, has_field_ttls};
use crate::save::{Recipient, SaveOptions, write_snapshot};
use larder_base::rng::Rng;
use larder_cluster_rules::slot_set::SlotSet;
use larder_hub::Hub;
use larder_hub::clients::OutputBufferLimit;
use larder_hub::mailboxes::persistence::{SavePace, SnapshotReceiver};
use larder_rdb::function_dump;
use larder_rdb::version::RdbVersion;
use larder_resp::reply::{Proto, Reply};
use larder_store::snapshot::changed_keys::{ChangedKey, ChangedKeys, ChangesLost};
use larder_store::snapshot::field_ttls::FieldTtlKeys;

/// Unsent bytes above which this thread waits for the client. It is also the longest frame.
const UNSENT_MAX_BYTES: usize = 256 * 1024;
/// Longest wait for a client that does not read or load, as `repl-timeout` in Redis.
const TIMEOUT_MS: u64 = 60_000;
/// Time between two heartbeats.
const KEEPALIVE_MS: u64 = 1_000;
const POLL: Duration = Duration::from_millis(1);
/// Pause if no key has changed.
const IDLE_POLL: Duration = Duration::from_millis(5);
/// A step that takes longer, for a large value, is followed by a pause of [`PAUSE_PER_LONG_STEP`]
/// times its length.
const LONG_STEP_NS: u64 = 2_000_000;
const PAUSE_PER_LONG_STEP: u64 = 9;
/// Bound for the names of changed keys if `client-output-buffer-limit` has none for replicas.
const CHANGED_MAX_BYTES: u64 = 1 << 30;

/// The connection of a receiver, written through its outbox.
#[derive(Clone, Copy)]
struct Link<'a> {
    hub: &'a Hub,
    receiver: &'a SnapshotReceiver,
    is_stopping: &'a AtomicBool,
}

/// Serves a receiver until it has its snapshot, or as a replica until its connection or the server
/// ends.
pub(crate) fn send_snapshot(hub: &Hub, receiver: &SnapshotReceiver, is_stopping: &AtomicBool) {
    let peer = &receiver.client.peer;
    tracing::info!(
        "sending a snapshot to {peer}, for {}",
        receiver.version.readers()
    );
    if let Err(error) = (Link {
        hub,
        receiver,
        is_stopping,
    })
    .run()
    {
        tracing::info!("replication to {peer} has ended: {error}");
        receiver.client.kill();
    }
    let mut status = hub.persistence.status();
    if receiver.is_replica {
        hub.persistence.replica_feed.set_open(false);
        if receiver.version == RdbVersion::Redis74 && !receiver.is_online.load(Ordering::Acquire) {
            status.unloaded_at = hub.clock.unix_time();
        }
    }
    status
        .receivers
        .retain(|other| other.client.id != receiver.client.id);
}

impl Link<'_> {
    fn run(self) -> io::Result<()> {
        if !self.receiver.is_replica {
            return self.send_snapshot(&SlotSet::default());
        }
        let config = self.hub.config.load();
        let router = &self.hub.cluster.router;
        let max_bytes =
            Some(config.client_output_buffer_limit.replica.hard_bytes).filter(|bytes| *bytes > 0);
        let max_bytes = max_bytes.unwrap_or(CHANGED_MAX_BYTES) as usize;

        let changed = ChangedKeys::begin(&self.hub.keyspace, config.databases as usize, max_bytes);
        let slots = router.served();
        let functions = self.hub.scripting.functions.version();
        self.send_snapshot(&slots)?;

        // Redis finds the end mark only at the end of a read, so no change may follow before it has
        // loaded.
        self.wait_until(|| self.receiver.is_online.load(Ordering::Acquire), u64::MAX)?;

        let commands = Reply::new(Proto::Resp2);
        let request = AckRequest::default();
        ChangeStream {
            link: self,
            changed,
            slots,
            functions,
            commands,
            updates: UpdateCommands::new(random_mark()),
            alive_ms: 0,
            request,
        }
        .run()
    }

    /// Fails before the end mark unless the snapshot has the `needed` slots.
    fn send_snapshot(mut self, needed: &SlotSet) -> io::Result<()> {
        // The length of the snapshot is not known in advance, so a random mark of 40 characters
        // ends it, as in the diskless replication of Redis.
        let mark = random_mark();

        let has_begun = Cell::new(false);
        let alive_ms = Cell::new(self.hub.clock.wall_ms());
        // Until this snapshot has its turn, Redis expects a line feed now and then.
        let link = self;
        let progress = |_| {
            let now_ms = link.hub.clock.wall_ms();
            if now_ms >= alive_ms.get() + KEEPALIVE_MS && !has_begun.get() {
                alive_ms.set(now_ms);
                return Link { ..link }.write_all(b"\n");
            }
            link.check()
        };

        let sink = Prefixed {
            prefix: format!("$EOF:{mark}\r\n"),
            link: self,
            has_begun: &has_begun,
        };
        let options = SaveOptions {
            pace: SavePace::Background,
            node: None,
            progress: &progress,
        };
        let recipient = match self.receiver.is_replica {
            true => Recipient::Replica(self.receiver.version),
            false => Recipient::Client(self.receiver.version),
        };
        let saved = write_snapshot(self.hub, sink, recipient, options)?;

        // A slot is left out while the node has no lease, too.
        if !needed.is_subset(&saved.slots) {
            return Err(io::Error::other(
                "this node has not served all its slots during the snapshot",
            ));
        }
        self.write_all(mark.as_bytes())
    }

    fn check(self) -> io::Result<()> {
        let client = &self.receiver.client;
        let is_open = !client.is_killed() && self.hub.clients.get(client.id).is_some();
        if is_open && !self.is_stopping.load(Ordering::Acquire) {
            Ok(())
        } else {
            Err(io::Error::other("the connection is closed"))
        }
    }

    fn wait_until(self, is_met: impl Fn() -> bool, limit_ms: u64) -> io::Result<()> {
        let until_ms = self.hub.clock.wall_ms().saturating_add(limit_ms);
        while !is_met() {
            self.check()?;
            if self.hub.clock.wall_ms() > until_ms {
                return Err(io::Error::other("the client has stopped reading"));
            }
            thread::sleep(POLL);
        }
        Ok(())
    }
}

impl Write for Link<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let client = &self.receiver.client;
        let frame = &bytes[..bytes.len().min(UNSENT_MAX_BYTES)];
        self.wait_until(
            || client.unsent_bytes() <= UNSENT_MAX_BYTES as u64,
            TIMEOUT_MS,
        )?;
        client.push(
            Bytes::copy_from_slice(frame),
            OutputBufferLimit::default(),
            self.hub.clock.unix_time(),
        );
        self.check().map(|()| frame.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A REPLCONF GETACK that was sent for WAIT.
#[derive(Clone, Copy, Default)]
struct AckRequest {
    ticket: u64,
    /// The offset at which the replica has the writes of this ticket.
    offset: u64,
}

/// The commands after the snapshot, in rounds. A round has all changes from before its start.
struct ChangeStream<'a> {
    link: Link<'a>,
    changed: ChangedKeys<'a>,
    /// The slots of the snapshot.
    slots: SlotSet,
    /// The version of the function libraries that the replica has.
    functions: u64,
    /// Commands that are not sent yet.
    commands: Reply,
    updates: UpdateCommands,
    /// Unix ms of the last heartbeat.
    alive_ms: u64,
    request: AckRequest,
}

impl ChangeStream<'_> {
    fn run(mut self) -> io::Result<()> {
        let hub = self.link.hub;
        loop {
            let ticket = hub.persistence.replica_feed.last_ticket();
            let messages = hub.persistence.replica_feed.take_messages();
            let mut is_idle = messages.commands.is_empty();
            for shard in 0..hub.keyspace.shards() {
                is_idle &= self.send_keys(shard)? == 0;
            }
            if hub.cluster.router.served() != self.slots {
                return Err(io::Error::other("the slots of this node have changed"));
            }
            if std::mem::replace(&mut self.functions, hub.scripting.functions.version())
                != self.functions
            {
                let libraries = hub.scripting.functions.current();
                let payload =
                    function_dump::write(libraries.iter().map(|library| &*library.source));
                push_command(
                    &mut self.commands,
                    &[b"FUNCTION", b"RESTORE", &payload, b"FLUSH"],
                );
            }
            // A subscriber may read the keys that were written before its message.
            self.commands.raw(&messages.commands);
            if messages.dropped > 0 {
                let peer = &self.link.receiver.client.peer;
                tracing::warn!(
                    "the replica {peer} lags, and misses {} published messages",
                    messages.dropped
                );
            }
            self.send_commands()?;
            self.confirm_tickets(ticket)?;
            if is_idle {
                thread::sleep(IDLE_POLL);
            }
        }
    }

    /// Sends the changed keys of a shard, and returns their number.
    fn send_keys(&mut self, shard: usize) -> io::Result<usize> {
        let hub = self.link.hub;
        let lost = |_: ChangesLost| {
            io::Error::other(
                "a database was flushed, or the changes exceed client-output-buffer-limit",
            )
        };
        let mut changes = self.changed.take(shard).map_err(lost)?;
        let mut count = 0;
        while !changes.is_empty() {
            let began_ns = hub.clock.mono_ns();
            let keys = changes
                .read(self.link.receiver.version.dialect(), hub.clock.wall_ms())
                .map_err(lost)?;
            let took_ns = hub.clock.mono_ns() - began_ns;
            let is_reserved = keys.is_empty();
            count += keys.len();
            for key in keys {
                self.push_change(key)?;
            }
            self.send_commands()?;
            if is_reserved {
                thread::sleep(IDLE_POLL);
            } else if took_ns > LONG_STEP_NS {
                thread::sleep(Duration::from_nanos(took_ns * PAUSE_PER_LONG_STEP));
            }
        }
        Ok(count)
    }

    fn push_change(&mut self, key: ChangedKey) -> io::Result<()> {
        if has_field_ttls(&key.update) {
            let mut keys = FieldTtlKeys::default();
            keys.add(&key.name);
            let Link { hub, receiver, .. } = self.link;
            hub.persistence.check_version(
                receiver.version,
                &keys,
                &hub.config.load(),
                hub.clock.unix_time(),
            )?;
        }

        self.updates.push(key, &mut self.commands);
        Ok(())
    }

    /// Confirms the last request if it is answered, and then makes the next. All writes of `ticket`
    /// must have been sent.
    fn confirm_tickets(&mut self, ticket: u64) -> io::Result<()> {
        let Link { hub, receiver, .. } = self.link;
        if receiver.acked_offset.load(Ordering::Relaxed) < self.request.offset {
            return Ok(());
        }
        hub.persistence.replica_feed.confirm(self.request.ticket);
        if ticket == self.request.ticket {
            return Ok(());
        }
        self.request = AckRequest {
            ticket,
            offset: receiver.sent_offset.load(Ordering::Relaxed),
        };
        push_command(&mut self.commands, &[b"REPLCONF", b"GETACK", b"*"]);
        self.send_commands()
    }

    /// Sends the commands, with a heartbeat if it is time for one.
    fn send_commands(&mut self) -> io::Result<()> {
        self.link.check()?;
        let now_ms = self.link.hub.clock.wall_ms();
        if now_ms >= self.alive_ms + KEEPALIVE_MS {
            self.alive_ms = now_ms;
            push_command(&mut self.commands, &[b"PING"]);
        }

        let sent_offset = &self.link.receiver.sent_offset;
        sent_offset.fetch_add(self.commands.pending_bytes() as u64, Ordering::Relaxed);
        // A long value is a slice of its own, which is not copied as a whole again.
        while !self.commands.is_empty() {
            let mut first = [IoSlice::new(&[])];
            self.commands.slices(&mut first);
            let sent = self.link.write(&first[0])?;
            self.commands.advance(sent);
        }
        Ok(())
    }
}

/// Writes a line before the first byte of a snapshot.
struct Prefixed<'a> {
    prefix: String,
    link: Link<'a>,
    has_begun: &'a Cell<bool>,
}

impl Write for Prefixed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.has_begun.replace(true) {
            self.link.write_all(self.prefix.as_bytes())?;
        }
        self.link.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A text of 40 characters that no data has.
fn random_mark() -> String {
    let mut rng = Rng::from_entropy();
    (0..5)
        .map(|_| format!("{:08x}", rng.next_u64() as u32))
        .collect()
}
