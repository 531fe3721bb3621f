//! CLUSTER SLOTS, SHARDS and NODES: the slot map for clients.
//!
//! Replies are cached per slot table, protocol and client network, so all nodes send equal bytes
//! for the same table. NODES differs in `myself`. SHARDS and NODES also flag unreachable nodes;
//! such replies are not cached.
//!
//! - Each node is the master of its slots. SLOTS also lists the replicas in sync, if
//!   `cluster-announce-replicas` is set.
//! - An absent member stays listed as failed, as in Redis, also with the slots that wait for it.
//! - Slots are in ascending order, and adjacent ranges with the same owner are merged.
//! - The slots of the whole databases are left out.
//! - A host is never empty.
//! - The map is always complete, because a client would keep a partial one.

use std::collections::BTreeSet;
use std::fmt::Write;

use bytes::Bytes;

use super::{await_lease, is_leased, my_id, require_lease};
use crate::core::context::Cx;
use crate::reply_parts::{write_integer, write_text};
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::routing::{CACHED_REPLY_KINDS, RoutingView};
use larder_cluster_rules::slot_placement::NO_OWNER;
use larder_cluster_rules::slot_table::{ClientNetwork, Member, SlotTable, TableVersion};
use larder_hub::Hub;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::{Proto, Reply};

/// Indexes of cached replies in a view. The first three kinds have a second entry for RESP3.
/// Clients on the external network have entries of their own, at an offset of [`EXTERNAL`].
const SLOTS: usize = 0;
const SLOTS_WITH_REPLICAS: usize = 2;
const SHARDS: usize = 4;
const NODES: usize = 6;
const DIGEST: usize = 7;
const EXTERNAL: usize = 8;
const _: () = assert!(DIGEST < EXTERNAL && NODES + EXTERNAL < CACHED_REPLY_KINDS);

/// Default of cluster-port, as an offset from the clients' port.
const BUS_PORT_OFFSET: u16 = 10_000;

pub(super) fn slots(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    require_lease(cx)?;
    let view = cx.hub.cluster.router.view();
    require_fully_assigned(&view.table)?;
    let proto = cx.reply.proto();
    let network = cx.session.network;
    let has_replicas = cx.worker.config().cluster_announce_replicas && !is_glide(cx);
    let kind = if has_replicas {
        SLOTS_WITH_REPLICAS
    } else {
        SLOTS
    };
    let cached = view.cached_replies[cache_index(kind, proto, network)].get_or_init(|| {
        encode_reply(proto, |reply| {
            write_slots(reply, &view.table, network, has_replicas)
        })
    });
    cx.reply.raw_stored(cached.clone());
    Ok(())
}

/// Whether the client is Valkey GLIDE, which gives each address one role. If a primary is also
/// listed as a replica, GLIDE leaves it out of FLUSHALL, DBSIZE and SCAN, without an error.
fn is_glide(cx: &Cx<'_>) -> bool {
    cx.session.client.labels().library.starts_with("Glide")
}

pub(super) fn shards(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    require_lease(cx)?;
    let view = cx.hub.cluster.router.view();
    require_fully_assigned(&view.table)?;
    let unreachable = unreachable_members(cx.hub, &view.table);
    let proto = cx.reply.proto();
    let network = cx.session.network;
    if !unreachable.is_empty() {
        write_shards(cx.reply, &view.table, network, &unreachable);
        return Ok(());
    }
    let cached = view.cached_replies[cache_index(SHARDS, proto, network)].get_or_init(|| {
        encode_reply(proto, |reply| {
            write_shards(reply, &view.table, network, &[])
        })
    });
    cx.reply.raw_stored(cached.clone());
    Ok(())
}

pub(super) fn nodes(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    super::require_cluster(cx)?;
    let view = cx.hub.cluster.router.view();
    let me = my_id(cx.hub, &view);
    let network = cx.session.network;
    let mut unreachable = unreachable_members(cx.hub, &view.table);

    if view.table.member(me).is_none() {
        let mut text = unregistered_node_line(cx, me);
        text.push_str(&node_lines(&view.table, network, me, &unreachable));
        cx.reply.verbatim("txt", text.as_bytes());
        return Ok(());
    }

    await_lease(cx)?;
    // Without a lease the map may be outdated, and this node cannot serve its slots.
    if !is_leased(cx) {
        unreachable.push(me);
    }

    if unreachable.is_empty() {
        let at = cache_index(NODES, Proto::Resp2, network);
        let text = view.cached_replies[at]
            .get_or_init(|| node_lines(&view.table, network, me, &[]).into());
        cx.reply.verbatim("txt", text);
    } else {
        cx.reply.verbatim(
            "txt",
            node_lines(&view.table, network, me, &unreachable).as_bytes(),
        );
    }
    Ok(())
}

/// Returns the table's digest, which is equal on nodes with the same table. It is computed once per
/// table.
pub(super) fn digest(view: &RoutingView) -> u64 {
    let cached = view.cached_replies[DIGEST]
        .get_or_init(|| Bytes::copy_from_slice(&view.table.digest().to_le_bytes()));
    cached.as_ref().try_into().map_or(0, u64::from_le_bytes)
}

/// Returns the present members that this node cannot reach, in the table's order.
pub(super) fn unreachable_members(hub: &Hub, table: &SlotTable) -> Vec<NodeId> {
    let status = hub.cluster.status();
    let unreachable = status
        .peers
        .iter()
        .filter(|peer| !peer.alive && table.member(peer.id).is_some_and(Member::is_present));
    unreachable.map(|peer| peer.id).collect()
}

/// Returns a member's epoch: the table version that last gave it a slot, or 0 without slots.
pub(super) fn epoch_of(table: &SlotTable, place: usize) -> TableVersion {
    table
        .hash_ranges()
        .iter()
        .filter(|run| run.owner as usize == place)
        .map(|run| run.epoch)
        .max()
        .unwrap_or(TableVersion::NONE)
}

/// Returns whether every hash slot has an owner.
pub(super) fn is_fully_assigned(table: &SlotTable) -> bool {
    !table.ranges.is_empty() && table.hash_ranges().iter().all(|run| run.owner != NO_OWNER)
}

fn require_fully_assigned(table: &SlotTable) -> Result<(), Error> {
    if is_fully_assigned(table) {
        Ok(())
    } else {
        Err(Error::ClusterDown)
    }
}

fn cache_index(kind: usize, proto: Proto, network: ClientNetwork) -> usize {
    kind + usize::from(proto == Proto::Resp3)
        + if network == ClientNetwork::External {
            EXTERNAL
        } else {
            0
        }
}

/// Encodes what `write` writes.
fn encode_reply(proto: Proto, write: impl FnOnce(&mut Reply)) -> Bytes {
    let mut reply = Reply::new(proto);
    write(&mut reply);
    let mut bytes = Vec::new();
    reply.take_into(&mut bytes);
    Bytes::from(bytes.into_boxed_slice())
}

/// Returns the slot ranges in ascending order, each with its owner and, if wanted, its replicas in
/// sync. Adjacent ranges of the same nodes are merged.
fn owned_ranges(table: &SlotTable, has_replicas: bool) -> Vec<(u16, u16, Vec<&Member>)> {
    let mut ranges: Vec<(u16, u16, Vec<&Member>)> = Vec::new();
    for run in table.hash_ranges() {
        let Some(owner) = table.members.get(run.owner as usize) else {
            continue;
        };
        let mut nodes = vec![owner];
        if has_replicas {
            nodes.extend(table.in_sync(run.start));
        }
        match ranges.last_mut() {
            Some((_, end, before)) if *end + 1 == run.start && *before == nodes => *end = run.end,
            _ => ranges.push((run.start, run.end, nodes)),
        }
    }
    ranges
}

fn write_slots(reply: &mut Reply, table: &SlotTable, network: ClientNetwork, has_replicas: bool) {
    let ranges = owned_ranges(table, has_replicas);
    reply.array(ranges.len());
    for (start, end, nodes) in ranges {
        reply.array(2 + nodes.len());
        reply.integer(start.into());
        reply.integer(end.into());
        for node in nodes {
            write_node(reply, node, network);
        }
    }
}

fn write_node(reply: &mut Reply, node: &Member, network: ClientNetwork) {
    reply.array(4);
    let (host, port) = node.client_address.endpoint_for(network);
    reply.bulk_str(host);
    reply.integer(port.into());
    reply.bulk_display(node.id);
    match node.client_address.hostname_for(network) {
        None => reply.map(0),
        Some(name) => {
            reply.map(1);
            write_text(reply, "hostname", name);
        }
    }
}

fn write_shards(
    reply: &mut Reply,
    table: &SlotTable,
    network: ClientNetwork,
    unreachable: &[NodeId],
) {
    reply.array(table.members.len());
    for member in &table.members {
        let ranges = table.merged_ranges(member.id);

        reply.map(2);
        reply.bulk_str("slots");
        reply.array(2 * ranges.len());
        for (start, end) in ranges {
            reply.integer(start.into());
            reply.integer(end.into());
        }

        reply.bulk_str("nodes");
        reply.array(1);
        let (host, port) = member.client_address.endpoint_for(network);
        let hostname = member.client_address.hostname_for(network);
        reply.map(7 + usize::from(hostname.is_some()));
        reply.bulk_str("id");
        reply.bulk_display(member.id);
        write_integer(reply, "port", port.into());
        write_text(reply, "ip", host);
        write_text(reply, "endpoint", host);
        if let Some(hostname) = hostname {
            write_text(reply, "hostname", hostname);
        }

        write_text(reply, "role", "master");
        write_integer(reply, "replication-offset", 0);
        reply.bulk_str("health");
        reply.bulk_str(
            if unreachable.contains(&member.id) || !member.is_present() {
                "fail"
            } else {
                "online"
            },
        );
    }
}

/// Returns the client addresses of the replicas that INFO and ROLE list: host and port.
///
/// These are the in-sync replicas of the slot that has the fewest. Clients pass their number to
/// WAIT, and a write reaches only the replicas of its own slot.
pub fn own_replicas(cx: &Cx<'_>) -> Vec<(String, u16)> {
    let view = cx.hub.cluster.router.view();
    let replicas = fewest_replicas(&view).into_iter();
    let addresses = replicas.map(|replica| replica.client_address.endpoint_for(cx.session.network));
    addresses
        .map(|(host, port)| (host.to_owned(), port))
        .collect()
}

/// Returns the in-sync replicas of the slot of this node that has the fewest.
pub fn fewest_replicas(view: &RoutingView) -> Vec<&Member> {
    let table = &view.table;
    let starts = table.owned_ranges(view.node_id).map(|range| range.start);
    let slot = starts.min_by_key(|&start| table.in_sync(start).count());
    slot.into_iter()
        .flat_map(|slot| table.in_sync(slot))
        .collect()
}

/// Returns the members that are replicas in sync of some slots of a node, in the table's order.
fn replicas_of(table: &SlotTable, primary: NodeId) -> Vec<&Member> {
    let in_sync = table
        .owned_ranges(primary)
        .flat_map(|run| table.in_sync(run.start));
    let ids: BTreeSet<NodeId> = in_sync.map(|member| member.id).collect();
    ids.into_iter().filter_map(|id| table.member(id)).collect()
}

/// Formats a line of CLUSTER REPLICAS for each replica in sync of some slots of a node.
pub(super) fn replica_lines(cx: &Cx<'_>, view: &RoutingView, primary: NodeId) -> Vec<String> {
    let table = &view.table;
    let me = my_id(cx.hub, view);
    let unreachable = unreachable_members(cx.hub, table);
    let line = |replica: &Member| {
        let role = format!(
            "slave{} {primary}",
            if unreachable.contains(&replica.id) {
                ",fail?"
            } else {
                ""
            }
        );
        node_line(table, replica, cx.session.network, me, &role, &unreachable)
    };
    replicas_of(table, primary).into_iter().map(line).collect()
}

/// Formats a member without its slots. `role` has the flags for its role and state, and its master.
fn node_line(
    table: &SlotTable,
    member: &Member,
    network: ClientNetwork,
    me: NodeId,
    role: &str,
    unreachable: &[NodeId],
) -> String {
    let Member {
        id,
        client_address: client,
        peer_address: peer,
        ..
    } = member;

    let myself = if *id == me { "myself," } else { "" };
    let link = if *id != me && (unreachable.contains(id) || !member.is_present()) {
        "disconnected"
    } else {
        "connected"
    };

    let (host, port) = client.endpoint_for(network);
    let hostname = client
        .hostname_for(network)
        .map_or(String::new(), |name| format!(",{name}"));
    let epoch = table
        .index_of(*id)
        .map_or(TableVersion::NONE, |place| epoch_of(table, place));
    format!(
        "{id} {host}:{port}@{}{hostname} {myself}{role} 0 0 {epoch} {link}",
        peer.port()
    )
}

/// Formats a line per member, in the table's order.
fn node_lines(
    table: &SlotTable,
    network: ClientNetwork,
    me: NodeId,
    unreachable: &[NodeId],
) -> String {
    let mut text = String::new();
    for member in &table.members {
        let role = match member.absence {
            Some(_) => "master,fail -",
            None if unreachable.contains(&member.id) => "master,fail? -",
            None => "master -",
        };
        text.push_str(&node_line(table, member, network, me, role, unreachable));

        for (start, end) in table.merged_ranges(member.id) {
            // Writing to a string cannot fail.
            let _ = if start == end {
                write!(text, " {start}")
            } else {
                write!(text, " {start}-{end}")
            };
        }
        text.push('\n');
    }
    text
}

/// Formats the line of a node that is not a member yet. Its host is empty: clients keep the address
/// that they connected to.
fn unregistered_node_line(cx: &mut Cx<'_>, me: NodeId) -> String {
    let config = cx.worker.config();
    let bus = match config.cluster_port {
        0 => config.port.saturating_add(BUS_PORT_OFFSET),
        port => port,
    };
    let port = match cx.session.network {
        ClientNetwork::Internal => config.port,
        ClientNetwork::External if config.cluster_announce_external_port != 0 => {
            config.cluster_announce_external_port
        }
        ClientNetwork::External => config.cluster_external_port,
    };
    format!("{me} :{port}@{bus} myself,master - 0 0 0 connected\n")
}
