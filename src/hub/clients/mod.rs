//! Connected clients: their metadata, and the means by which other threads reach them.
//!
//! A [`Client`] is the shared part of a connection: atomics written by its owner, an
//! [outbox](Client::push) for frames from other threads, and signals that wake the owning task.
//! Socket and session belong to the connection's task alone.
//!
//! Bound: an outbox never exceeds the output buffer limit of its client's class; a push beyond it
//! disconnects the client. Locks here are leaves: no lock of another module is taken while one is
//! held. The list of monitors is locked before their outboxes, and those before the lent values.
//!
//! - [`blocked`]: clients that wait in blocking commands
//! - `registry`: all connected clients, MONITOR and CLIENT PAUSE
//! - `memory`: the memory of each client, and the sum
//! - `lent_values`: values and messages that clients share
//! - [`outbox`]: frames queued for one client
//! - [`encoded_message`]: a message for many clients
//! - [`sleepers`]: clients that wait for an event on this node
//! - [`wake_queue`]: wakes many clients in small steps
//! - [`write_order`]: the order of writes after a stall

pub mod blocked;
pub(crate) mod encoded_message;
mod lent_values;
pub(crate) mod memory;
pub(crate) mod outbox;
mod registry;
pub mod sleepers;
pub(crate) mod wake_queue;
pub mod write_order;

use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicI32, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering,
};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;

use crate::clients::encoded_message::EncodedMessage;
use crate::clients::lent_values::LentValues;
pub use crate::clients::outbox::{EnqueueOutcome, OutputBufferLimit};
use crate::clients::outbox::{Frame, Outbox};
pub use crate::clients::registry::{Clients, PauseKind};
use crate::stats::workers::Count;
use larder_base::clock::UnixTime;
use larder_base::limits::SHARED_REPLY_MIN;
use larder_base::lock::Mutex;
use larder_config::types;

/// Bits of [`Client::flags`].
pub mod flag {
    /// Receives every command that the server executes (MONITOR).
    pub const MONITOR: u32 = 1 << 0;
    /// Exempt from client eviction (`CLIENT NO-EVICT`).
    pub const NO_EVICT: u32 = 1 << 1;
    /// Its reads do not count as access to a key (`CLIENT NO-TOUCH`).
    pub const NO_TOUCH: u32 = 1 << 2;
    pub const MULTI: u32 = 1 << 3;
    /// A watched key has changed, so EXEC fails.
    pub const DIRTY_WATCH: u32 = 1 << 4;
    /// Blocked by a command or by CLIENT PAUSE.
    pub const BLOCKED: u32 = 1 << 5;
    /// Closes after its replies are written.
    pub const CLOSING: u32 = 1 << 6;
    /// Connected through a unix socket.
    pub const UNIX: u32 = 1 << 7;
    /// Subscribed to at least one channel or pattern, so the pub/sub output buffer limit applies.
    pub const PUBSUB: u32 = 1 << 8;
    /// Connected to the gateway port.
    pub const GATEWAY: u32 = 1 << 9;
    /// Client tracking is on (`CLIENT TRACKING`).
    pub const TRACKING: u32 = 1 << 10;
    /// The client that receives its redirected invalidations has disconnected.
    pub const TRACKING_BROKEN: u32 = 1 << 11;
    /// Broadcasting mode: tracks prefixes, not single keys.
    pub const TRACKING_BCAST: u32 = 1 << 12;
    /// Gets no invalidations for its own changes.
    pub const TRACKING_NOLOOP: u32 = 1 << 13;
    /// Needs a password, and has never sent it.
    pub const AWAITS_AUTH: u32 = 1 << 14;
    /// The TLS handshake has not ended.
    pub const HANDSHAKE: u32 = 1 << 15;
    /// One of these marks a client that has not proved anything yet.
    pub(crate) const STRANGER: u32 = AWAITS_AUTH | HANDSHAKE;
    /// Connected to `admin-port`.
    pub const ADMIN_PORT: u32 = 1 << 16;
    /// Its user may not read all keys, so broadcasting mode must not name all.
    pub const READS_SOME_KEYS: u32 = 1 << 17;
    /// A link from a node's gateway. It has proved the cluster's secret, and has no user.
    pub const LINK: u32 = 1 << 18;
    /// Repeats the commands of another server, which decides when keys expire
    /// (`CLIENT IMPORT-SOURCE`).
    pub const IMPORT_SOURCE: u32 = 1 << 19;
    /// Connected to `sentinel-port`.
    pub const SENTINEL_PORT: u32 = 1 << 20;
    /// Follows redirects for database slots, so it may select a database on the client port
    /// (`CLIENT CAPA databases`).
    pub const KNOWS_DATABASES: u32 = 1 << 21;
    /// `evicted_clients` has counted the client.
    pub(super) const EVICTED: u32 = 1 << 22;
    /// Awaits the long reply of a write, which may be the only copy of what it has removed.
    pub const AWAITS_REMOVED: u32 = 1 << 23;
    /// Has been sent a long message, so its unsent output may keep such messages alive.
    pub(super) const GOT_LONG_MESSAGE: u32 = 1 << 24;
    /// No key is evicted for unread messages, nor for anyone who lacks the password.
    pub(crate) const LASTING_BUFFERS: u32 = PUBSUB | MONITOR | STRANGER;
}

/// Bits of [`Client::take_signals`]: reasons for waking the owning task.
pub mod signal {
    /// Close immediately and drop unwritten replies.
    pub const KILL: u32 = 1 << 0;
    /// The outbox has frames.
    pub const OUTBOX: u32 = 1 << 1;
    /// The server is shutting down: close after the current requests.
    pub const DRAIN: u32 = 1 << 2;
    /// The reason for the wait may have ended; check again.
    pub const RESUME: u32 = 1 << 3;
    /// Set together with KILL: the output buffer limit was exceeded.
    pub const OVERFLOW: u32 = 1 << 4;
    /// The client was idle for too long: close unless it waits for the server.
    pub const IDLE: u32 = 1 << 5;
    /// Read no further request, and close after the replies to the present ones.
    pub const CLOSE: u32 = 1 << 6;
}

/// [`Client::last_command`] before the first command.
pub const NO_COMMAND: u32 = u32::MAX;

/// Names that a client gives itself. They have no spaces or control characters and may be empty.
#[derive(Clone, Debug, Default)]
pub struct Labels {
    /// CLIENT SETNAME.
    pub name: String,
    /// CLIENT SETINFO LIB-NAME.
    pub library: String,
    /// CLIENT SETINFO LIB-VER.
    pub library_version: String,
    /// The authenticated user.
    pub user: String,
    /// On a link, the client that the gateway has named last.
    pub caller: Option<CallerLabels>,
}

/// A client of another node's gateway, for the audit log.
#[derive(Clone, Debug, Default)]
pub struct CallerLabels {
    pub user: String,
    /// `ip:port` of the client.
    pub address: String,
}

/// A new connection, as the listener knows it.
#[derive(Clone, Debug, Default)]
pub struct NewClient {
    /// `ip:port` of the peer, or `path:0` of the unix socket.
    pub peer: String,
    /// `ip:port` of this server, or `path:0`.
    pub local: String,
    pub unix: bool,
    pub worker: usize,
    /// For CLIENT LIST only.
    pub descriptor: i32,
    pub now: UnixTime,
}

/// The shared part of a connection.
#[derive(Debug, Default)]
pub struct Client {
    /// Never reused.
    pub id: u64,
    /// `ip:port` of the peer, or `path:0` of the unix socket.
    pub peer: String,
    /// `ip:port` of this server, or `path:0`.
    pub local: String,
    /// Index of the worker that serves it.
    pub worker: AtomicUsize,
    /// For CLIENT LIST only.
    pub descriptor: i32,
    pub connected_at: UnixTime,
    /// Unix time of the last call of [`Client::idle_time`] that found a new `activity`, and that
    /// value.
    active_ms: AtomicU64,
    seen_activity: AtomicU64,
    pub database: AtomicU32,
    /// 2 or 3.
    pub protocol: AtomicU8,
    /// Number of commands queued by MULTI; -1 outside of it.
    pub queued_commands: AtomicI32,
    pub watched_keys: AtomicU32,
    /// Number of subscriptions, indexed by [`SubscriptionKind`](crate::pubsub::SubscriptionKind).
    pub subscriptions: [AtomicU32; 3],
    /// Id of the client that receives its invalidations; 0 for itself.
    pub tracking_redirect: AtomicU64,
    /// Id in [`crate::tracking`]; 0 before tracking was first enabled.
    pub tracking_id: AtomicU32,
    /// Dense id of the last executed command, or [`NO_COMMAND`].
    pub last_command: AtomicU32,
    /// Length of the query buffer. As in Redis, it includes executed requests until they are freed.
    pub query_bytes: AtomicUsize,
    /// Spare capacity of the query buffer.
    pub query_free_bytes: AtomicUsize,
    /// Replies that are not written yet, without the outbox.
    pub output_bytes: AtomicUsize,
    /// The memory of their buffers.
    pub output_memory_bytes: AtomicUsize,
    /// Memory of the commands queued by MULTI.
    pub queued_bytes: AtomicUsize,
    /// Lengths of the names of its subscriptions, of its watched keys, and of the arguments of a
    /// blocked command.
    pub subscribed_bytes: AtomicUsize,
    pub watched_bytes: AtomicUsize,
    /// Size of the prefixes of CLIENT TRACKING.
    pub prefix_bytes: AtomicUsize,
    pub blocked_bytes: AtomicUsize,
    /// Requests and replies that the gateway holds for it.
    pub gateway_bytes: AtomicUsize,
    /// The values and messages that wait there, and that it shares with others.
    pub gateway_shared_bytes: AtomicUsize,
    /// Memory that it has taken for its next reply or input, and does not use yet.
    pub reserved_bytes: AtomicUsize,
    /// The names that its running KEYS has found.
    pub listed_bytes: AtomicUsize,
    /// The client's share of the sum for `maxmemory-clients`.
    counted_bytes: AtomicUsize,
    /// On a link, the part of that share for unsent replies.
    counted_reply_bytes: AtomicUsize,
    /// The part of its share that is not in flight.
    counted_lasting_bytes: AtomicUsize,
    pub net_input_bytes: Count,
    pub net_output_bytes: Count,
    /// Number of executed requests.
    pub commands: Count,
    flags: AtomicU32,
    signals: AtomicU32,
    labels: Mutex<Labels>,
    outbox: Outbox,
    /// The long messages of all clients.
    messages: LentValues,
    /// The outbox has frames, and a thread is responsible for waking the owner.
    is_wake_pending: AtomicBool,
    waker: Mutex<Option<Waker>>,
}

impl Client {
    fn new(id: u64, new: NewClient, messages: LentValues) -> Self {
        Self {
            id,
            peer: new.peer,
            local: new.local,
            worker: AtomicUsize::new(new.worker),
            descriptor: new.descriptor,
            connected_at: new.now,
            active_ms: AtomicU64::new(new.now.as_millis()),
            protocol: AtomicU8::new(2),
            queued_commands: AtomicI32::new(-1),
            last_command: AtomicU32::new(NO_COMMAND),
            flags: AtomicU32::new(if new.unix { flag::UNIX } else { 0 }),
            labels: Mutex::new(Labels {
                user: "default".to_owned(),
                ..Labels::default()
            }),
            messages,
            ..Self::default()
        }
    }

    /// A client without a socket, for tests, scripts and internal commands.
    pub fn detached(now: UnixTime) -> Arc<Self> {
        Self::detached_between(String::new(), String::new(), now)
    }

    /// As [`Self::detached`], with the addresses that the logs show.
    pub fn detached_between(peer: String, local: String, now: UnixTime) -> Arc<Self> {
        Arc::new(Self::new(
            0,
            NewClient {
                peer,
                local,
                unix: false,
                worker: 0,
                descriptor: -1,
                now,
            },
            LentValues::default(),
        ))
    }

    /// All bits of [`flag`] that are set.
    #[inline]
    pub fn flags(&self) -> u32 {
        self.flags.load(Ordering::Relaxed)
    }

    /// Whether any of `bits` is set.
    #[inline]
    pub fn has(&self, bits: u32) -> bool {
        self.flags() & bits != 0
    }

    pub fn set(&self, bits: u32, on: bool) {
        if on {
            self.flags.fetch_or(bits, Ordering::Relaxed);
        } else {
            self.flags.fetch_and(!bits, Ordering::Relaxed);
        }
    }

    /// Marks the client as evicted. Returns false if it was marked before.
    pub(crate) fn mark_evicted(&self) -> bool {
        self.flags.fetch_or(flag::EVICTED, Ordering::Relaxed) & flag::EVICTED == 0
    }

    /// A copy of the labels.
    pub fn labels(&self) -> Labels {
        self.labels.lock().clone()
    }

    /// The name of its user.
    pub fn user_name(&self) -> String {
        self.labels.lock().user.clone()
    }

    /// Changes the labels in place.
    pub fn update_labels(&self, change: impl FnOnce(&mut Labels)) {
        change(&mut self.labels.lock());
    }

    /// Sets `bits` of [`signal`] and wakes the owning task.
    pub fn signal(&self, bits: u32) {
        self.signals.fetch_or(bits, Ordering::AcqRel);
        // Waking only queues the task, so the lock is held briefly.
        if let Some(waker) = &*self.waker.lock() {
            waker.wake_by_ref();
        }
    }

    /// Disconnects the client from any thread. Unwritten replies are dropped.
    pub fn kill(&self) {
        self.signal(signal::KILL);
    }

    /// Disconnects the client because its output exceeds the limit.
    pub fn kill_for_output_limit(&self) {
        self.signal(signal::KILL | signal::OVERFLOW);
    }

    /// Whether the client is being disconnected.
    pub fn is_killed(&self) -> bool {
        self.signals.load(Ordering::Relaxed) & signal::KILL != 0
    }

    /// Time since the client last sent or received bytes, or stopped being blocked. The owning
    /// worker calls this within a second of any activity; activity since the previous call counts
    /// as present.
    pub fn idle_time(&self, now: UnixTime) -> Duration {
        let traffic = self
            .net_input_bytes
            .get()
            .wrapping_add(self.net_output_bytes.get());
        let activity = (traffic << 1) | u64::from(self.has(flag::BLOCKED));
        if self.seen_activity.load(Ordering::Acquire) == activity {
            return now.since(UnixTime::from_millis(
                self.active_ms.load(Ordering::Relaxed),
            ));
        }
        self.active_ms.store(now.as_millis(), Ordering::Relaxed);
        self.seen_activity.store(activity, Ordering::Release);
        Duration::ZERO
    }

    /// Returns and clears the signals, except KILL, which stays set. Only the task of the
    /// connection calls this.
    #[inline]
    pub fn take_signals(&self) -> u32 {
        if self.signals.load(Ordering::Relaxed) == 0 {
            return 0;
        }
        self.signals.fetch_and(signal::KILL, Ordering::AcqRel)
    }

    /// Sets the waker of the owning task. Call it before the task first waits.
    pub fn set_waker(&self, waker: Waker) {
        *self.waker.lock() = Some(waker);
    }

    /// Queues `frame`, already encoded for the client's protocol, to be written after its current
    /// replies.
    ///
    /// If the output then exceeds `limit`, the client is disconnected and the frame dropped.
    pub fn push(&self, frame: Bytes, limit: OutputBufferLimit, now: UnixTime) -> bool {
        self.push_with(|_| frame, limit, now) == PushOutcome::Queued
    }

    /// Queues a message in the client's protocol. The caller must wake the client on
    /// [`PushOutcome::NeedsWake`].
    pub fn push_message(
        &self,
        message: &EncodedMessage<'_>,
        limit: OutputBufferLimit,
        now: UnixTime,
    ) -> PushOutcome {
        self.push_without_wake(|protocol| message.frame(protocol), limit, now)
    }

    /// Queues the frame that `frame` returns for the client's protocol, and wakes the client. The
    /// protocol cannot change before the frame is queued. An empty frame has no effect.
    pub(crate) fn push_with<F: Into<Frame>>(
        &self,
        frame: impl FnOnce(u8) -> F,
        limit: OutputBufferLimit,
        now: UnixTime,
    ) -> PushOutcome {
        let pushed = self.push_without_wake(frame, limit, now);
        if pushed == PushOutcome::NeedsWake {
            self.wake_for_outbox();
            return PushOutcome::Queued;
        }
        pushed
    }

    /// [`push_with`](Self::push_with) without the wake. On [`PushOutcome::NeedsWake`] the caller
    /// must call [`Client::wake_for_outbox`], now or later.
    fn push_without_wake<F: Into<Frame>>(
        &self,
        frame: impl FnOnce(u8) -> F,
        limit: OutputBufferLimit,
        now: UnixTime,
    ) -> PushOutcome {
        if self.is_killed() {
            return PushOutcome::Disconnected;
        }

        let count = |part: Bytes| {
            // Others must not be evicted for the messages of a client that is exempt.
            if part.len() < SHARED_REPLY_MIN || self.has(flag::NO_EVICT) {
                part
            } else {
                self.set(flag::GOT_LONG_MESSAGE, true);
                self.messages.lend_orphan(part)
            }
        };
        let frame = || {
            let Frame { head, tail } = frame(self.protocol.load(Ordering::Relaxed)).into();
            Frame {
                head: count(head),
                tail: tail.map(count),
            }
        };

        match self
            .outbox
            .push(frame, self.output_bytes.load(Ordering::Relaxed), limit, now)
        {
            EnqueueOutcome::First => {
                self.signals.fetch_or(signal::OUTBOX, Ordering::AcqRel);
                let is_listed = self.is_wake_pending.swap(true, Ordering::AcqRel);
                return if is_listed {
                    PushOutcome::Queued
                } else {
                    PushOutcome::NeedsWake
                };
            }
            EnqueueOutcome::Appended => {}
            EnqueueOutcome::AboveWakeThreshold => self.signal(signal::OUTBOX),
            EnqueueOutcome::LimitExceeded => {
                self.kill_for_output_limit();
                return PushOutcome::LimitExceeded;
            }
        }
        PushOutcome::Queued
    }

    /// Wakes the owner after [`PushOutcome::NeedsWake`].
    pub(crate) fn wake_for_outbox(&self) {
        self.is_wake_pending.swap(false, Ordering::AcqRel);
        // No signal is left if the owner has already emptied the outbox.
        if self.signals.load(Ordering::Acquire) != 0 {
            self.signal(signal::OUTBOX);
        }
    }

    /// Passes all queued frames to `sink`, in order. For the owning task.
    pub fn drain_outbox(&self, sink: impl FnMut(Bytes)) {
        self.outbox.drain(sink, || {});
    }

    /// Changes the protocol to 2 or 3, for the owning task. Frames of the old protocol go to `sink`
    /// first.
    pub fn set_protocol(&self, protocol: u8, sink: impl FnMut(Bytes)) {
        self.outbox
            .drain(sink, || self.protocol.store(protocol, Ordering::Relaxed));
    }

    /// Number and bytes of the queued frames.
    pub fn outbox_len(&self) -> (usize, usize) {
        (self.outbox.frames(), self.outbox.bytes())
    }

    /// Whether `total_bytes` of output exceed `limit`. Keeps the time since the soft limit was
    /// exceeded.
    pub fn exceeds_output_limit(
        &self,
        total_bytes: u64,
        limit: OutputBufferLimit,
        now: UnixTime,
    ) -> bool {
        self.outbox.exceeds(total_bytes, limit, now)
    }

    /// Adds or removes one subscription of a kind, an index of [`Client::subscriptions`]. Returns
    /// whether the client became a subscriber or ceased to be one.
    pub(crate) fn adjust_subscriptions(&self, kind: usize, more: bool) -> bool {
        self.outbox.with_lock(|| {
            let count = &self.subscriptions[kind];
            let old = count.load(Ordering::Relaxed);
            count.store(
                if more { old + 1 } else { old.saturating_sub(1) },
                Ordering::Relaxed,
            );
            let any = self
                .subscriptions
                .iter()
                .any(|count| count.load(Ordering::Relaxed) != 0);
            let changed = self.has(flag::PUBSUB) != any;
            self.set(flag::PUBSUB, any);
            changed
        })
    }

    /// The output buffer limit of the client's class. Monitors have the limit of replicas, because
    /// that of normal clients is off by default.
    #[inline]
    pub fn output_limit(&self, limits: &types::OutputLimits) -> OutputBufferLimit {
        let class = match self.flags() {
            flags if flags & flag::PUBSUB != 0 => limits.pubsub,
            flags if flags & flag::MONITOR != 0 => limits.replica,
            _ => limits.normal,
        };
        class.into()
    }

    /// Bytes not yet written, including the outbox.
    pub fn unsent_bytes(&self) -> u64 {
        (self.output_bytes.load(Ordering::Relaxed) + self.outbox_bytes()) as u64
    }

    /// Bytes in the outbox.
    #[inline]
    pub fn outbox_bytes(&self) -> usize {
        self.outbox.bytes()
    }

    /// Drops all frames in the outbox.
    pub fn clear_outbox(&self) {
        self.drain_outbox(drop);
    }
}

/// Result of queuing a frame for a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PushOutcome {
    Queued,
    /// The frame is queued, and the caller must wake the client.
    NeedsWake,
    /// The client is disconnected or about to be.
    Disconnected,
    /// The output buffer limit was exceeded, and the client is disconnected.
    LimitExceeded,
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Client, OutputBufferLimit, flag, signal};
    use bytes::Bytes;

    use larder_base::clock::UnixTime;

    #[test]
    fn traffic_and_the_end_of_a_wait_end_idle_time() {
        let client = Client::detached(UnixTime::from_millis(1000));
        let idle_ms = |now_ms| client.idle_time(UnixTime::from_millis(now_ms)).as_millis();
        assert_eq!(idle_ms(3000), 2000);
        client.net_input_bytes.add(1);
        assert_eq!((idle_ms(4000), idle_ms(6000)), (0, 2000));
        client.net_output_bytes.add(1);
        assert_eq!((idle_ms(7000), idle_ms(8000)), (0, 1000));
        client.set(flag::BLOCKED, true);
        assert_eq!((idle_ms(9000), idle_ms(12_000)), (0, 3000));
        client.set(flag::BLOCKED, false);
        assert_eq!((idle_ms(13_000), idle_ms(14_000)), (0, 1000));
    }

    #[test]
    fn frames_past_the_hard_limit_kill() {
        let client = Client::detached(UnixTime::ZERO);
        let limit = OutputBufferLimit {
            hard_bytes: 200,
            soft_bytes: 0,
            soft_period: Duration::ZERO,
        };
        assert!(client.push(Bytes::from_static(&[b'x'; 100]), limit, UnixTime::ZERO));
        assert_eq!(client.take_signals(), signal::OUTBOX);
        assert!(!client.push(Bytes::from_static(&[b'x'; 100]), limit, UnixTime::ZERO));
        assert!(client.is_killed());
        assert_eq!(client.outbox_len(), (0, 0));
        assert!(
            !client.push(Bytes::from_static(b"x"), limit, UnixTime::ZERO),
            "a dead client takes nothing"
        );
    }
}
