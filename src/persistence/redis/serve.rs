//! Sends a snapshot to a client that has sent SYNC or PSYNC, and then the changes if the client is a replica.
//!
//! A change travels as RESTORE or DEL with the key's current state. So the replica converges within milliseconds, but
//! does not see transactions as a whole. The connection closes if changes cannot be sent this way, as after FLUSHALL.
//! Redis then asks for a new snapshot.

use std::cell::Cell;
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use bytes::Bytes;

use crate::base::rng::Rng;
use crate::cluster::slot_set::SlotSet;
use crate::hub::Hub;
use crate::hub::clients::OutputBufferLimit;
use crate::hub::persistence::{SavePace, SnapshotReceiver};
use crate::persistence::save::{SaveOptions, write_snapshot};
use crate::rdb::{function_dump, value_dump};
use crate::resp::reply::{Proto, Reply};
use crate::store::capture::changed_keys::{ChangedKey, ChangedKeys};

/// Unsent bytes above which this thread waits for the client. It is also the longest frame.
const UNSENT_MAX_BYTES: usize = 256 * 1024;
/// Longest wait for a client that does not read or load, as `repl-timeout` in Redis.
const TIMEOUT_MS: u64 = 60_000;
/// Time between two heartbeats.
const KEEPALIVE_MS: u64 = 1_000;
const POLL: Duration = Duration::from_millis(1);
/// Pause if no key has changed.
const IDLE_POLL: Duration = Duration::from_millis(5);
/// A step that takes longer, for a large value, is followed by a pause of [`PAUSE_PER_LONG_STEP`] times its length.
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

/// Serves a receiver until it has its snapshot, or as a replica until its connection or the server ends.
pub fn send_snapshot(hub: &Hub, receiver: &SnapshotReceiver, is_stopping: &AtomicBool) {
    let peer = &receiver.client.peer;
    tracing::info!("sending a snapshot to {peer}");
    if let Err(error) = (Link { hub, receiver, is_stopping }).run() {
        tracing::info!("replication to {peer} has ended: {error}");
        receiver.client.kill();
    }
    hub.persistence.status().receivers.retain(|other| other.client.id != receiver.client.id);
}

impl Link<'_> {
    fn run(self) -> io::Result<()> {
        if !self.receiver.is_replica {
            return self.send_snapshot();
        }
        let config = self.hub.config.load();
        let router = &self.hub.cluster.router;
        let max_bytes = Some(config.client_output_buffer_limit.replica.hard_bytes).filter(|bytes| *bytes > 0);
        let max_bytes = max_bytes.unwrap_or(CHANGED_MAX_BYTES) as usize;
        let changed = ChangedKeys::begin(&self.hub.keyspace, config.databases as usize, max_bytes);
        let slots = router.served();
        let functions = self.hub.scripting.functions.version();
        self.send_snapshot()?;
        // Redis finds the end mark only at the end of a read, so no change may follow before it has loaded.
        self.wait_until(|| self.receiver.is_online.load(Ordering::Acquire), u64::MAX)?;
        self.send_changes(&changed, &slots, functions)
    }

    fn send_snapshot(mut self) -> io::Result<()> {
        let mut rng = Rng::from_entropy();
        let mark: String = (0..5).map(|_| format!("{:08x}", rng.next_u64() as u32)).collect();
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
        let sink = Prefixed { prefix: Some(format!("$EOF:{mark}\r\n")), link: self, has_begun: &has_begun };
        write_snapshot(
            self.hub,
            sink,
            SaveOptions { pace: SavePace::Background, node: None, progress: &progress },
        )?;
        self.write_all(mark.as_bytes())
    }

    fn send_changes(self, changed: &ChangedKeys<'_>, slots: &SlotSet, mut functions: u64) -> io::Result<()> {
        let hub = self.hub;
        let mut commands = Reply::new(Proto::Resp2);
        let mut db = None;
        let mut alive_ms = 0;
        loop {
            self.check()?;
            if hub.cluster.router.served() != *slots {
                return Err(io::Error::other("the slots of this node have changed"));
            }
            let now_ms = hub.clock.wall_ms();
            let mut is_idle = true;
            for shard in 0..hub.keyspace.shards() {
                let began_ns = hub.clock.mono_ns();
                let keys = changed.take(shard, now_ms).map_err(|_| {
                    io::Error::other(
                        "a database was flushed, or the changed keys exceed client-output-buffer-limit",
                    )
                })?;
                let took_ns = hub.clock.mono_ns() - began_ns;
                is_idle &= keys.is_empty();
                for key in keys {
                    push_change(&mut commands, &mut db, key);
                }
                self.send_commands(&mut commands)?;
                if took_ns > LONG_STEP_NS {
                    thread::sleep(Duration::from_nanos(took_ns * PAUSE_PER_LONG_STEP));
                }
            }
            let libraries = hub.scripting.functions.current();
            if std::mem::replace(&mut functions, libraries.version()) != functions {
                let payload = function_dump::write(libraries.iter().map(|library| &*library.source));
                push_command(&mut commands, &[b"FUNCTION", b"RESTORE", &payload, b"FLUSH"]);
            }
            if now_ms >= alive_ms + KEEPALIVE_MS {
                alive_ms = now_ms;
                push_command(&mut commands, &[b"PING"]);
            }
            self.send_commands(&mut commands)?;
            if is_idle {
                thread::sleep(IDLE_POLL);
            }
        }
    }

    fn send_commands(mut self, commands: &mut Reply) -> io::Result<()> {
        let mut bytes = Vec::new();
        commands.take_into(&mut bytes);
        self.receiver.sent_offset.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.write_all(&bytes)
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
        self.wait_until(|| client.unsent_bytes() <= UNSENT_MAX_BYTES as u64, TIMEOUT_MS)?;
        client.push(Bytes::copy_from_slice(frame), OutputBufferLimit::default(), self.hub.clock.wall_ms());
        self.check().map(|()| frame.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes a line before the first byte of a snapshot.
struct Prefixed<'a> {
    prefix: Option<String>,
    link: Link<'a>,
    has_begun: &'a Cell<bool>,
}

impl Write for Prefixed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.has_begun.set(true);
        if let Some(prefix) = self.prefix.take() {
            self.link.write_all(prefix.as_bytes())?;
        }
        self.link.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn push_command(commands: &mut Reply, words: &[&[u8]]) {
    commands.array(words.len());
    for word in words {
        commands.bulk(word);
    }
}

fn push_change(commands: &mut Reply, selected: &mut Option<usize>, mut key: ChangedKey) {
    if selected.replace(key.db) != Some(key.db) {
        push_command(commands, &[b"SELECT", key.db.to_string().as_bytes()]);
    }
    if key.value.is_empty() {
        return push_command(commands, &[b"DEL", &key.name]);
    }
    value_dump::close_body(&mut key.value);
    let expires_at_ms = key.expires_at_ms.unwrap_or(0).to_string();
    push_command(
        commands,
        &[b"RESTORE", &key.name, expires_at_ms.as_bytes(), &key.value, b"REPLACE", b"ABSTTL"],
    );
}
