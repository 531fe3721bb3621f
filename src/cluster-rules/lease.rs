//! Leases: the leader records the last grant to each process, and finds the leases that have
//! certainly expired.
//!
//! The rules are those of `src/cluster-rules/README.md`. A node counts its lease from the time when
//! it *sent* the request (R1). The leader expires a process only when the lease of its last grant
//! has ended on any clock whose rate differs by less than 10 % (R4). A new leader does not know the
//! grants of its predecessors, only [a time](LeaseTable::inherit) after which there was none.
//!
//! While the leader stands still, no member can renew its lease. So it counts on its [`RunTime`]
//! (R12). That clock is never faster than its boot clock, so R4 holds on it, too.
//!
//! Nodes may have different timeouts, at least while an operator changes them one by one. So a
//! lease lasts as long as its holder's timeout, not the leader's. The slot table contains that
//! timeout from join to leave, so every leader knows how long the grants of all others last.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use super::id::{NodeId, NodeProcess};
use crate::slot_table::{FullVersion, Member, SlotTable, TableVersion};
use larder_base::clock::{BootTime, RunTime};
use larder_base::invariant;

/// Added to a lease, with 10 % for different clock rates, before its holder is declared dead.
const MARGIN: Duration = Duration::from_millis(50);

/// A granted lease, as its holder sees it. Times are on the holder's clock.
#[derive(Clone, Copy, Debug)]
pub struct Lease {
    /// When the holder sent its request.
    pub requested_at: BootTime,
    pub duration: Duration,
    /// The leader's slot table at the grant.
    pub table: FullVersion,
}

impl Lease {
    /// Its end (R1). `None` if the holder has `installed` an earlier table than the leader (R3), or
    /// one of another generation.
    pub fn end(self, installed: FullVersion) -> Option<BootTime> {
        let is_valid = installed.generation == self.table.generation && installed >= self.table;
        is_valid.then(|| self.requested_at + self.duration)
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
    lease: Duration,
    table: Arc<SlotTable>,
    granted: BTreeMap<NodeId, LeaseGrant>,
}

/// The last grant to a member since it has joined or returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct LeaseGrant {
    /// [`Member::joined_at`].
    joined_at: TableVersion,
    granted_at: RunTime,
    /// The latest start of a lease from an earlier leader, while the member has none from this one.
    inherited_at: Option<RunTime>,
    /// The member was declared dead. It gets no lease again, because its slots may be reassigned at
    /// any moment.
    is_expired: bool,
}

/// For the model checker. A version stands for its table.
impl Hash for LeaseTable {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self {
            lease,
            table,
            granted,
        } = self;
        (lease, table.full_version(), granted).hash(hasher);
    }
}

impl LeaseTable {
    /// Starts a leadership at `now`. Each member may still hold a lease of an earlier leader.
    pub fn begin(table: &Arc<SlotTable>, lease: Duration, now: RunTime) -> Self {
        let table = Arc::clone(table);
        let granted = BTreeMap::new();
        let mut leases = Self {
            lease,
            table,
            granted,
        };
        leases.sync_members(now);
        leases
    }

    /// Tells a leadership that has just begun that no lease of an earlier leader began after
    /// `earlier`.
    ///
    /// It would be safe to count all timeouts from then, but the members need time to find the new
    /// leader. So that time counts only for the last member without a new lease, once all others
    /// have shown that the leader can be found. After a whole lease without a leader it counts for
    /// none, because the network may only just have returned.
    pub fn inherit(&mut self, earlier: RunTime, now: RunTime) {
        if now.since(earlier) < self.lease {
            for grant in self.granted.values_mut() {
                grant.inherited_at = Some(earlier);
            }
        }
    }

    /// Counts the timeout of a member from its inherited lease, if no other member has such a
    /// lease.
    fn backdate_last_inherited(&mut self) {
        let mut inherited = self
            .granted
            .values_mut()
            .filter_map(|grant| Some((grant.inherited_at?, grant)));
        if let (Some((earlier, grant)), None) = (inherited.next(), inherited.next()) {
            grant.granted_at = earlier;
        }
    }

    /// Resumes an interrupted leadership at `now`. No member could renew its lease during the
    /// interruption, so all timeouts start again. Processes already declared dead stay so: their
    /// absence was proposed and may still be committed in this leadership.
    pub fn restart_timeouts(&mut self, now: RunTime) {
        for grant in self.granted.values_mut() {
            if !grant.is_expired {
                grant.granted_at = now;
                grant.inherited_at = None;
            }
        }
    }

    /// Duration of the leader's own leases.
    pub fn lease(&self) -> Duration {
        self.lease
    }

    /// Time from the last grant until a member is declared dead. It covers the member's lease and
    /// is at least as long as the leader's own timeout, which determines the interval of its
    /// rounds.
    fn failure_timeout(&self, id: NodeId) -> Duration {
        let lease = self
            .table
            .member(id)
            .map_or(Duration::ZERO, Member::lease)
            .max(self.lease);
        lease + lease / 10 + MARGIN
    }

    /// Records a lease that is granted in a response sent at `now`. Returns false if the process
    /// must not get one.
    #[must_use]
    pub fn grant(&mut self, member: &Member, now: RunTime) -> bool {
        let is_current =
            |grant: &&mut LeaseGrant| grant.joined_at == member.joined_at && !grant.is_expired;
        match self.granted.get_mut(&member.id).filter(is_current) {
            Some(grant) => {
                grant.granted_at = now;
                if grant.inherited_at.take().is_some() {
                    self.backdate_last_inherited();
                }
                true
            }
            None => false,
        }
    }

    /// The members whose leases have certainly expired at `now`.
    pub fn expired(&self, now: RunTime) -> impl Iterator<Item = &Member> {
        self.without_grant(now, 2)
    }

    /// Whether the leader should call [`Self::expire`] at `now`, which does not check this itself.
    ///
    /// If other members are overdue, too, it waits for up to half a timeout. Nodes that fail
    /// together are then declared dead together, and none of them takes over the slots of another.
    pub fn should_expire(&self, now: RunTime) -> bool {
        let expired = self.expired(now).count();
        expired > 0
            && (self.without_grant(now, 1).count() == expired
                || self.without_grant(now, 3).count() > 0)
    }

    /// The first end of a member's timeout after `after`.
    pub fn next_expiry(&self, after: RunTime) -> Option<RunTime> {
        self.deadlines(2)
            .map(|(_, at)| at)
            .filter(|at| *at > after)
            .min()
    }

    /// Declares the members dead whose leases have certainly expired at `now`. They get no lease
    /// until the slot table shows their absence and their return.
    pub fn expire(&mut self, now: RunTime) -> Vec<Member> {
        let expired: Vec<Member> = self.expired(now).cloned().collect();
        for member in &expired {
            if let Some(grant) = self.granted.get_mut(&member.id) {
                invariant::check(
                    now > grant.granted_at + member.lease(),
                    "a node is declared dead only after its lease (R4)",
                );
                grant.is_expired = true;
            }
        }
        expired
    }

    /// Switches to a later table: adds new members as if granted a lease now, and forgets absent
    /// ones. Ignores earlier tables.
    pub fn update_table(&mut self, table: &Arc<SlotTable>, now: RunTime) {
        if table.full_version() > self.table.full_version() {
            self.table = Arc::clone(table);
            self.sync_members(now);
        }
    }

    fn sync_members(&mut self, now: RunTime) {
        let known = std::mem::take(&mut self.granted);
        for &Member { id, joined_at, .. } in self.table.present() {
            let new = LeaseGrant {
                joined_at,
                granted_at: now,
                inherited_at: None,
                is_expired: false,
            };
            let known = known.get(&id).filter(|grant| grant.joined_at == joined_at);
            self.granted.insert(id, known.copied().unwrap_or(new));
        }
    }

    /// Members without a grant for this many halves of their timeout.
    fn without_grant(&self, now: RunTime, halves: u32) -> impl Iterator<Item = &Member> {
        self.deadlines(halves)
            .filter(move |(_, at)| now >= *at)
            .filter_map(|(id, _)| self.table.member(id))
    }

    /// For each member, the end of this many halves of its timeout.
    fn deadlines(&self, halves: u32) -> impl Iterator<Item = (NodeId, RunTime)> {
        self.granted.iter().map(move |(id, grant)| {
            let timeout = self.failure_timeout(*id) * halves / 2;
            (*id, grant.granted_at + timeout)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::{LeaseTable, MARGIN, Member, NodeId, RunTime, SlotTable, takes_nothing_from};
    use crate::slot_table::examples::{
        absent, commit, fail, member, new_cluster, replicated, settle,
    };
    use crate::slot_table::{MembershipState, TableChange};

    fn table_of(count: u8) -> Arc<SlotTable> {
        Arc::new(new_cluster(count, 0))
    }

    fn expire(leases: &mut LeaseTable, now: RunTime) -> Vec<NodeId> {
        leases.expire(now).iter().map(|member| member.id).collect()
    }

    /// Applies a change to the table and updates the grants.
    fn change(
        leases: &mut LeaseTable,
        table: &Arc<SlotTable>,
        change: &TableChange,
        now: RunTime,
    ) -> Arc<SlotTable> {
        let mut next = SlotTable::clone(table);
        next.apply(change).expect("a valid change");
        let next = Arc::new(next);
        leases.update_table(&next, now);
        next
    }

    const START: RunTime = RunTime::ZERO;
    const NANO: Duration = Duration::from_nanos(1);
    const LEASE: Duration = Duration::from_secs(2);
    const TIMEOUT: Duration = Duration::from_millis(2_200).saturating_add(MARGIN);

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
        let begun = START + 100 * NANO;
        let granted = START + 1_000 * NANO;
        let mut leases = LeaseTable::begin(&table, LEASE, begun);
        assert_eq!(
            leases.expire(begun + TIMEOUT - NANO).len(),
            0,
            "a new leader waits for all members"
        );
        assert!(leases.grant(&table.members[1], granted));
        assert_eq!(leases.next_expiry(granted), Some(begun + TIMEOUT));
        assert_eq!(leases.next_expiry(begun + TIMEOUT), Some(granted + TIMEOUT));
        let expired = expire(&mut leases, begun + TIMEOUT);
        assert_eq!(expired, [member(0).id]);
        assert_eq!(leases.expire(granted + TIMEOUT).len(), 2);
    }

    #[test]
    fn the_last_member_without_a_new_lease_expires_with_its_old_one() {
        let table = table_of(3);
        let earlier = START + 100 * NANO;
        let elected = |now: RunTime, renewals: usize| {
            let mut leases = LeaseTable::begin(&table, LEASE, now);
            leases.inherit(earlier, now);
            assert!(
                table.members[..renewals]
                    .iter()
                    .all(|member| leases.grant(member, now))
            );
            leases
        };
        let soon = START + LEASE * 3 / 4;
        let end = earlier + TIMEOUT;
        assert_eq!(expire(&mut elected(soon, 2), end - NANO), []);
        assert_eq!(expire(&mut elected(soon, 2), end), [member(2).id]);
        assert_eq!(
            expire(&mut elected(soon, 3), end),
            [],
            "all have new leases"
        );
        assert_eq!(
            expire(&mut elected(soon, 1), end),
            [],
            "one of the two may only be slow"
        );
        assert_eq!(
            expire(&mut elected(earlier + LEASE, 2), end),
            [],
            "there was no leader for long"
        );
        let mut interrupted = elected(soon, 1);
        interrupted.restart_timeouts(START + LEASE);
        assert!(interrupted.grant(&table.members[1], START + LEASE));
        assert_eq!(
            expire(&mut interrupted, end),
            [],
            "all timeouts have started again"
        );
    }

    /// Otherwise the first one's slots could go to the second one, which is dead, too.
    #[test]
    fn members_that_fail_together_are_declared_dead_together() {
        let table = table_of(3);
        let after_grant_at = |second: RunTime| {
            let mut leases = LeaseTable::begin(&table, LEASE, START);
            assert!(
                leases.grant(&table.members[1], second)
                    && leases.grant(&table.members[2], START + TIMEOUT - NANO)
            );
            leases
        };
        let later = TIMEOUT / 4;
        let mut leases = after_grant_at(START + later);
        assert!(
            !leases.should_expire(START + TIMEOUT + later - NANO)
                && leases.should_expire(START + TIMEOUT + later)
        );
        assert_eq!(
            expire(&mut leases, START + TIMEOUT + later),
            [member(0).id, member(1).id]
        );

        let mut leases = after_grant_at(START + TIMEOUT * 3 / 4);
        assert!(
            leases.should_expire(START + TIMEOUT),
            "the others are not overdue"
        );
        assert!(!leases.should_expire(START + TIMEOUT * 3 / 2 - NANO));
        assert!(
            leases.should_expire(START + TIMEOUT * 3 / 2),
            "it waits for half a timeout at most"
        );
        assert_eq!(expire(&mut leases, START + TIMEOUT * 3 / 2), [member(0).id]);
    }

    /// A later leader with a shorter timeout must not expire the lease while its holder still
    /// serves.
    #[test]
    fn a_lease_of_an_earlier_leader_keeps_its_duration() {
        let mut table = SlotTable::clone(&table_of(2));
        table.members[1].lease_ms = 5_000;
        let mut leases = LeaseTable::begin(&Arc::new(table), LEASE / 4, START);
        assert_eq!(leases.expire(START + LEASE).len(), 0);
        let end = START + Duration::from_millis(5_500);
        let expired = expire(&mut leases, end);
        assert_eq!(
            expired,
            [member(0).id],
            "the other lease may still be valid on a slow clock"
        );
        assert_eq!(leases.expire(end + MARGIN).len(), 2);
    }

    #[test]
    fn a_process_declared_dead_gets_no_lease() {
        let table = table_of(2);
        let mut leases = LeaseTable::begin(&table, LEASE, START);
        assert!(leases.grant(&table.members[0], START + LEASE));
        assert_eq!(expire(&mut leases, START + 2 * LEASE), [member(1).id]);
        assert!(
            !leases.grant(&table.members[1], START + 2 * LEASE),
            "its slots may be reassigned"
        );
        let failure = absent(&table, &[1], MembershipState::Active, 10);
        let without = change(&mut leases, &table, &failure, START + 2 * LEASE);
        assert!(
            !leases.grant(&table.members[1], START + 2 * LEASE),
            "it is absent"
        );
        let returned = change(
            &mut leases,
            &without,
            &TableChange::Join(member(1)),
            START + 2 * LEASE,
        );
        assert!(
            !leases.grant(&table.members[1], START + 2 * LEASE),
            "that table is from before its absence"
        );
        assert!(leases.grant(&returned.members[1], START + 2 * LEASE));
    }

    #[test]
    fn a_process_that_joins_again_at_once_gets_a_lease() {
        let mut table = SlotTable::clone(&table_of(2));
        let mut leases = LeaseTable::begin(&Arc::new(table.clone()), LEASE, START);
        assert_eq!(leases.expire(START + 2 * LEASE).len(), 2);
        table
            .apply(&absent(&table, &[1], MembershipState::Active, 10))
            .expect("a member");
        table
            .apply(&TableChange::Join(member(1)))
            .expect("the same process");
        leases.update_table(&Arc::new(table.clone()), START + 2 * LEASE);
        assert!(leases.grant(&table.members[1], START + 2 * LEASE));
        assert_eq!(
            expire(&mut leases, START + 2 * LEASE),
            [member(0).id],
            "only its absence is missing"
        );
    }

    /// Otherwise a leader that regains its quorum in the same term could grant a lease to a process
    /// before its own proposal of its absence is committed.
    #[test]
    fn an_interrupted_leadership_remembers_dead_processes() {
        let table = table_of(2);
        let mut leases = LeaseTable::begin(&table, LEASE, START);
        assert!(leases.grant(&table.members[0], START + 2 * LEASE));
        let late = START + 2 * LEASE + LEASE / 2;
        assert_eq!(expire(&mut leases, late), [member(1).id]);
        leases.restart_timeouts(START + 4 * LEASE);
        leases.update_table(&table, START + 4 * LEASE);
        assert!(
            !leases.grant(&table.members[1], START + 4 * LEASE),
            "its slots may be reassigned at any moment"
        );
        assert_eq!(
            expire(&mut leases, START + 4 * LEASE),
            [member(1).id],
            "only its absence is proposed again"
        );
    }

    #[test]
    fn a_restarted_process_gets_a_full_timeout() {
        let table = table_of(2);
        let mut leases = LeaseTable::begin(&table, LEASE, START);
        let restarted = Member {
            incarnation: 2,
            ..member(1)
        };
        let late = START + 2 * LEASE;
        change(&mut leases, &table, &TableChange::Join(restarted), late);
        assert_eq!(expire(&mut leases, late + LEASE), [member(0).id]);
    }
}
