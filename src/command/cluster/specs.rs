//! Specs of CLUSTER's subcommands. Names and numbers are Redis's. DRAIN, UNDRAIN, RECOVER,
//! SET-REPLICAS, DATABASES, MOVE-DATABASE and GETSLOTMIGRATIONS do not exist in Redis 7.

use super::{databases, keys, state, topology};
use crate::cluster::manage;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{ADMIN, Flags, LOADING, NO_ASYNC_LOADING, NOSCRIPT, STALE};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use larder_resp::reply_schema::Schema;

pub(crate) const SUBCOMMANDS: &[Spec] = &[
    Spec::new("slots", topology::slots)
        .arity(2)
        .flags(LOADING | STALE)
        .tips(NONDETERMINISTIC)
        .group(CommandGroup::Cluster)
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
    Spec::new("shards", topology::shards)
        .arity(2)
        .flags(LOADING | STALE)
        .tips(NONDETERMINISTIC)
        .group(CommandGroup::Cluster)
        .since("7.0.0")
        .complexity("O(N), N the number of nodes; cached for each version of the slot table.")
        .summary("Returns the shards with their slots; each node is one shard.")
        .reply(Schema::Array(&Schema::Map(&Schema::Bulk, &Schema::Array(&Schema::Any))))
        .finish(),
    Spec::new("nodes", topology::nodes)
        .arity(2)
        .flags(STALE)
        .tips(NONDETERMINISTIC)
        .group(CommandGroup::Cluster)
        .since("3.0.0")
        .complexity("O(N), N the number of nodes; cached for each version of the slot table.")
        .summary("Lists the nodes, one per line: ID, address, flags, master, ping, pong, epoch, link, slots.")
        .reply(Schema::Verbatim)
        .finish(),
    Spec::new("info", state::info)
        .arity(2)
        .flags(STALE)
        .tips(NONDETERMINISTIC)
        .group(CommandGroup::Cluster)
        .since("3.0.0")
        .complexity("O(N), N the number of nodes.")
        .summary("Returns this node's view of the cluster state as `field:value` lines.")
        .reply(Schema::Verbatim)
        .finish(),
    Spec::new("myid", state::my_id)
        .arity(2)
        .flags(STALE)
        .group(CommandGroup::Cluster)
        .since("3.0.0")
        .complexity("O(1).")
        .summary("Returns the node's ID.")
        .reply(Schema::Bulk)
        .finish(),
    Spec::new("myshardid", state::my_id)
        .arity(2)
        .flags(STALE)
        .tips(NONDETERMINISTIC)
        .group(CommandGroup::Cluster)
        .since("7.2.0")
        .complexity("O(1).")
        .summary("Returns the ID of the node's shard, which equals the node's ID.")
        .reply(Schema::Bulk)
        .finish(),
    Spec::new("keyslot", keys::slot_of_key)
        .arity(3)
        .flags(STALE)
        .group(CommandGroup::Cluster)
        .since("3.0.0")
        .complexity("O(N), N the length of the key.")
        .summary("Returns the hash slot of a key.")
        .args(&[Arg::string("key")])
        .reply(Schema::Integer)
        .finish(),
    Spec::new("countkeysinslot", keys::count)
        .arity(3)
        .flags(STALE)
        .group(CommandGroup::Cluster)
        .since("3.0.0")
        .complexity("O(1).")
        .summary("Counts the keys in a slot; 0 if another node owns the slot.")
        .args(&[Arg::integer("slot")])
        .reply(Schema::Integer)
        .finish(),
    Spec::new("getkeysinslot", keys::list)
        .arity(4)
        .flags(STALE)
        .tips(NONDETERMINISTIC)
        .group(CommandGroup::Cluster)
        .since("3.0.0")
        .complexity("O(N), N the number of keys requested.")
        .summary("Returns up to `count` keys of a slot; none if another node owns the slot.")
        .args(&[Arg::integer("slot"), Arg::integer("count")])
        .reply(Schema::Array(&Schema::Bulk))
        .finish(),
    Spec::new("slot-stats", keys::stats)
        .arity(-4)
        .flags(STALE | LOADING)
        .tips(&["nondeterministic_output", "request_policy:all_shards"])
        .group(CommandGroup::Cluster)
        .since("8.2.0")
        .complexity("O(N log N), N the number of slots requested.")
        .summary("Returns the key counts of this node's slots, for a range or for the largest slots.")
        .args(&[Arg::one_of("filter", &[SLOTS_RANGE, SLOTS_ORDER])])
        .reply(Schema::Array(&Schema::Tuple(&[Schema::Integer, Schema::Map(&Schema::Bulk, &Schema::Integer)])))
        .finish(),
    Spec::new("links", state::links)
        .arity(2)
        .flags(STALE)
        .tips(NONDETERMINISTIC)
        .group(CommandGroup::Cluster)
        .since("7.0.0")
        .complexity("O(N), N the number of nodes.")
        .summary("Lists the links to other nodes.")
        .reply(Schema::Array(&Schema::Map(&Schema::Bulk, &Schema::Any)))
        .finish(),
    node_spec(
        "replicas",
        state::replicas,
        "5.0.0",
        "Lists the nodes that are replicas of some slots of a node.",
        NODE_LINES,
    )
    .finish(),
    node_spec(
        "slaves",
        state::replicas,
        "3.0.0",
        "Lists the nodes that are replicas of some slots of a node.",
        NODE_LINES,
    )
    .deprecated("5.0.0", "`CLUSTER REPLICAS`")
    .finish(),
    node_spec(
        "count-failure-reports",
        state::failure_reports,
        "3.0.0",
        "Counts failure reports about a node; always 0, because leases decide.",
        Schema::Integer,
    )
    .finish(),
    admin_spec("bumpepoch", state::bump_epoch, 2, "3.0.0", "Returns the epoch: the slot table's version.")
        .tips(NONDETERMINISTIC)
        .reply(Schema::Simple)
        .finish(),
    Spec::new("getslotmigrations", state::migrations)
        .arity(2)
        .flags(STALE)
        .tips(NONDETERMINISTIC)
        .group(CommandGroup::Cluster)
        .since("9.0.0")
        .complexity("O(N), N the number of migrations.")
        .summary("Lists the slot migrations from and to this node, with their progress.")
        .reply(Schema::Array(&Schema::Map(&Schema::Bulk, &Schema::Any)))
        .finish(),
    own_spec(
        "drain",
        manage::drain,
        -2,
        "Starts to move all slots off a node (by default this one), which then leaves the cluster.",
    )
    .args(&[Arg::string("node-id").optional(), Arg::flag("force", "FORCE").optional()])
    .reply(Schema::Ok)
    .finish(),
    own_spec(
        "undrain",
        manage::undrain,
        -2,
        "Cancels the drain of a node (by default this one), which joins again if it has left.",
    )
    .args(&[Arg::string("node-id").optional()])
    .reply(Schema::Ok)
    .finish(),
    own_spec(
        "recover",
        manage::recover,
        -2,
        "Rebuilds the cluster from this node's slot table after most voters are lost for good.",
    )
    .args(&[Arg::flag("force", "FORCE").optional()])
    .runs_while_joining()
    .reply(Schema::Ok)
    .finish(),
    own_spec(
        "set-replicas",
        manage::set_replicas,
        3,
        "Sets the number of replicas of each slot, from 0 to 3, for the whole cluster.",
    )
    .args(&[Arg::integer("count")])
    .reply(Schema::Ok)
    .finish(),
    base_spec(
        "databases",
        databases::list,
        2,
        STALE,
        "1.0.0",
        "Lists the databases that are in use and live on one node, with their nodes, and the size of this node's own.",
    )
    .tips(NONDETERMINISTIC)
    .reply(Schema::Array(&Schema::Map(&Schema::Bulk, &Schema::Any)))
    .finish(),
    own_spec("move-database", databases::move_to, 4, "Starts to move a database to a node, unless it is the spread one.")
    .args(&[Arg::integer("database"), Arg::string("node-id")])
    .reply(Schema::Ok)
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
    base_spec(
        "reset",
        manage::unsupported,
        -2,
        ADMIN | STALE | NOSCRIPT,
        "3.0.0",
        "Not supported: the cluster manages its members; use CLUSTER DRAIN to remove a node.",
    )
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
    base_spec("help", manage::help, 2, LOADING | STALE, "5.0.0", "Lists the subcommands.")
        .reply(Schema::Array(&Schema::Simple))
        .finish(),
];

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

const fn base_spec(
    name: &'static str,
    handler: Handler,
    arity: i32,
    flags: Flags,
    since: &'static str,
    summary: &'static str,
) -> SpecBuilder {
    Spec::new(name, handler)
        .arity(arity)
        .flags(flags)
        .group(CommandGroup::Cluster)
        .since(since)
        .complexity("O(1).")
        .summary(summary)
}

const fn admin_spec(
    name: &'static str,
    handler: Handler,
    arity: i32,
    since: &'static str,
    summary: &'static str,
) -> SpecBuilder {
    base_spec(
        name,
        handler,
        arity,
        ADMIN | STALE | NO_ASYNC_LOADING,
        since,
        summary,
    )
}

/// A subcommand of Larder that changes the cluster. Scripts cannot call it, because an import
/// replays those of its source.
const fn own_spec(
    name: &'static str,
    handler: Handler,
    arity: i32,
    summary: &'static str,
) -> SpecBuilder {
    base_spec(
        name,
        handler,
        arity,
        ADMIN | STALE | NO_ASYNC_LOADING | NOSCRIPT,
        "1.0.0",
        summary,
    )
}

const fn node_spec(
    name: &'static str,
    handler: Handler,
    since: &'static str,
    summary: &'static str,
    schema: Schema,
) -> SpecBuilder {
    base_spec(name, handler, 3, ADMIN | STALE, since, summary)
        .tips(NONDETERMINISTIC)
        .args(NODE_ID)
        .reply(schema)
}

const fn unsupported_spec(
    name: &'static str,
    arity: i32,
    since: &'static str,
    summary: &'static str,
    args: &'static [Arg],
) -> Spec {
    admin_spec(name, manage::unsupported, arity, since, summary)
        .args(args)
        .reply(Schema::Nothing)
        .finish()
}
