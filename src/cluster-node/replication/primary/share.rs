//! The streams of one worker's share of the shards, with their links.
//!
//! A share *rests* when its streams are open, and their replicas have had every sealed changeset
//! for a while. It is then checked less often, and the control thread does not look at it.
//!
//! The streams run on a clock of their own, which stops while their worker is in a long command.
//! Acknowledgements wait unread in that time, and that is no fault of the replicas.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::Notify;

use super::Totals;
use super::backlog::{Backlog, LeftShards};
use crate::replication::changesets::{Acknowledgement, MessageHeader};
use crate::replication::lag::SealHistory;
use crate::replication::stream::{MESSAGE_BYTES, ShareTime, Stream};
use crate::rpc::message::{self, SendTime};
use crate::rpc::numbers::ChangesetId;
use crate::transport::noise::DisconnectReason;
use crate::transport::peer_error::PeerError;
use crate::transport::stream_link::StreamLink;
use larder_base::clock::RunTime;
use larder_base::slot::Slot;
use larder_cluster_rules::id::NodeId;
use larder_hub::Hub;
use larder_store::keyspace::Keyspace;
use larder_store::replication::changeset::ChangesetNumber;
use larder_store::replication::incoming::LostKey;
use larder_store::shard_set::ShardSet;

/// Time between two checks of a share that does not rest.
const ACTIVE_CHECK: Duration = Duration::from_millis(50);
/// The same while it rests.
pub(crate) const RESTING_CHECK: Duration = Duration::from_secs(1);
/// Acknowledgements of one link that a turn handles, so that no replica can keep the worker.
const ACKNOWLEDGEMENTS_PER_TURN: usize = 16;

/// The streams and the backlog of one share; see the module.
pub(crate) struct Share {
    pub(super) hub: Arc<Hub>,
    pub(super) totals: Arc<Totals>,
    /// Also the number of its worker.
    pub(super) number: usize,
    streams: Vec<LinkedStream>,
    /// For each shard, the first changeset that is not sealed. It stays at
    /// [`ChangesetNumber::START`] in other shares, so their streams find nothing to send.
    pub(super) first_unsealed: Vec<ChangesetNumber>,
    pub(super) backlogs: Vec<Backlog>,
    /// Shards with sealed changesets that a replica may need.
    pub(super) unreleased: ShardSet,
    pub(super) history: SealHistory,
    pub(super) is_lagging: bool,
    /// A changeset was sealed since the last check.
    pub(super) has_sealed: bool,
    is_active: bool,
    /// Somebody waits for [`Totals::progress`].
    reports_progress: bool,
    clock: ShareClock,
}

/// The stream to one replica.
struct LinkedStream {
    to: NodeId,
    stream: Stream,
    /// It lasts from one attachment to the next, unless it fails.
    link: Option<StreamLink>,
    /// The link's socket wakes the worker's thread.
    is_registered: bool,
    /// Tells the control thread that the stream has closed.
    closed: Arc<Notify>,
}

/// The node's run time, without the time by which the worker was late for its checks.
struct ShareClock {
    /// The clock stops at this run time, until the next check.
    due: RunTime,
    stood_still: Duration,
}

/// How far a replica is behind in a share.
pub(super) struct Delay {
    /// Time without progress.
    pub(super) silence: Duration,
    /// See [`Stream::measure_lag_of_replica`].
    pub(super) lag: Duration,
}

impl Share {
    pub(super) fn new(hub: Arc<Hub>, totals: Arc<Totals>, number: usize) -> Self {
        let shards = hub.keyspace.shards();
        Self {
            totals,
            number,
            streams: Vec::new(),
            first_unsealed: vec![ChangesetNumber::START; shards],
            backlogs: vec![Backlog::default(); shards],
            unreleased: ShardSet::EMPTY,
            history: SealHistory::default(),
            is_lagging: false,
            has_sealed: false,
            is_active: false,
            reports_progress: false,
            clock: ShareClock {
                due: hub.run_time(),
                stood_still: Duration::ZERO,
            },
            hub,
        }
    }

    fn share_time(&self) -> ShareTime {
        ShareTime(self.hub.run_time().min(self.clock.due) - self.clock.stood_still)
    }

    pub(super) fn wake_worker(&self) {
        self.hub.keyspace.log_signals.of_reader(self.number).wake();
    }

    pub(super) fn streams(&self) -> impl Iterator<Item = &Stream> {
        self.streams.iter().map(|linked| &linked.stream)
    }

    fn linked(&mut self, to: NodeId) -> Option<&mut LinkedStream> {
        self.streams.iter_mut().find(|linked| linked.to == to)
    }

    pub(super) fn stream(&self, to: NodeId) -> Option<&Stream> {
        let linked = self.streams.iter().find(|linked| linked.to == to)?;
        Some(&linked.stream)
    }

    /// Changes the stream to a replica from another thread, and lets the worker act on that.
    pub(super) fn change_stream(&mut self, to: NodeId, change: impl FnOnce(&mut Stream)) {
        if let Some(linked) = self.linked(to) {
            change(&mut linked.stream);
            self.publish_progress();
            self.wake_worker();
        }
    }

    pub(super) fn add_stream(&mut self, to: NodeId, closed: Arc<Notify>) {
        self.streams.push(LinkedStream {
            to,
            stream: Stream::new(self.first_unsealed.len(), self.share_time()),
            link: None,
            is_registered: false,
            closed,
        });
        self.wake_worker();
    }

    pub(super) fn remove_stream(&mut self, to: NodeId) {
        self.streams.retain(|linked| linked.to != to);
        self.wake_worker();
    }

    pub(super) fn has_link(&self, to: NodeId) -> bool {
        let is_linked = |linked: &LinkedStream| linked.to == to && linked.link.is_some();
        self.streams.iter().any(is_linked)
    }

    pub(super) fn set_link(&mut self, to: NodeId, link: StreamLink) {
        if let Some(linked) = self.linked(to) {
            linked.link = Some(link);
            linked.is_registered = false;
        }
    }

    pub(super) fn disconnect(&mut self, to: NodeId) {
        if let Some(linked) = self.linked(to) {
            linked.disconnect(&DisconnectReason::SecretChanged);
        }
    }

    /// Call it when another thread continues as this share's worker.
    pub(crate) fn move_links(&mut self) {
        for linked in &mut self.streams {
            linked.is_registered = false;
        }
    }

    pub(super) fn report_next_progress(&mut self) {
        self.reports_progress = true;
    }

    /// How far a replica is behind; `None` while it is not the replica's turn.
    pub(super) fn measure_delay(&mut self, to: NodeId) -> Option<Delay> {
        let now = self.share_time();
        let linked = self.streams.iter_mut().find(|linked| linked.to == to)?;
        let stream = &mut linked.stream;
        let lag = stream.measure_lag_of_replica(&self.first_unsealed, now);

        // A replica that has everything cannot make progress, and must not count as stalled for
        // that.
        if !self.is_active || !stream.awaits_replica() {
            stream.progress_at = now;
            return None;
        }
        let silence = now.since(stream.progress_at);
        Some(Delay { silence, lag })
    }

    /// The longest wait for an acknowledgement of a replica since the last call.
    pub(super) fn take_longest_wait(&mut self, to: NodeId) -> Duration {
        self.linked(to).map_or(Duration::ZERO, |linked| {
            std::mem::take(&mut linked.stream.longest_wait)
        })
    }

    /// Age of the oldest change that a replica has not applied.
    pub(super) fn measure_lag(&mut self) -> Duration {
        let now = self.share_time();
        let streams = self.streams.iter_mut();
        let lags = streams.map(|linked| linked.stream.measure_lag(&self.first_unsealed, now));
        lags.max().unwrap_or_default()
    }

    /// Handles the acknowledgements that have arrived. Returns whether more may wait.
    pub(crate) fn receive(&mut self, cx: &mut Context<'_>) -> bool {
        let now = self.share_time();
        let mut has_more = false;
        for linked in &mut self.streams {
            match linked.receive(&self.hub, now, cx) {
                Ok(is_cut_short) => has_more |= is_cut_short,
                Err(end) => linked.disconnect(&end),
            }
        }
        has_more
    }

    /// Sends one message on each stream that has changes and room for them. Returns whether more
    /// may be left. `payload` is a buffer for reuse.
    pub(crate) fn send(
        &mut self,
        cx: &mut Context<'_>,
        payload: &mut Vec<u8>,
        left: &mut LeftShards,
    ) -> bool {
        let now = self.share_time();
        let mut shards = self.unreleased.without(left.locked);
        let mut has_more = false;
        for linked in &mut self.streams {
            let mut send = || -> Result<(), DisconnectReason> {
                let LinkedStream { stream, link, .. } = &mut *linked;
                let Some(link) = link else { return Ok(()) };
                // Changes stay in the log, which is bounded, until the socket has room.
                if link.poll_flush(cx)?.is_pending() {
                    return Ok(());
                }

                let keyspace = &self.hub.keyspace;
                let first_unsealed = &self.first_unsealed;
                let sequence = stream.next_sequence;
                if let Some(attachment) = stream.attachment
                    && stream.next_message(keyspace, first_unsealed, &mut shards, now, payload)
                {
                    let header = MessageHeader {
                        attachment,
                        sequence,
                        sent: SendTime::now(&self.hub.clock),
                        known_missing: stream.known_missing,
                        dictionary: stream.dictionary,
                        oldest_age_ms: stream.oldest_age_ms(&self.hub, now),
                    };
                    link.enqueue(&message::encode(&header, payload))?;
                    has_more |= link.poll_flush(cx)?.is_ready() && payload.len() >= MESSAGE_BYTES;
                }
                Ok(())
            };

            if let Err(end) = send() {
                linked.disconnect(&end);
            } else if linked.stream.lost_shard.is_some() {
                linked.closed.notify_one();
            }
        }

        left.locked |= self.unreleased.without(shards);
        has_more
    }

    /// Reports the changesets that replicas have applied, which releases the replies that wait.
    pub(crate) fn publish_progress(&mut self) {
        let mut has_progress = false;
        for linked in &mut self.streams {
            for ChangesetId { shard, number } in linked.stream.take_applied() {
                let replication = &self.hub.replication;
                replication.record_applied(linked.to, shard, number);
                has_progress = true;
            }
        }
        if has_progress && std::mem::take(&mut self.reports_progress) {
            self.totals.progress.notify_waiters();
        }
    }

    /// Ends the links whose acknowledgements are overdue, and the activity of a share without work.
    pub(crate) fn check(&mut self) {
        let now = self.share_time();
        for linked in &mut self.streams {
            if linked.stream.is_overdue(now) {
                linked.disconnect(&PeerError::Unresponsive.into());
            }
        }

        if !std::mem::take(&mut self.has_sealed) && !self.has_work() {
            self.set_active(false);
        }
    }

    /// Ends the rest if there is work. Returns the time between two checks; `None` if there is
    /// nothing to check.
    pub(crate) fn update_activity(&mut self) -> Option<Duration> {
        if !self.is_active && (self.has_sealed || self.has_work()) {
            // The time of a rest is no stall of a replica.
            let now = self.share_time();
            for linked in &mut self.streams {
                linked.stream.progress_at = now;
            }
            self.set_active(true);
        }

        if self.is_active {
            Some(ACTIVE_CHECK)
        } else {
            (!self.streams.is_empty()).then_some(RESTING_CHECK)
        }
    }

    /// Lets the clock run until the next check, which the worker plans after `period`.
    pub(crate) fn expect_check(&mut self, period: Duration) {
        let run_time = self.hub.run_time();
        self.clock.stood_still += run_time.since(self.clock.due);
        // Timers are always a little late.
        self.clock.due = run_time + period + ACTIVE_CHECK;
    }

    fn has_work(&self) -> bool {
        let is_broken = |stream: &Stream| !stream.is_open() || stream.lacks_slots();
        !self.unreleased.is_empty() || self.is_lagging || self.streams().any(is_broken)
    }

    fn set_active(&mut self, is_active: bool) {
        if std::mem::replace(&mut self.is_active, is_active) == is_active {
            return;
        }
        let count = &self.totals.active_shares;
        self.totals.is_active.send_if_modified(|is_any_active| {
            if is_active {
                count.fetch_add(1, Ordering::Relaxed);
            } else {
                count.fetch_sub(1, Ordering::Relaxed);
            }
            let is_now_active = count.load(Ordering::Relaxed) > 0;
            std::mem::replace(is_any_active, is_now_active) != is_now_active
        });
    }
}

impl LinkedStream {
    /// Ends the link and the stream. The control thread attaches the replica anew.
    fn disconnect(&mut self, end: &DisconnectReason) {
        tracing::debug!("the stream to node {} has ended: {end}", self.to.short());
        self.link = None;
        self.stream.close();
        self.closed.notify_one();
    }

    /// Handles some acknowledgements. Returns whether more may wait.
    fn receive(
        &mut self,
        hub: &Hub,
        now: ShareTime,
        cx: &mut Context<'_>,
    ) -> Result<bool, DisconnectReason> {
        if !self.is_registered
            && let Some(link) = self.link.take()
        {
            self.link = Some(link.move_to_this_thread()?);
            self.is_registered = true;
        }

        for _ in 0..ACKNOWLEDGEMENTS_PER_TURN {
            let received = self.link.as_mut().map(|link| link.poll_receive(cx));
            let Some(Poll::Ready(body)) = received else {
                return Ok(false);
            };
            let acknowledgement = Acknowledgement::decode(&body?).ok_or(PeerError::Undecodable)?;
            self.acknowledge(hub, &acknowledgement, now);
        }
        Ok(true)
    }

    fn acknowledge(&mut self, hub: &Hub, acknowledgement: &Acknowledgement, now: ShareTime) {
        let stream = &mut self.stream;
        // A later stream numbers its messages from 0 again, so this would acknowledge messages that
        // have not arrived.
        if stream.attachment != Some(acknowledgement.attachment) {
            return;
        }

        // The replica repeats its lost keys until a message confirms them, and each must be sent
        // only once. The messages do not count as applied before these keys have arrived.
        let first = acknowledgement.first_missing;
        let known = stream.known_missing.saturating_sub(first) as usize;
        for lost in acknowledgement.missing.iter().skip(known) {
            if let Some(repair) = log_lost_key(&hub.keyspace, lost) {
                stream.note_repair(repair);
            }
        }
        let end = first.saturating_add(acknowledgement.missing.len() as u64);
        stream.known_missing = stream.known_missing.max(end);

        stream.replica_dictionary = acknowledgement.dictionary;

        let ledger = &hub.keyspace.ledger;
        ledger.add_pressure(
            acknowledgement.pressure_bytes,
            acknowledgement.spared_age_ms,
        );
        stream.has_pressure = acknowledgement.pressure_bytes > 0;
        // Clients must be refused before the replies that wait for these messages make them send
        // more.
        hub.replication.set_full(self.to, acknowledgement.is_full);

        if acknowledgement.is_refused {
            // The replica may have ended copies. The next attachment shows which.
            stream.close();
            self.closed.notify_one();
        } else {
            stream.record_applied(acknowledgement.messages, now);
        }
    }
}

/// Logs a key that a replica has lost as a whole, and returns the changeset that has it. `None` if
/// its slot does not exist.
pub(super) fn log_lost_key(keyspace: &Keyspace, lost: &LostKey) -> Option<ChangesetId> {
    let slot = Slot::new(lost.slot)?;
    let key = keyspace.map_of_slot(slot).key(&lost.name);

    let mut guard = keyspace.lock(key.shard);
    guard.log_key(&key);
    let number = guard.log_position().unwrap_or_default();
    drop(guard);

    // The replies to earlier writes wait for it.
    keyspace.log_signals.hurry(key.shard);
    Some(ChangesetId {
        shard: key.shard as u8,
        number,
    })
}
