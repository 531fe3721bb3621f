//! All commands, in the order of COMMAND. A new family needs a line in `FAMILIES`.

use crate::acl;
use crate::admin::{
    client, config, connection, debug, flush, info, introspect, latency, memory, monitor, overview,
    persistence, server, shutdown, slowlog, unsupported,
};
use crate::core::registry::{self, CommandTable};
use crate::core::spec::Spec;
use crate::data::{
    bitmap, dump, expire, geo, hash, hyperloglog, keyspace, list, object, scan, set, sort, stream,
    string, zset,
};
use crate::scripting::{self, function};
use crate::{cache, cluster, pubsub, transaction};

static FAMILIES: &[&[Spec]] = &[
    string::read::COMMANDS,
    string::write::COMMANDS,
    string::compare::COMMANDS,
    string::incr::COMMANDS,
    string::increx::COMMANDS,
    string::edit::COMMANDS,
    string::multi::COMMANDS,
    string::lcs::COMMANDS,
    cache::getlease::COMMANDS,
    bitmap::bit::COMMANDS,
    bitmap::count::COMMANDS,
    bitmap::op::COMMANDS,
    bitmap::field::COMMANDS,
    hyperloglog::COMMANDS,
    stream::add::COMMANDS,
    stream::range::COMMANDS,
    stream::remove::COMMANDS,
    stream::read::COMMANDS,
    stream::group::COMMANDS,
    stream::pending::COMMANDS,
    stream::claim::COMMANDS,
    stream::xinfo::COMMANDS,
    list::push::COMMANDS,
    list::read::COMMANDS,
    list::edit::COMMANDS,
    list::pop::COMMANDS,
    list::lmove::COMMANDS,
    list::blocking::COMMANDS,
    hash::read::COMMANDS,
    hash::write::COMMANDS,
    hash::incr::COMMANDS,
    hash::random::COMMANDS,
    hash::expire::COMMANDS,
    hash::ttl::COMMANDS,
    hash::getex::COMMANDS,
    set::member::COMMANDS,
    set::random::COMMANDS,
    set::algebra::COMMANDS,
    sort::COMMANDS,
    zset::add::COMMANDS,
    zset::remove::COMMANDS,
    zset::read::COMMANDS,
    zset::range::COMMANDS,
    zset::pop::COMMANDS,
    zset::random::COMMANDS,
    zset::algebra::COMMANDS,
    geo::add::COMMANDS,
    geo::read::COMMANDS,
    geo::search::COMMANDS,
    connection::COMMANDS,
    client::COMMANDS,
    info::COMMANDS,
    config::COMMANDS,
    shutdown::COMMANDS,
    keyspace::COMMANDS,
    dump::COMMANDS,
    expire::COMMANDS,
    scan::COMMANDS,
    object::COMMANDS,
    flush::COMMANDS,
    cache::prefix::COMMANDS,
    cache::purge::COMMANDS,
    cache::hotkeys::COMMANDS,
    overview::COMMANDS,
    monitor::COMMANDS,
    pubsub::subscribe::COMMANDS,
    pubsub::publish::COMMANDS,
    pubsub::inspect::COMMANDS,
    slowlog::COMMANDS,
    latency::COMMANDS,
    memory::COMMANDS,
    acl::specs::COMMANDS,
    debug::COMMANDS,
    server::COMMANDS,
    persistence::save::COMMANDS,
    persistence::replication::COMMANDS,
    unsupported::COMMANDS,
    cluster::COMMANDS,
    cluster::sentinel::COMMANDS,
    transaction::COMMANDS,
    scripting::eval::COMMANDS,
    scripting::manage::COMMANDS,
    function::manage::COMMANDS,
    function::call::COMMANDS,
    introspect::COMMANDS,
];

/// Returns the command table. The first call builds it, before a server starts.
///
/// # Panics
/// If two commands share a name, or a name is too long.
pub fn table() -> &'static CommandTable {
    registry::install(FAMILIES)
}
