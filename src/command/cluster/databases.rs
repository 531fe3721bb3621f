//! CLUSTER DATABASES and MOVE-DATABASE: the places of the whole databases, which the slot map for
//! clients leaves out.

use super::keys::count_entries;
use super::manage::submit;
use super::require_cluster;
use super::state::{unknown_node, write_integer_field, write_text_field};
use crate::core::context::Cx;
use larder_base::num::parse_i64;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_table::ChangeError;
use larder_hub::cluster::AdminRequest;
use larder_resp::args::Args;
use larder_resp::error::Error;

/// Replies with a map for each database that has been used. `node` and `target` are IDs, which
/// differ during a move, and are empty while there is none. Only the owner adds `keys` and `bytes`.
pub(super) fn list(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    require_cluster(cx)?;
    let view = cx.hub.cluster.router.view();
    let table = &view.table;
    let id_of = |index: u16| {
        table
            .members
            .get(usize::from(index))
            .map(|member| member.id.to_string())
    };
    cx.reply.array(table.database_ranges().len());
    for (slot, range) in table.used_databases().iter().zip(table.database_ranges()) {
        cx.reply.map(if view.is_local(slot) { 6 } else { 4 });
        write_integer_field(cx, "database", table.spread.database_of(slot) as u64);
        write_text_field(cx, "node", id_of(range.owner).unwrap_or_default());
        write_text_field(cx, "target", id_of(range.target).unwrap_or_default());
        cx.reply.bulk_str("replicas");
        cx.reply.array(table.in_sync(range.start).count());
        for replica in table.in_sync(range.start) {
            cx.reply.bulk_display(replica.id);
        }
        if view.is_local(slot) {
            let keys = count_entries(cx, range.start..=range.end);
            write_integer_field(cx, "keys", keys);
            write_integer_field(cx, "bytes", cx.hub.keyspace.database_bytes(slot));
        }
    }
    Ok(())
}

pub(super) fn move_to(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    submit(cx, |cx| plan_move(cx, args))
}

fn plan_move(cx: &Cx<'_>, args: Args<'_>) -> Result<AdminRequest, Error> {
    let database = parse_i64(&args[2]).and_then(|database| usize::try_from(database).ok());
    let spread = cx.hub.keyspace.spread();
    let slot = database.and_then(|db| spread.slot_of_database(db));
    let slot = slot.ok_or_else(|| {
        Error::err(format_args!(
            "the database must be an integer from 0 to 15, and not {spread}, which is spread over all nodes"
        ))
    })?;
    let view = cx.hub.cluster.router.view();
    let member = NodeId::parse(&args[3]).and_then(|id| view.table.member(id));
    let member = member.ok_or_else(|| unknown_node(&args[3]))?;
    if !member.accepts_slots() {
        return Err(Error::err(ChangeError::NoTarget));
    }
    Ok(AdminRequest::MoveDatabase {
        slot,
        to: member.id,
    })
}
