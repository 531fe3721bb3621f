//! Reconnects to members that gossip has lost, at their address in the slot table.
//!
//! Gossip discovers nodes through the seeds and through each other. A member that returned with a
//! new address while no seed is alive stays undiscovered and counts as dead. While gossip sees all
//! members, nothing is sent.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::gossip::membership::MembershipView;
use crate::limits::GOSSIP_RECONNECTS_MAX;
use crate::node::Node;
use crate::tick;
use larder_base::limits::GOSSIP_SEED_PERIOD;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_table::SlotTable;

/// Contacts lost members periodically.
pub(crate) async fn run(node: Arc<Node>) {
    for round in 0..usize::MAX {
        tick::within(GOSSIP_SEED_PERIOD).await;
        let table = node.ownership().newest();
        let view = node.gossip().view().borrow().clone();
        for (id, address) in silent_members(&table, &view, node.id(), round) {
            // The last address from gossip may belong to another node now.
            node.rpc().set_address(id, address);
            node.gossip().contact(address);
        }
    }
}

/// Members except `own` that gossip does not see. Returns up to [`GOSSIP_RECONNECTS_MAX`], and
/// others in the next round.
fn silent_members(
    table: &SlotTable,
    view: &MembershipView,
    own: NodeId,
    round: usize,
) -> Vec<(NodeId, SocketAddr)> {
    let is_heard = |id: NodeId| id == own || view.peers.get(&id).is_some_and(|peer| peer.alive);
    let missing = table.members.iter().filter(|member| !is_heard(member.id));
    let mut missing: Vec<_> = missing
        .map(|member| (member.id, member.peer_address))
        .collect();
    let turns = missing.len().div_ceil(GOSSIP_RECONNECTS_MAX).max(1);
    missing.rotate_left(round % turns * GOSSIP_RECONNECTS_MAX);
    missing.truncate(GOSSIP_RECONNECTS_MAX);
    missing
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{GOSSIP_RECONNECTS_MAX, silent_members};
    use crate::gossip::membership::MembershipView;
    use crate::gossip::metadata;
    use larder_base::rng::Rng;
    use larder_cluster_rules::id::{NodeId, NodeProcess};
    use larder_cluster_rules::slot_table::{Member, SlotTable};

    fn member(number: u16) -> Member {
        let id = NodeId::random(&mut Rng::seeded(u64::from(number)));
        Member::new(
            NodeProcess { id, incarnation: 1 },
            ([10, 0, 0, 1], number).into(),
        )
    }

    fn gossiped(member: &Member, alive: bool) -> (NodeId, metadata::PeerMetadata) {
        let peer = metadata::PeerMetadata {
            id: member.id,
            incarnation: member.incarnation,
            peer_addr: ([10, 0, 0, 9], 1).into(),
            alive,
            metadata: metadata::NodeMetadata::default(),
        };
        (member.id, peer)
    }

    #[test]
    fn lost_members_are_contacted_in_turns() {
        let table = SlotTable {
            members: (0..12).map(member).collect(),
            ..SlotTable::default()
        };
        let own = table.members[0].id;
        let mut view = MembershipView::default();
        view.peers.extend([
            gossiped(&table.members[1], true),
            gossiped(&table.members[2], false),
        ]);
        let rounds: Vec<_> = (0..3)
            .map(|round| silent_members(&table, &view, own, round))
            .collect();
        assert!(
            rounds
                .iter()
                .all(|round| round.len() == GOSSIP_RECONNECTS_MAX)
        );
        let ports: BTreeSet<u16> = rounds
            .iter()
            .flatten()
            .map(|(_, address)| address.port())
            .collect();
        assert_eq!(ports, (2..12).collect(), "all lost members");
        view.peers
            .extend(table.members.iter().map(|member| gossiped(member, true)));
        assert!(silent_members(&table, &view, own, 7).is_empty());
    }
}
