//! Proposes the place of a database: at its first use, for `CLUSTER MOVE-DATABASE`, and after a
//! join.

use std::sync::Arc;

use crate::node::Node;
use crate::table_client::SubmitError;
use larder_base::slot::Slot;
use larder_cluster_rules::databases::{first_placement, relief};
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_table::{ChangeError, Member, SlotRange, SlotTable, TableChange};
use larder_hub::cluster::AdminError;

/// Proposals for one database. Each of the other databases, or a change of the members, may make
/// one outdated.
const ATTEMPTS_MAX: usize = 20;

/// Places the databases for which commands wait. These commands repeat their request until their
/// time is over.
pub(crate) async fn place_requested(node: Arc<Node>) {
    loop {
        for slot in node.hub().cluster.requested_placements().await.iter() {
            if let Err(error) = place(&node, slot, None).await {
                let db = node.hub().keyspace.spread().database_of(slot);
                tracing::debug!("cannot place database {db} yet: {error}");
            }
        }
    }
}

/// Makes a member the target of a database. An unused database is placed there.
pub(crate) async fn move_to(node: &Node, slot: Slot, to: NodeId) -> Result<(), AdminError> {
    place(node, slot, Some(to)).await?;
    let change = TableChange::MoveDatabase {
        slot: slot.number(),
        to,
    };
    if let Some(version) = node.tables().ensure(change).await? {
        node.tables().wait_for_version(version).await;
    }
    Ok(())
}

/// The leader's next move of a database to a node that has joined, by the announced sizes.
pub(super) fn next_relief(node: &Node, table: &SlotTable) -> Option<TableChange> {
    let view = node.gossip().view().borrow().clone();
    let metadata_of = |member: &Member| Some(&view.peers.get(&member.id)?.metadata);
    let bytes_of = |range: &SlotRange| {
        let db = table.spread.database_of(Slot::new(range.start)?);
        metadata_of(table.owner(range.start)?)?
            .database_bytes
            .get(&db)
            .copied()
    };
    // A member that has not announced its memory yet counts as one without room.
    let limit_of = |member: &Member| metadata_of(member).map_or(1, |it| it.memory.limit_bytes);
    relief::next_move(table, bytes_of, limit_of)
}

/// Places a database unless it has been used. After a success, this node's table lists it.
async fn place(node: &Node, slot: Slot, wanted: Option<NodeId>) -> Result<(), AdminError> {
    for _ in 0..ATTEMPTS_MAX {
        let table = node.ownership().table();
        if !table.is_unused_database(slot) {
            return Ok(());
        }
        let new = first_placement(&table, slot, wanted)
            .ok_or(AdminError::Rejected(ChangeError::NoTarget))?;
        let owner = new.owner;
        match node.tables().submit(TableChange::PlaceDatabase(new)).await {
            Ok(version) => {
                let name = table.member(owner).map_or("", |member| &member.name);
                tracing::info!(
                    "placed database {} on {name}",
                    table.spread.database_of(slot)
                );
                node.tables().wait_for_version(version).await;
            }
            Err(SubmitError::Rejected(_)) => node.tables().refresh().await,
            Err(SubmitError::NoLeader) => return Err(AdminError::NoLeader),
        }
    }
    Err(AdminError::Rejected(ChangeError::Outdated))
}
