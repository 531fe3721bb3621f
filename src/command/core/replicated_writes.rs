//! Writes of a connection that its replicas may lack.
//!
//! A reply that waits for the replicas also waits for all earlier writes of the connection.
//! Otherwise a crash could undo a write that a lock protected, but not the release of the lock.
//!
//! Bound: the lists are pruned before they grow. Then a long list has one entry for each slot with
//! a write that a replica lacks.

use std::mem::{replace, take};
use std::sync::Arc;

use larder_hub::clients::Client;
use larder_hub::replication::{Replication, WritePosition};

/// Fewest writes for which the lists are pruned. Pruning locks each shard, so it should find
/// several writes there.
const PRUNED_WRITES_MIN: usize = 256;

/// Writes of a connection while other nodes replicate its slots.
#[derive(Debug, Default)]
pub struct ReplicatedWrites {
    /// Writes since the last reply that waits for replicas.
    recent: Vec<WritePosition>,
    /// Earlier writes, which matter only to WAIT.
    earlier: Vec<WritePosition>,
    /// Number of writes at which the lists are pruned.
    pruned_at: usize,
    /// Among the writes that are not listed, the one that the fewest replicas had.
    rarest: Option<WritePosition>,
    /// Another node may have served the slots without some of the writes.
    has_lost: bool,
    /// [`Replication::failovers`] at the last write.
    failovers: u32,
    /// The current request has written or, with `cluster-write-acks all`, read.
    has_new: bool,
    /// The number of failovers when the first reply was produced that must wait.
    waits_since: Option<u32>,
    /// See [`AwaitedWrites::flush`].
    flush: u64,
    /// See [`AwaitedWrites::announcement`].
    announcement: u64,
}

/// Writes for which replies wait.
#[derive(Debug)]
pub struct AwaitedWrites {
    pub writes: Vec<WritePosition>,
    /// [`Replication::failovers`] at the first of these replies. After another failover, the fate
    /// of the writes is unknown.
    pub failovers: u32,
    /// The number of the connection's last FLUSHALL whose reply needs a snapshot; 0 for none.
    pub flush: u64,
    /// The number of changes of this node's subscriptions that the other nodes must know.
    pub announcement: u64,
}

impl AwaitedWrites {
    /// Whether all replicas have the writes. If not, the client is woken when it should ask again.
    pub fn are_applied(&mut self, replication: &Replication, client: &Arc<Client>) -> bool {
        replication.drop_applied(&mut self.writes);
        let Some(at) = self.writes.last() else {
            return true;
        };
        replication.wake_when_applied(*at, client);
        false
    }
}

impl ReplicatedWrites {
    /// Adds a write of the current request, whose slot is still locked.
    pub fn add(&mut self, replication: &Replication, at: WritePosition) {
        self.forget_lost(replication);
        if self.recent.len() + self.earlier.len() >= self.pruned_at {
            self.prune(replication);
        }
        self.recent.push(at);
        self.has_new = true;
    }

    /// Ends a command. If its reply `waits`, it does so for all writes until now, unless the
    /// request itself has not written. Commands within a transaction or script are not the `last`
    /// one of their request.
    pub fn end_command(&mut self, waits: bool, is_last: bool) {
        if waits && self.has_new {
            self.waits_since.get_or_insert(self.failovers);
        }
        self.has_new &= !is_last;
    }

    /// Lets the replies wait although no write does. They need a lease, and no more than this
    /// number of `failovers`.
    #[cold]
    pub fn await_lease(&mut self, failovers: u32) {
        self.waits_since.get_or_insert(failovers);
    }

    /// Lets the replies of a single server wait for the snapshot after the FLUSHALL with this
    /// number.
    pub(crate) fn await_snapshot(&mut self, flush: u64) {
        self.flush = flush;
        self.waits_since.get_or_insert(self.failovers);
    }

    /// As [`Self::await_lease`], and also until the other nodes know this many `changes` of this
    /// node's subscriptions.
    pub(crate) fn await_announcement(&mut self, changes: u64, failovers: u32) {
        self.announcement = changes;
        self.await_lease(failovers);
    }

    /// Whether replies must wait for writes that [`Self::take_awaited`] has not returned.
    pub fn has_awaited(&self) -> bool {
        self.waits_since.is_some()
    }

    /// Returns the writes for which the replies since the last call must wait, if any.
    pub fn take_awaited(&mut self) -> Option<AwaitedWrites> {
        let awaited = AwaitedWrites {
            failovers: self.waits_since.take()?,
            writes: self.recent.clone(),
            flush: self.flush,
            announcement: self.announcement,
        };
        self.earlier.append(&mut self.recent);
        Some(awaited)
    }

    /// Returns the number of replicas that have all writes of the connection. Unless all replicas
    /// have them, the client is woken then. `None` if some of the writes may be lost, once for each
    /// failover.
    pub fn copies(&mut self, replication: &Replication, client: &Arc<Client>) -> Option<usize> {
        self.forget_lost(replication);
        if take(&mut self.has_lost) {
            return None;
        }
        self.prune(replication);
        let unapplied = || self.earlier.iter().chain(&self.recent);
        if let Some(at) = unapplied().next_back() {
            replication.wake_when_applied(*at, client);
        }
        let copies = unapplied()
            .chain(&self.rarest)
            .map(|at| replication.copies(*at))
            .min();
        Some(copies.unwrap_or_else(|| replication.nodes()))
    }

    /// Adds the writes of another session with the same client.
    pub fn append(&mut self, mut other: Self) {
        self.earlier.append(&mut other.earlier);
        self.recent.append(&mut other.recent);
        self.rarest = self.rarest.or(other.rarest);
        self.has_lost |= other.has_lost;
        self.failovers = self.failovers.max(other.failovers);
        self.waits_since = self.waits_since.into_iter().chain(other.waits_since).min();
    }

    /// Forgets the writes before a failover.
    fn forget_lost(&mut self, replication: &Replication) {
        let failovers = replication.failovers();
        if replace(&mut self.failovers, failovers) != failovers {
            let listed = take(&mut self.recent).len() + take(&mut self.earlier).len();
            self.has_lost |= self.rarest.take().is_some() || listed > 0;
        }
    }

    fn prune(&mut self, replication: &Replication) {
        for list in [&mut self.recent, &mut self.earlier] {
            let dropped = replication.drop_applied(list);
            let candidates = self.rarest.into_iter().chain(dropped);
            self.rarest = candidates.min_by_key(|at| replication.copies(*at));
        }
        // Lists that are still long may grow, so that the next steps are rare.
        self.pruned_at = (2 * (self.recent.len() + self.earlier.len())).max(PRUNED_WRITES_MIN);
    }
}

#[cfg(test)]
mod tests {
    use super::{PRUNED_WRITES_MIN, ReplicatedWrites};
    use larder_base::clock::UnixTime;
    use larder_base::slot::Slot;
    use larder_cluster_rules::id::NodeId;
    use larder_hub::clients::{Client, signal};
    use larder_hub::replication::{DEDUPLICATED_WRITES_MIN, Replication, WritePosition};
    use larder_store::key::ShardMap;
    use larder_store::replication::changeset::ChangesetNumber;

    const NODE: NodeId = NodeId([1; 20]);

    /// A write to one of the slots of the only shard.
    fn write(slot: u16, changeset: u64) -> WritePosition {
        WritePosition {
            slot: Slot::new(slot),
            shard: 0,
            changeset: ChangesetNumber(changeset),
        }
    }

    /// Progress of one node that replicates the first `slots` slots.
    fn replication(slots: u16) -> Replication {
        let replication = Replication::new(&ShardMap::new(0), Default::default());
        replication.set_active(true);
        for slot in (0..slots).filter_map(Slot::new) {
            replication.set_replicas(slot, &[NODE]);
        }
        replication
    }

    #[test]
    fn a_reply_waits_for_earlier_writes_but_not_twice() {
        let replication = replication(3);
        let mut writes = ReplicatedWrites::default();
        for (slot, waits) in [(0, false), (1, true)] {
            writes.add(&replication, write(slot, 1));
            writes.end_command(waits, true);
        }
        assert!(writes.has_awaited());
        assert_eq!(
            writes.take_awaited().expect("a reply waits").writes,
            [write(0, 1), write(1, 1)]
        );
        assert!(writes.take_awaited().is_none());
        writes.add(&replication, write(2, 1));
        writes.end_command(true, true);
        assert_eq!(
            writes.take_awaited().expect("a reply waits").writes,
            [write(2, 1)]
        );
    }

    #[test]
    fn a_transaction_waits_only_if_it_has_written() {
        let replication = replication(1);
        let mut writes = ReplicatedWrites::default();
        writes.add(&replication, write(0, 1));
        writes.end_command(false, false);
        writes.end_command(true, true);
        assert!(writes.take_awaited().is_some());
        writes.end_command(false, false);
        writes.end_command(true, true);
        assert!(writes.take_awaited().is_none());
    }

    #[test]
    fn applied_writes_are_dropped_and_still_counted() {
        let replication = replication(100);
        let client = Client::detached(UnixTime::ZERO);
        let mut writes = ReplicatedWrites::default();
        for changeset in 1..1000 {
            writes.add(&replication, write(changeset as u16 % 100, changeset));
            writes.end_command(false, true);
            replication.record_applied(NODE, 0, ChangesetNumber(changeset));
            assert!(writes.recent.len() <= PRUNED_WRITES_MIN);
        }
        assert_eq!(writes.copies(&replication, &client), Some(1));
        writes.add(&replication, write(0, 1000));
        assert_eq!(writes.copies(&replication, &client), Some(0));
        assert_eq!(client.take_signals(), 0);
        replication.record_applied(NODE, 0, ChangesetNumber(1000));
        assert_eq!(client.take_signals(), signal::RESUME);
        assert_eq!(writes.copies(&replication, &client), Some(1));
    }

    #[test]
    fn a_write_without_replicas_counts_once_the_slot_has_one() {
        let replication = replication(1);
        let client = Client::detached(UnixTime::ZERO);
        let mut writes = ReplicatedWrites::default();
        replication.record_applied(NODE, 0, ChangesetNumber(9));
        for slot in [0, 1] {
            writes.add(&replication, write(slot, 9));
        }
        assert_eq!(writes.copies(&replication, &client), Some(0));
        replication.set_replicas(Slot::new(1).expect("a slot"), &[NODE]);
        assert_eq!(writes.copies(&replication, &client), Some(1));
    }

    #[test]
    fn the_list_is_bounded_while_a_replica_lags() {
        let replication = replication(10);
        let mut writes = ReplicatedWrites::default();
        for changeset in 1..10_000 {
            writes.add(&replication, write(changeset as u16 % 10, changeset));
            assert!(writes.recent.len() <= 2 * DEDUPLICATED_WRITES_MIN);
        }
    }

    #[test]
    fn writes_before_a_failover_do_not_count() {
        let replication = replication(2);
        let client = Client::detached(UnixTime::ZERO);
        let mut writes = ReplicatedWrites::default();
        writes.add(&replication, write(0, 1));
        writes.end_command(false, true);
        replication.record_lost_slots();
        writes.add(&replication, write(1, 2));
        writes.end_command(true, true);
        let awaited = writes.take_awaited().expect("a reply waits");
        assert_eq!((awaited.writes, awaited.failovers), (vec![write(1, 2)], 1));
        replication.record_applied(NODE, 0, ChangesetNumber(2));
        assert_eq!(
            writes.copies(&replication, &client),
            None,
            "the first write may be lost"
        );
        assert_eq!(writes.copies(&replication, &client), Some(1));
    }
}
