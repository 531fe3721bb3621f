//! Held replies: replies to writes that wait until the replicas have the writes.
//!
//! A command marks its reply as held in `Session::replicated_writes`. All replies of its batch then
//! wait, and so does all later output of the connection, but the next requests run unless a replica
//! lags. The batch leaves when the replicas have its writes and all earlier ones of the connection.
//! So no reply overtakes another. [`larder_hub::replication`] says when the replicas have a write.
//!
//! Held replies leave only with a lease, and a batch whose lease has expired is held, too. They
//! wait for the next lease, which comes with the slot table. If this node has lost its slots, the
//! new owner may lack the writes. The connection is then closed without a reply, as it is when the
//! node gives up the wait.
//!
//! On a single server with `save`, the reply to FLUSHALL waits in the same way for a snapshot. At a
//! gateway, that to a subscription waits until the other nodes count the subscriber.
//!
//! Bounds: `client-output-high-watermark` for the output, and [`HELD_BATCHES_MAX`]. Further batches
//! join the last.

use std::collections::VecDeque;
use std::sync::Arc;

use tracing::info;

use crate::limits::HELD_BATCHES_MAX;
use larder_base::wait::WakeEvent;
use larder_command::core::context::WorkerLocal;
use larder_command::core::replicated_writes::AwaitedWrites;
use larder_command::core::session::Session;
use larder_hub::Hub;
use larder_hub::clients::Client;
use larder_hub::cluster::stalls::LeaseState;
use larder_hub::replication::Replication;
use larder_resp::output::OutputMark;
use larder_resp::reply::Reply;

/// Replies that wait for replicas, in order. They are in the connection's unsent output.
#[derive(Debug, Default)]
pub(super) struct HeldReplies(VecDeque<HeldBatch>);

/// Output from a position on, with the writes for which it waits.
#[derive(Debug)]
struct HeldBatch {
    start: OutputMark,
    awaited: AwaitedWrites,
}

/// Another node may have taken over a slot without the write for which a reply waits.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct UnknownOutcome;

/// Holds the output from `start` on, by default all, if one of its replies waits for replicas.
#[inline(always)]
pub(super) fn hold(
    held: &mut Option<Box<HeldReplies>>,
    session: &mut Session,
    start: Option<OutputMark>,
    reply: &Reply,
) {
    let Some(writes) = &mut session.replicated_writes else {
        return;
    };
    let start = start.unwrap_or_else(|| reply.start());
    // Without output, as after CLIENT REPLY OFF, the next reply waits.
    if writes.has_awaited()
        && reply.bytes_since(start) > 0
        && let Some(awaited) = writes.take_awaited()
    {
        held.get_or_insert_default().push(start, awaited);
    }
}

/// Returns how many bytes at the end of the output must still wait for replicas. The client is
/// woken when some of them can leave.
///
/// # Errors
/// The connection must close at once.
#[inline]
pub(super) fn held_bytes(
    held: &mut Option<Box<HeldReplies>>,
    worker: &WorkerLocal,
    session: &Session,
    reply: &Reply,
) -> Result<usize, UnknownOutcome> {
    let Some(replies) = held else { return Ok(0) };
    let client = &session.client;

    let start = match worker.lease_state(session) {
        LeaseState::Valid if replies.awaits_snapshot(&worker.hub, client) => {
            Ok(replies.0.front().map(|first| first.start))
        }
        LeaseState::Valid => {
            let announced = replies.announced_changes(&worker.hub, client);
            replies.release(&worker.hub.replication, client, announced)
        }
        LeaseState::Awaited => {
            worker
                .hub
                .clients
                .sleepers
                .add(WakeEvent::SlotsChanged, client);
            Ok(replies.0.front().map(|first| first.start))
        }
        LeaseState::GivenUp => Err(UnknownOutcome),
    };
    let Ok(start) = start else {
        info!(
            "closing {}: the node lost its slots or its lease before it could reply",
            client.peer
        );
        return Err(UnknownOutcome);
    };

    if start.is_none() {
        *held = None;
    }
    Ok(start.map_or(0, |start| {
        reply.bytes_since(start).min(reply.pending_bytes())
    }))
}

impl HeldReplies {
    fn push(&mut self, start: OutputMark, mut awaited: AwaitedWrites) {
        // Joining the last batch only delays its replies. Its count of failovers is the earlier
        // one, so none is missed.
        if self.0.len() >= HELD_BATCHES_MAX
            && let Some(last) = self.0.back_mut()
        {
            last.awaited.flush = awaited.flush;
            last.awaited.announcement = awaited.announcement;
            return last.awaited.writes.append(&mut awaited.writes);
        }
        // The output before an earlier batch may leave at any time, and a mark within it would then
        // be invalid.
        let start = self.0.back().map_or(start, |last| start.max(last.start));
        self.0.push_back(HeldBatch { start, awaited });
    }

    /// Whether a reply waits for the snapshot after a FLUSHALL. The client is woken at its end.
    fn awaits_snapshot(&self, hub: &Hub, client: &Arc<Client>) -> bool {
        let flush = self.0.back().map_or(0, |last| last.awaited.flush);
        if flush == 0 {
            return false;
        }
        // This comes before the test, so that no wake-up is missed.
        hub.clients.sleepers.add(WakeEvent::SaveEnded, client);
        hub.persistence.status().save.attempted_flushes < flush
    }

    /// The number of changes of subscriptions that the other nodes know. If a reply waits for more,
    /// the client is woken when it rises.
    fn announced_changes(&self, hub: &Hub, client: &Arc<Client>) -> u64 {
        let counts = &hub.pubsub.subscriber_counts;
        let awaited = self.0.back().map_or(0, |last| last.awaited.announcement);
        if counts.announced() < awaited {
            let sleepers = &hub.clients.sleepers;
            sleepers.add(WakeEvent::SubscribersAnnounced, client);
        }
        counts.announced()
    }

    /// Releases the batches whose writes all replicas have, and whose subscriptions are among the
    /// `announced` ones. Returns the start of the first one that must wait on.
    fn release(
        &mut self,
        replication: &Replication,
        client: &Arc<Client>,
        announced: u64,
    ) -> Result<Option<OutputMark>, UnknownOutcome> {
        // The first batch is the oldest, so a failover during any wait shows in its count.
        let failovers = self.0.front().map(|first| first.awaited.failovers);

        let mut start = None;
        while let Some(first) = self.0.front_mut() {
            if first.awaited.announcement > announced
                || !first.awaited.are_applied(replication, client)
            {
                start = Some(first.start);
                break;
            }
            self.0.pop_front();
        }

        // The failovers are read after the progress. Once this node has lost a slot by one, no
        // replica counts there, so all writes would count as applied.
        let has_lost_slots =
            failovers.is_some_and(|failovers| failovers != replication.failovers());
        if has_lost_slots {
            Err(UnknownOutcome)
        } else {
            Ok(start)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{HeldReplies, UnknownOutcome};
    use crate::limits::HELD_BATCHES_MAX;
    use larder_base::clock::UnixTime;
    use larder_base::slot::Slot;
    use larder_cluster_rules::id::NodeId;
    use larder_command::core::replicated_writes::ReplicatedWrites;
    use larder_hub::clients::{Client, signal};
    use larder_hub::replication::{Replication, WritePosition};
    use larder_resp::output::OutputMark;
    use larder_resp::reply::{Proto, Reply};
    use larder_store::key::ShardMap;
    use larder_store::replication::changeset::ChangesetNumber;

    const NODES: [NodeId; 2] = [NodeId([1; 20]), NodeId([2; 20])];

    /// A connection that writes to two slots in two shards. Each slot has a replica of its own.
    struct Connection {
        replication: Replication,
        client: Arc<Client>,
        writes: ReplicatedWrites,
        held: HeldReplies,
        reply: Reply,
    }

    impl Connection {
        fn new() -> Self {
            let replication = Replication::new(&ShardMap::new(1), Arc::default());
            replication.set_active(true);
            for (number, node) in NODES.into_iter().enumerate() {
                let slot = Slot::new(number as u16).expect("a slot");
                replication.set_replicas(slot, &[node]);
            }
            Self {
                replication,
                client: Client::detached(UnixTime::ZERO),
                writes: ReplicatedWrites::default(),
                held: HeldReplies::default(),
                reply: Reply::new(Proto::Resp2),
            }
        }

        /// Executes a batch with one write, whose reply is the number of the changeset.
        fn write(&mut self, slot: u16, changeset: u64, waits: bool) {
            let start: OutputMark = self.reply.mark();
            let at = WritePosition {
                slot: Slot::new(slot),
                shard: slot as u8,
                changeset: ChangesetNumber(changeset),
            };
            self.writes.add(&self.replication, at);
            self.writes.end_command(waits, true);
            self.reply.integer(changeset as i64);
            if let Some(awaited) = self.writes.take_awaited() {
                self.held.push(start, awaited);
            }
        }

        /// Sends what may leave, and returns the numbers in it.
        fn send(&mut self) -> Result<Vec<u64>, UnknownOutcome> {
            let start = self.held.release(&self.replication, &self.client, 0)?;
            let held_bytes = start.map_or(0, |start| self.reply.bytes_since(start));
            let end = start.unwrap_or_else(|| self.reply.mark());
            let rest = self.reply.split_off(end);
            assert_eq!(rest.pending_bytes(), held_bytes);
            let mut sent = Vec::new();
            self.reply.take_into(&mut sent);
            self.reply.append(rest);
            let text = String::from_utf8(sent).expect("numbers");
            Ok(text
                .lines()
                .map(|line| line[1..].parse().expect("a number"))
                .collect())
        }
    }

    #[test]
    fn replies_behind_a_held_one_keep_their_order() {
        let mut connection = Connection::new();
        connection.write(0, 1, false);
        assert_eq!(
            connection.send(),
            Ok(vec![1]),
            "an unconditional SET is answered at once"
        );
        connection.write(1, 2, true);
        connection.write(1, 3, false);
        connection.write(0, 4, true);
        assert_eq!(connection.send(), Ok(vec![]));
        connection
            .replication
            .record_applied(NODES[1], 1, ChangesetNumber(9));
        assert_eq!(
            connection.send(),
            Ok(vec![]),
            "the unconditional SET before it is not applied yet"
        );
        connection.client.take_signals();
        connection
            .replication
            .record_applied(NODES[0], 0, ChangesetNumber(3));
        assert_eq!(connection.client.take_signals(), signal::RESUME);
        assert_eq!(connection.send(), Ok(vec![2, 3]));
        connection
            .replication
            .record_applied(NODES[0], 0, ChangesetNumber(4));
        assert_eq!(connection.client.take_signals(), signal::RESUME);
        assert_eq!(connection.send(), Ok(vec![4]));
    }

    #[test]
    fn a_batch_that_holds_all_output_begins_no_earlier_than_the_one_before() {
        let mut connection = Connection::new();
        connection.write(0, 1, false);
        connection.write(0, 2, true);
        connection.write(0, 3, true);
        let last = connection.held.0.pop_back().expect("two batches");
        connection.held.push(connection.reply.start(), last.awaited);
        assert_eq!(connection.send(), Ok(vec![1]));
        connection
            .replication
            .record_applied(NODES[0], 0, ChangesetNumber(2));
        assert_eq!(connection.send(), Ok(vec![]));
        connection
            .replication
            .record_applied(NODES[0], 0, ChangesetNumber(3));
        assert_eq!(connection.send(), Ok(vec![2, 3]));
    }

    #[test]
    fn a_held_reply_never_leaves_after_a_failover() {
        let mut connection = Connection::new();
        connection.write(0, 1, true);
        assert_eq!(connection.send(), Ok(vec![]));
        connection.replication.record_lost_slots();
        assert_eq!(connection.client.take_signals(), signal::RESUME);
        connection
            .replication
            .set_replicas(Slot::new(0).expect("a slot"), &[]);
        assert_eq!(
            connection.send(),
            Err(UnknownOutcome),
            "although the node has a lease again"
        );
    }

    #[test]
    fn replies_leave_when_a_lost_replica_no_longer_counts() {
        let mut connection = Connection::new();
        connection.write(0, 1, true);
        assert_eq!(connection.send(), Ok(vec![]));
        connection
            .replication
            .set_replicas(Slot::new(0).expect("a slot"), &[NODES[1]]);
        assert_eq!(
            connection.client.take_signals(),
            0,
            "the other replica lacks the write"
        );
        connection
            .replication
            .record_applied(NODES[1], 0, ChangesetNumber(1));
        assert_eq!(connection.client.take_signals(), signal::RESUME);
        assert_eq!(connection.send(), Ok(vec![1]));
    }

    #[test]
    fn the_number_of_held_batches_is_bounded() {
        let mut connection = Connection::new();
        let changesets = 3 * HELD_BATCHES_MAX as u64;
        for changeset in 1..=changesets {
            connection.write(0, changeset, true);
        }
        assert_eq!(connection.held.0.len(), HELD_BATCHES_MAX);
        connection
            .replication
            .record_applied(NODES[0], 0, ChangesetNumber(changesets - 1));
        assert_eq!(
            connection.send().map(|sent| sent.len()),
            Ok(HELD_BATCHES_MAX - 1)
        );
        connection
            .replication
            .record_applied(NODES[0], 0, ChangesetNumber(changesets));
        assert_eq!(
            connection.send().map(|sent| sent.last().copied()),
            Ok(Some(changesets))
        );
    }
}
