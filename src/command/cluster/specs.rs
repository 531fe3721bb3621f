//! Specs of CLUSTER's subcommands. Names and numbers are Redis's. DRAIN, UNDRAIN, RECOVER,
//! SET-REPLICAS, DATABASES, MOVE-DATABASE and GETSLOTMIGRATIONS do not exist in Redis 7.

use super::{databases, keys, state, topology};
use crate::cluster::manage;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{ADMIN, Flags, LOADING, NO_ASYNC_LOADING, NOSCRIPT, STALE};
use crate::core::spec::handling::GatewayRule;
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use larder_resp::reply_schema::Schema;

pub(crate) const SUBCOMMANDS: &[Spec] = &[
    report_row("slots", topology::slots)
        .flags(LOADING | STALE)
        .since("3.0.0")
        .complexity("O(N), N the number of ranges; cached for each version of the slot table.")
        .summary("Returns the slot ranges in order, each with its node's host, port and ID.")
        .history(&[
            ("4.0.0", "Added node IDs."),
            ("7.0.0", "Added further address information as the fourth element."),
        ])
        .deprecated("7.0.0", "`CLUSTER SHARDS`")
        // First and last slot, the owner, and perhaps replicas.
        .reply(Schema::Array(&Schema::Array(&Schema::OneOf(&[Schema::Integer, SLOT_NODE]))))
        .finish(),
    report_row("shards", topology::shards)
        .flags(LOADING | STALE)
        .since("7.0.0")
        .complexity("O(N), N the number of nodes; cached for each version of the slot table.")
        .summary("Returns the shards with their slots; each node is one shard.")
        .reply(Schema::Array(&Schema::Map(&Schema::Bulk, &Schema::Array(&Schema::Any))))
        .finish(),
    report_row("nodes", topology::nodes)
        .since("3.0.0")
        .complexity("O(N), N the number of nodes; cached for each version of the slot table.")
        .summary("Lists the nodes, one per line: ID, address, flags, master, ping, pong, epoch, link, slots.")
        .reply(Schema::Verbatim)
        .finish(),
    report_row("info", state::info)
        .since("3.0.0")
        .complexity("O(N), N the number of nodes.")
        .summary("Returns this node's view of the cluster state as `field:value` lines.")
        .reply(Schema::Verbatim)
        .finish(),
    row("myid", state::my_id)
        .arity(2)
        .since("3.0.0")
        .summary("Returns the node's ID.")
        .reply(Schema::Bulk)
        .finish(),
    report_row("myshardid", state::my_id)
        .since("7.2.0")
        .summary("Returns the ID of the node's shard, which equals the node's ID.")
        .reply(Schema::Bulk)
        .finish(),
    row("keyslot", keys::slot_of_key)
        .arity(3)
        .since("3.0.0")
        .complexity("O(N), N the length of the key.")
        .summary("Returns the hash slot of a key.")
        .args(&[Arg::string("key")])
        .reply(Schema::Integer)
        .finish(),
    row("countkeysinslot", keys::count)
        .arity(3)
        .since("3.0.0")
        .summary("Counts the keys in a slot; 0 if another node owns the slot.")
        .args(&[Arg::integer("slot")])
        .reply(Schema::Integer)
        .finish(),
    row("getkeysinslot", keys::list)
        .arity(4)
        .tips(NONDETERMINISTIC)
        .since("3.0.0")
        .complexity("O(N), N the number of keys requested.")
        .summary("Returns up to `count` keys of a slot; none if another node owns the slot.")
        .args(&[Arg::integer("slot"), Arg::integer("count")])
        .reply(Schema::Array(&Schema::Bulk))
        .finish(),
    row("slot-stats", keys::stats)
        .arity(-4)
        .flags(STALE | LOADING)
        .tips(&["nondeterministic_output", "request_policy:all_shards"])
        .since("8.2.0")
        .complexity("O(N log N), N the number of slots requested.")
        .summary("Returns the key counts of this node's slots, for a range or for the largest slots.")
        .args(&[Arg::one_of("filter", &[SLOTS_RANGE, SLOTS_ORDER])])
        .reply(Schema::Array(&Schema::Tuple(&[Schema::Integer, Schema::Map(&Schema::Bulk, &Schema::Integer)])))
        .finish(),
    report_row("links", state::links)
        .since("7.0.0")
        .complexity("O(N), N the number of nodes.")
        .summary("Lists the links to other nodes.")
        .reply(Schema::Array(&Schema::Map(&Schema::Bulk, &Schema::Any)))
        .finish(),
    node_row("replicas", state::replicas)
        .since("5.0.0")
        .summary("Lists the nodes that are replicas of some slots of a node.")
        .reply(NODE_LINES)
        .finish(),
    node_row("slaves", state::replicas)
        .since("3.0.0")
        .summary("Lists the nodes that are replicas of some slots of a node.")
        .reply(NODE_LINES)
        .deprecated("5.0.0", "`CLUSTER REPLICAS`")
        .finish(),
    node_row("count-failure-reports", state::failure_reports)
        .since("3.0.0")
        .summary("Counts failure reports about a node; always 0, because leases decide.")
        .reply(Schema::Integer)
        .finish(),
    report_row("bumpepoch", state::bump_epoch)
        .flags(ADMIN_FLAGS)
        .since("3.0.0")
        .summary("Returns the epoch: the slot table's version.")
        .reply(Schema::Simple)
        .finish(),
    report_row("getslotmigrations", state::migrations)
        .since("9.0.0")
        .complexity("O(N), N the number of migrations.")
        .summary("Lists the slot migrations from and to this node, with their progress.")
        .reply(Schema::Array(&Schema::Map(&Schema::Bulk, &Schema::Any)))
        .finish(),
    own_row("drain", manage::drain)
        .arity(-2)
        .summary("Starts to move all slots off a node (by default this one), which then leaves the cluster.")
        .args(&[Arg::string("node-id").optional(), Arg::flag("force", "FORCE").optional()])
        .finish(),
    own_row("undrain", manage::undrain)
        .arity(-2)
        .summary("Cancels the drain of a node (by default this one), which joins again if it has left.")
        .args(&[Arg::string("node-id").optional()])
        .finish(),
    own_row("recover", manage::recover)
        .arity(-2)
        .summary("Rebuilds the cluster from this node's slot table after most voters are lost for good.")
        .args(&[Arg::flag("force", "FORCE").optional()])
        .runs_while_joining()
        .finish(),
    own_row("set-replicas", manage::set_replicas)
        .arity(3)
        .summary("Sets the number of replicas of each slot, from 0 to 3, for the whole cluster.")
        .args(&[Arg::integer("count")])
        .finish(),
    report_row("databases", databases::list)
        .since("1.0.0")
        .summary("Lists the databases that are in use and live on one node, with their nodes, and the size of this node's own.")
        .reply(Schema::Array(&Schema::Map(&Schema::Bulk, &Schema::Any)))
        .finish(),
    own_row("move-database", databases::move_to)
        .arity(4)
        .summary("Starts to move a database to a node, unless it is the spread one.")
        .args(&[Arg::integer("database"), Arg::string("node-id")])
        .finish(),
    unsupported_spec("addslots", -3, "3.0.0", BY_WEIGHT, &[Arg::integer("slot").multiple()]),
    unsupported_spec("addslotsrange", -4, "7.0.0", BY_WEIGHT, RANGES),
    unsupported_spec("delslots", -3, "3.0.0", BY_DRAIN, &[Arg::integer("slot").multiple()]),
    unsupported_spec("delslotsrange", -4, "7.0.0", BY_DRAIN, RANGES),
    unsupported_spec(
        "failover",
        -2,
        "3.0.0",
        "Not supported: the cluster moves a failed node's slots; use CLUSTER DRAIN to move them with their keys.",
        &[Arg::one_of("options", FAILOVER).optional()],
    ),
    unsupported_spec("flushslots", 2, "3.0.0", BY_DRAIN, &[]),
    unsupported_spec(
        "forget",
        3,
        "3.0.0",
        "Not supported: the cluster removes failed nodes; use CLUSTER DRAIN to remove a live one.",
        NODE_ID,
    ),
    unsupported_spec(
        "meet",
        -4,
        "3.0.0",
        "Not supported: the cluster finds its nodes through the parameter cluster-seeds.",
        &[
            Arg::string("ip"),
            Arg::integer("port"),
            Arg::integer("cluster_bus_port").optional().since("4.0.0"),
        ],
    ),
    unsupported_spec("replicate", 3, "3.0.0", "Not supported: the cluster places the replicas.", NODE_ID),
    row("reset", manage::unsupported)
        .arity(-2)
        .flags(ADMIN | STALE | NOSCRIPT)
        .since("3.0.0")
        .summary("Not supported: the cluster manages its members; use CLUSTER DRAIN to remove a node.")
        .args(&[Arg::one_of("hard_soft", RESET).optional()])
        .reply(Schema::Nothing)
        .finish(),
    unsupported_spec(
        "saveconfig",
        2,
        "3.0.0",
        "Not supported: the cluster saves its state in the directory of the parameter dir.",
        &[],
    ),
    unsupported_spec(
        "set-config-epoch",
        3,
        "3.0.0",
        "Not supported: the cluster agrees on the version of the slot table.",
        &[Arg::integer("config-epoch")],
    ),
    unsupported_spec(
        "setslot",
        -4,
        "3.0.0",
        "Not supported: the cluster moves slots with their keys; see CLUSTER GETSLOTMIGRATIONS.",
        &[Arg::integer("slot"), Arg::one_of("subcommand", SETSLOT)],
    ),
    row("help", manage::help)
        .arity(2)
        .flags(LOADING | STALE)
        .since("5.0.0")
        .summary("Lists the subcommands.")
        .reply(Schema::Array(&Schema::Simple))
        .finish(),
];

const ADMIN_FLAGS: Flags = ADMIN | STALE | NO_ASYNC_LOADING;
const NONDETERMINISTIC: &[&str] = &["nondeterministic_output"];
/// Start of the summaries of unsupported subcommands. The reason follows, and is also part of the
/// error.
pub(crate) const UNSUPPORTED: &str = "Not supported: ";

const BY_WEIGHT: &str = "Not supported: the cluster assigns slots by weight; see cluster-weight.";
const BY_DRAIN: &str =
    "Not supported: the cluster assigns slots itself; use CLUSTER DRAIN to empty a node.";

/// Host, port, ID, further address information.
const SLOT_NODE: Schema = Schema::Tuple(&[
    Schema::Bulk,
    Schema::Integer,
    Schema::Bulk,
    Schema::Map(&Schema::Bulk, &Schema::Bulk),
]);
const NODE_LINES: Schema = Schema::Array(&Schema::Bulk);

const NODE_ID: &[Arg] = &[Arg::string("node-id")];
const RANGES: &[Arg] = &[Arg::block(
    "start-slot_end-slot",
    &[Arg::integer("start-slot"), Arg::integer("end-slot")],
)
.multiple()];
const FAILOVER: &[Arg] = &[
    Arg::flag("force", "FORCE"),
    Arg::flag("takeover", "TAKEOVER"),
];
const RESET: &[Arg] = &[Arg::flag("hard", "HARD"), Arg::flag("soft", "SOFT")];
const SETSLOT: &[Arg] = &[
    Arg::string("importing").token("IMPORTING"),
    Arg::string("migrating").token("MIGRATING"),
    Arg::string("node").token("NODE"),
    Arg::flag("stable", "STABLE"),
];
const SLOTS_RANGE: Arg = Arg::block(
    "slotsrange",
    &[Arg::integer("start-slot"), Arg::integer("end-slot")],
)
.token("SLOTSRANGE");
const SLOTS_ORDER: Arg = Arg::block(
    "orderby",
    &[
        Arg::string("metric"),
        Arg::integer("limit").token("LIMIT").optional(),
        Arg::one_of(
            "order",
            &[Arg::flag("asc", "ASC"), Arg::flag("desc", "DESC")],
        )
        .optional(),
    ],
)
.token("ORDERBY");

/// What the rows of most subcommands share.
const fn row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .gateway(GatewayRule::Shared)
        .flags(STALE)
        .group(CommandGroup::Cluster)
        .complexity("O(1).")
}

/// A subcommand without arguments whose reply depends on the cluster's state.
const fn report_row(name: &'static str, handler: Handler) -> SpecBuilder {
    row(name, handler).arity(2).tips(NONDETERMINISTIC)
}

/// A subcommand of Larder that changes the cluster. Scripts cannot call it, because an import
/// replays those of its source.
const fn own_row(name: &'static str, handler: Handler) -> SpecBuilder {
    row(name, handler)
        .flags(ADMIN_FLAGS | NOSCRIPT)
        .since("1.0.0")
        .reply(Schema::Ok)
}

/// A subcommand that reports on the node which its argument names.
const fn node_row(name: &'static str, handler: Handler) -> SpecBuilder {
    row(name, handler)
        .arity(3)
        .flags(ADMIN | STALE)
        .tips(NONDETERMINISTIC)
        .args(NODE_ID)
}

const fn unsupported_spec(
    name: &'static str,
    arity: i32,
    since: &'static str,
    summary: &'static str,
    args: &'static [Arg],
) -> Spec {
    row(name, manage::unsupported)
        .arity(arity)
        .flags(ADMIN_FLAGS)
        .since(since)
        .summary(summary)
        .args(args)
        .reply(Schema::Nothing)
        .finish()
}
