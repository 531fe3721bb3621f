//! Leases: the leader records the last grant to each process, and finds the leases that have
//! certainly expired.
//!
//! The rules are those of `src/cluster/README.md`. A node counts its lease from the time when it
//! *sent* the request (R1). The leader expires a process only when the lease of its last grant has
//! ended on any clock whose rate differs by less than 10 % (R4). A new leader does not know the
//! grants of its predecessors, only [a time](LeaseTable::inherit) after which there was none. All
//! times are nanoseconds of the leader's monotonic clock.
//!
//! While the leader is paused, no member can renew its lease. So its pauses extend the timeouts of
//! all members (R12). Such pauses come from a suspended machine, or from the CPU throttling of a
//! container.
//!
//! Nodes may have different timeouts, at least while an operator changes them one by one. So a
//! lease lasts as long as its holder's timeout, not the leader's. The slot table contains that
//! timeout from join to leave, so every leader knows how long the grants of all others last.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use super::id::{NodeId, NodeProcess};
use crate::slot_table::{Member, SlotTable, TableVersion};
use larder_base::invariant;

/// Added to a lease, with 10 % for different clock rates, before its holder is declared dead.
const MARGIN_NS: u64 = 50_000_000;

/// A granted lease, as its holder sees it. Times are on the holder's clock.
#[derive(Clone, Copy, Debug)]
pub struct Lease {
    /// When the holder sent its request.
    pub requested_ns: u64,
    pub duration_ns: u64,
    /// The leader's slot table at the grant.
    pub table: TableVersion,
}

impl Lease {
    /// Its end (R1). `None` if the holder has `installed` an earlier table than the leader (R3), or
    /// one of another generation.
    pub fn end_ns(self, installed: TableVersion) -> Option<u64> {
        let is_valid = installed.generation == self.table.generation && installed >= self.table;
        is_valid.then(|| self.requested_ns.saturating_add(self.duration_ns))
    }
}

/// Whether a process may go on serving by its `installed` table under a lease for a `later` one
/// (R3). It must have been present throughout, and keep all its slots. The settings must be the
/// same, too, because they may take a permission away.
pub fn takes_nothing_from(process: NodeProcess, installed: &SlotTable, later: &SlotTable) -> bool {
    let joined_at = |table: &SlotTable| {
        let member = table.current_member(process.id, process.incarnation)?;
        Some(member.joined_at)
    };
    // A slot with a later epoch may have had another owner in between.
    let kept = later
        .slots_where(|range| range.epoch <= installed.version)
        .intersection(&later.owned_slots(process.id));

    later.generation == installed.generation
        && joined_at(installed).is_some()
        && joined_at(later) == joined_at(installed)
        && installed.owned_slots(process.id).is_subset(&kept)
        && later.settings == installed.settings
}

/// Lease grants of one leadership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseTable {
    /// Duration of the leader's own leases.
    lease_ns: u64,
    table: Arc<SlotTable>,
    granted: BTreeMap<NodeId, LeaseGrant>,
    /// Sum of the leader's pauses during this leadership.
    paused_ns: u64,
}

/// The last grant to a member since it has joined or returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct LeaseGrant {
    /// [`Member::joined_at`].
    joined_at: u64,
    granted_at_ns: u64,
    /// [`LeaseTable::paused_ns`] at that time.
    paused_ns: u64,
    /// The latest start of a lease from an earlier leader, while the member has none from this one.
    inherited_ns: Option<u64>,
    /// The member was declared dead. It gets no lease again, because its slots may be reassigned at
    /// any moment.
    is_expired: bool,
}

/// For the model checker. A version stands for its table.
impl Hash for LeaseTable {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self {
            lease_ns,
            table,
            granted,
            paused_ns,
        } = self;
        (lease_ns, table.full_version(), granted, paused_ns).hash(hasher);
    }
}

impl LeaseTable {
    /// Starts a leadership at `now_ns`. Each member may still hold a lease of an earlier leader.
    pub fn begin(table: &Arc<SlotTable>, lease_ns: u64, now_ns: u64) -> Self {
        let table = Arc::clone(table);
        let granted = BTreeMap::new();
        let mut leases = Self {
            lease_ns,
            table,
            granted,
            paused_ns: 0,
        };
        leases.sync_members(now_ns);
        leases
    }

    /// Tells a leadership that has just begun that no lease of an earlier leader began after
    /// `earlier_ns`.
    ///
    /// It would be safe to count all timeouts from then, but the members need time to find the new
    /// leader. So that time counts only for the last member without a new lease, once all others
    /// have shown that the leader can be found. After a whole lease without a leader it counts for
    /// none, because the network may only just have returned.
    pub fn inherit(&mut self, earlier_ns: u64, now_ns: u64) {
        if now_ns.saturating_sub(earlier_ns) < self.lease_ns {
            for grant in self.granted.values_mut() {
                grant.inherited_ns = Some(earlier_ns);
            }
        }
    }

    /// Counts the timeout of a member from its inherited lease, if no other member has such a
    /// lease.
    fn backdate_last_inherited(&mut self) {
        let mut inherited = self
            .granted
            .values_mut()
            .filter_map(|grant| Some((grant.inherited_ns?, grant)));
        if let (Some((earlier_ns, grant)), None) = (inherited.next(), inherited.next()) {
            grant.granted_at_ns = earlier_ns;
        }
    }

    /// Resumes an interrupted leadership at `now_ns`. No member could renew its lease during the
    /// interruption, so all timeouts start again. Processes already declared dead stay so: their
    /// absence was proposed and may still be committed in this leadership.
    pub fn restart_timeouts(&mut self, now_ns: u64) {
        for grant in self.granted.values_mut() {
            if !grant.is_expired {
                grant.granted_at_ns = now_ns;
                grant.paused_ns = self.paused_ns;
                grant.inherited_ns = None;
            }
        }
    }

    /// Excludes a pause of the leader from the timeouts of all members.
    pub fn record_pause(&mut self, pause_ns: u64) {
        self.paused_ns += pause_ns;
    }

    /// Duration of the leader's own leases.
    pub fn lease_ns(&self) -> u64 {
        self.lease_ns
    }

    /// Time from the last grant until a member is declared dead. It covers the member's lease and
    /// is at least as long as the leader's own timeout, which determines the interval of its
    /// rounds.
    fn failure_timeout_ns(&self, id: NodeId) -> u64 {
        let lease_ns = self
            .table
            .member(id)
            .map_or(0, Member::lease_ns)
            .max(self.lease_ns);
        lease_ns + lease_ns / 10 + MARGIN_NS
    }

    /// Records a lease that is granted in a response sent at `now_ns`. Returns false if the process
    /// must not get one.
    #[must_use]
    pub fn grant(&mut self, member: &Member, now_ns: u64) -> bool {
        let is_current =
            |grant: &&mut LeaseGrant| grant.joined_at == member.joined_at && !grant.is_expired;
        match self.granted.get_mut(&member.id).filter(is_current) {
            Some(grant) => {
                grant.granted_at_ns = now_ns;
                grant.paused_ns = self.paused_ns;
                if grant.inherited_ns.take().is_some() {
                    self.backdate_last_inherited();
                }
                true
            }
            None => false,
        }
    }

    /// The members whose leases have certainly expired at `now_ns`.
    pub fn expired(&self, now_ns: u64) -> impl Iterator<Item = &Member> {
        self.without_grant(now_ns, 2)
    }

    /// Whether [`Self::expire`] would declare a member dead at `now_ns`.
    ///
    /// If other members are overdue, too, it waits for up to half a timeout. Nodes that fail
    /// together are then declared dead together, and none of them takes over the slots of another.
    pub fn has_expired(&self, now_ns: u64) -> bool {
        let expired = self.expired(now_ns).count();
        expired > 0
            && (self.without_grant(now_ns, 1).count() == expired
                || self.without_grant(now_ns, 3).count() > 0)
    }

    /// The first end of a member's timeout after `after_ns`.
    pub fn next_expiry_ns(&self, after_ns: u64) -> Option<u64> {
        self.deadlines(2)
            .map(|(_, at_ns)| at_ns)
            .filter(|at_ns| *at_ns > after_ns)
            .min()
    }

    /// Declares the members dead whose leases have certainly expired at `now_ns`. They get no lease
    /// until the slot table shows their absence and their return.
    pub fn expire(&mut self, now_ns: u64) -> Vec<Member> {
        let expired: Vec<Member> = self.expired(now_ns).cloned().collect();
        for member in &expired {
            if let Some(grant) = self.granted.get_mut(&member.id) {
                invariant::check(
                    now_ns > grant.granted_at_ns + member.lease_ns(),
                    "a node is declared dead only after its lease (R4)",
                );
                grant.is_expired = true;
            }
        }
        expired
    }

    /// Switches to a later table: adds new members as if granted a lease now, and forgets absent
    /// ones. Ignores earlier tables.
    pub fn update_table(&mut self, table: &Arc<SlotTable>, now_ns: u64) {
        if table.full_version() > self.table.full_version() {
            self.table = Arc::clone(table);
            self.sync_members(now_ns);
        }
    }

    fn sync_members(&mut self, now_ns: u64) {
        let known = std::mem::take(&mut self.granted);
        for &Member { id, joined_at, .. } in self.table.present() {
            let new = LeaseGrant {
                joined_at,
                granted_at_ns: now_ns,
                paused_ns: self.paused_ns,
                inherited_ns: None,
                is_expired: false,
            };
            let known = known.get(&id).filter(|grant| grant.joined_at == joined_at);
            self.granted.insert(id, known.copied().unwrap_or(new));
        }
    }

    /// Members without a grant for this many halves of their timeout.
    fn without_grant(&self, now_ns: u64, halves: u64) -> impl Iterator<Item = &Member> {
        self.deadlines(halves)
            .filter(move |(_, at_ns)| now_ns >= *at_ns)
            .filter_map(|(id, _)| self.table.member(id))
    }

    /// For each member, the end of this many halves of its timeout. Pauses of the leader at most
    /// double that time, or a leader with too little processor time would never declare a node
    /// dead.
    fn deadlines(&self, halves: u64) -> impl Iterator<Item = (NodeId, u64)> {
        self.granted.iter().map(move |(id, grant)| {
            let timeout_ns = self.failure_timeout_ns(*id) * halves / 2;
            let paused_ns = (self.paused_ns - grant.paused_ns).min(timeout_ns);
            (
                *id,
                grant.granted_at_ns.saturating_add(timeout_ns + paused_ns),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{LeaseTable, MARGIN_NS, Member, NodeId, SlotTable, takes_nothing_from};
    use crate::slot_table::examples::{
        absent, commit, fail, member, new_cluster, replicated, settle,
    };
    use crate::slot_table::{MembershipState, TableChange};

    fn table_of(count: u8) -> Arc<SlotTable> {
        Arc::new(new_cluster(count, 0))
    }

    fn expire(leases: &mut LeaseTable, now_ns: u64) -> Vec<NodeId> {
        leases
            .expire(now_ns)
            .iter()
            .map(|member| member.id)
            .collect()
    }

    /// Applies a change to the table and updates the grants.
    fn change(
        leases: &mut LeaseTable,
        table: &Arc<SlotTable>,
        change: &TableChange,
        now_ns: u64,
    ) -> Arc<SlotTable> {
        let mut next = SlotTable::clone(table);
        next.apply(change).expect("a valid change");
        let next = Arc::new(next);
        leases.update_table(&next, now_ns);
        next
    }

    const LEASE_NS: u64 = 2_000_000_000;
    const TIMEOUT_NS: u64 = LEASE_NS + LEASE_NS / 10 + MARGIN_NS;

    #[test]
    fn a_failover_takes_something_only_from_the_node_that_has_failed() {
        let installed = replicated(3, 1);
        let mut later = installed.clone();
        fail(&mut later, &[2]);
        assert!(takes_nothing_from(member(0).process(), &installed, &later));
        assert!(!takes_nothing_from(member(2).process(), &installed, &later));

        commit(&mut later, &TableChange::Join(member(2)));
        assert!(!takes_nothing_from(member(2).process(), &installed, &later));
    }

    #[test]
    fn a_join_takes_nothing_until_slots_are_handed_over() {
        let installed = replicated(3, 1);
        let mut later = installed.clone();
        commit(&mut later, &TableChange::Join(member(3)));
        assert!(takes_nothing_from(member(0).process(), &installed, &later));
        assert!(!takes_nothing_from(member(3).process(), &installed, &later));

        settle(&mut later);
        assert!(!takes_nothing_from(member(0).process(), &installed, &later));
    }

    #[test]
    fn a_lease_expires_only_after_its_duration_and_the_margin() {
        let table = table_of(2);
        let mut leases = LeaseTable::begin(&table, LEASE_NS, 100);
        assert_eq!(
            leases.expire(99 + TIMEOUT_NS).len(),
            0,
            "a new leader waits for all members"
        );
        assert!(leases.grant(&table.members[1], 1_000));
        assert_eq!(leases.next_expiry_ns(1_000), Some(100 + TIMEOUT_NS));
        assert_eq!(
            leases.next_expiry_ns(100 + TIMEOUT_NS),
            Some(1_000 + TIMEOUT_NS)
        );
        let expired = expire(&mut leases, 100 + TIMEOUT_NS);
        assert_eq!(expired, [member(0).id]);
        assert_eq!(leases.expire(1_000 + TIMEOUT_NS).len(), 2);
    }

    #[test]
    fn the_last_member_without_a_new_lease_expires_with_its_old_one() {
        let table = table_of(3);
        let elected = |now_ns: u64, renewals: usize| {
            let mut leases = LeaseTable::begin(&table, LEASE_NS, now_ns);
            leases.inherit(100, now_ns);
            assert!(
                table.members[..renewals]
                    .iter()
                    .all(|member| leases.grant(member, now_ns))
            );
            leases
        };
        let soon_ns = LEASE_NS * 3 / 4;
        let end_ns = 100 + TIMEOUT_NS;
        assert_eq!(expire(&mut elected(soon_ns, 2), end_ns - 1), []);
        assert_eq!(expire(&mut elected(soon_ns, 2), end_ns), [member(2).id]);
        assert_eq!(
            expire(&mut elected(soon_ns, 3), end_ns),
            [],
            "all have new leases"
        );
        assert_eq!(
            expire(&mut elected(soon_ns, 1), end_ns),
            [],
            "one of the two may only be slow"
        );
        assert_eq!(
            expire(&mut elected(100 + LEASE_NS, 2), end_ns),
            [],
            "there was no leader for long"
        );
        let mut interrupted = elected(soon_ns, 1);
        interrupted.restart_timeouts(LEASE_NS);
        assert!(interrupted.grant(&table.members[1], LEASE_NS));
        assert_eq!(
            expire(&mut interrupted, end_ns),
            [],
            "all timeouts have started again"
        );
    }

    /// Otherwise the first one's slots could go to the second one, which is dead, too.
    #[test]
    fn members_that_fail_together_are_declared_dead_together() {
        let table = table_of(3);
        let after_grant_at = |second_ns: u64| {
            let mut leases = LeaseTable::begin(&table, LEASE_NS, 0);
            assert!(
                leases.grant(&table.members[1], second_ns)
                    && leases.grant(&table.members[2], TIMEOUT_NS - 1)
            );
            leases
        };
        let later_ns = TIMEOUT_NS / 4;
        let mut leases = after_grant_at(later_ns);
        assert!(
            !leases.has_expired(TIMEOUT_NS + later_ns - 1)
                && leases.has_expired(TIMEOUT_NS + later_ns)
        );
        assert_eq!(
            expire(&mut leases, TIMEOUT_NS + later_ns),
            [member(0).id, member(1).id]
        );

        let mut leases = after_grant_at(TIMEOUT_NS * 3 / 4);
        assert!(leases.has_expired(TIMEOUT_NS), "the others are not overdue");
        assert!(!leases.has_expired(TIMEOUT_NS * 3 / 2 - 1));
        assert!(
            leases.has_expired(TIMEOUT_NS * 3 / 2),
            "it waits for half a timeout at most"
        );
        assert_eq!(expire(&mut leases, TIMEOUT_NS * 3 / 2), [member(0).id]);
    }

    /// The leader runs for a tenth of the time, as if suspended again and again. No pause alone is
    /// long enough to end a lease.
    #[test]
    fn the_leader_does_not_count_its_own_pauses() {
        let table = table_of(2);
        let mut leases = LeaseTable::begin(&table, LEASE_NS, 0);
        let second_ns = 1_000_000_000;
        for second in 1..=4 {
            leases.record_pause(second_ns / 10 * 9);
            assert!(
                !leases.has_expired(second * second_ns),
                "no member could renew its lease"
            );
        }
        assert!(leases.grant(&table.members[0], 4 * second_ns));
        assert_eq!(
            expire(&mut leases, 2 * TIMEOUT_NS),
            [member(1).id],
            "a dead member is still found"
        );
        assert_eq!(
            leases.expire(4 * second_ns + TIMEOUT_NS).len(),
            2,
            "earlier pauses do not count"
        );
    }

    /// A later leader with a shorter timeout must not expire the lease while its holder still
    /// serves.
    #[test]
    fn a_lease_of_an_earlier_leader_keeps_its_duration() {
        let mut table = SlotTable::clone(&table_of(2));
        table.members[1].lease_ms = 5_000;
        let mut leases = LeaseTable::begin(&Arc::new(table), LEASE_NS / 4, 0);
        assert_eq!(leases.expire(LEASE_NS).len(), 0);
        let expired = expire(&mut leases, 5_500_000_000);
        assert_eq!(
            expired,
            [member(0).id],
            "the other lease may still be valid on a slow clock"
        );
        assert_eq!(leases.expire(5_500_000_000 + MARGIN_NS).len(), 2);
    }

    #[test]
    fn a_process_declared_dead_gets_no_lease() {
        let table = table_of(2);
        let mut leases = LeaseTable::begin(&table, LEASE_NS, 0);
        assert!(leases.grant(&table.members[0], LEASE_NS));
        assert_eq!(expire(&mut leases, 2 * LEASE_NS), [member(1).id]);
        assert!(
            !leases.grant(&table.members[1], 2 * LEASE_NS),
            "its slots may be reassigned"
        );
        let failure = absent(&table, &[1], MembershipState::Active, 10);
        let without = change(&mut leases, &table, &failure, 2 * LEASE_NS);
        assert!(
            !leases.grant(&table.members[1], 2 * LEASE_NS),
            "it is absent"
        );
        let returned = change(
            &mut leases,
            &without,
            &TableChange::Join(member(1)),
            2 * LEASE_NS,
        );
        assert!(
            !leases.grant(&table.members[1], 2 * LEASE_NS),
            "that table is from before its absence"
        );
        assert!(leases.grant(&returned.members[1], 2 * LEASE_NS));
    }

    #[test]
    fn a_process_that_joins_again_at_once_gets_a_lease() {
        let mut table = SlotTable::clone(&table_of(2));
        let mut leases = LeaseTable::begin(&Arc::new(table.clone()), LEASE_NS, 0);
        assert_eq!(leases.expire(2 * LEASE_NS).len(), 2);
        table
            .apply(&absent(&table, &[1], MembershipState::Active, 10))
            .expect("a member");
        table
            .apply(&TableChange::Join(member(1)))
            .expect("the same process");
        leases.update_table(&Arc::new(table.clone()), 2 * LEASE_NS);
        assert!(leases.grant(&table.members[1], 2 * LEASE_NS));
        assert_eq!(
            expire(&mut leases, 2 * LEASE_NS),
            [member(0).id],
            "only its absence is missing"
        );
    }

    /// Otherwise a leader that regains its quorum in the same term could grant a lease to a process
    /// before its own proposal of its absence is committed.
    #[test]
    fn an_interrupted_leadership_remembers_dead_processes() {
        let table = table_of(2);
        let mut leases = LeaseTable::begin(&table, LEASE_NS, 0);
        assert!(leases.grant(&table.members[0], 2 * LEASE_NS));
        let late_ns = 2 * LEASE_NS + LEASE_NS / 2;
        assert_eq!(expire(&mut leases, late_ns), [member(1).id]);
        leases.restart_timeouts(4 * LEASE_NS);
        leases.update_table(&table, 4 * LEASE_NS);
        assert!(
            !leases.grant(&table.members[1], 4 * LEASE_NS),
            "its slots may be reassigned at any moment"
        );
        assert_eq!(
            expire(&mut leases, 4 * LEASE_NS),
            [member(1).id],
            "only its absence is proposed again"
        );
    }

    #[test]
    fn a_restarted_process_gets_a_full_timeout() {
        let table = table_of(2);
        let mut leases = LeaseTable::begin(&table, LEASE_NS, 0);
        let restarted = Member {
            incarnation: 2,
            ..member(1)
        };
        let late_ns = 2 * LEASE_NS;
        change(&mut leases, &table, &TableChange::Join(restarted), late_ns);
        assert_eq!(expire(&mut leases, late_ns + LEASE_NS), [member(0).id]);
    }
}
