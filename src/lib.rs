//! Larder: a sharded in-memory cache server with the Redis protocol, and a cluster that manages itself.
//!
//! # Layers
//!
//! A module uses only modules of lower layers, never one of its own layer. `tests/repo/tidy` enforces this, and
//! also the layers within `persistence`.
//! ```text
//! 6  app, cli (and main)   start: build all parts from the configuration; command line
//! 5  server                sockets, tasks and timers for clients; the gateway
//!    peer                  sockets, tasks and timers between the nodes of a cluster
//!    persistence           snapshots, restarts, upgrades, and replication from and to a Redis
//! 4  command               all commands, from the parsed request to the reply; synchronous
//! 3  hub                   services that all connections share: clients, pub/sub, tracking, scripts, statistics
//! 2  cluster               decisions of a cluster as pure functions: slot table, placement, leases, routing
//!    rdb                   Redis's RDB format: files and DUMP payloads
//!    client                blocking connections to other servers, also with TLS
//!    script                the Lua engine
//! 1  store                 the keyspace: data types, expiry, eviction, memory limit, transfer of slots
//!    resp                  parser and writer of the Redis protocol
//!    config                parameters, their sources, CONFIG GET and SET
//!    metrics               counters, and the page for Prometheus
//! 0  base                  clock, random numbers, locks, hash slots, limits, the operating system
//! ```
//!
//! # Where to find it
//!
//! The head of each `mod.rs` lists the files of its folder.
//!
//! To extend the server:
//! - a command: a row in the `COMMANDS` of a file below `command`, as `command/core/spec` shows. A file with new
//!   `COMMANDS` also needs a line in `command/families.rs`.
//! - a parameter: a row in `config/params.rs`
//! - a metric: a row in `metrics/catalog.rs`, a line in `metrics/exporter.rs`, its value in
//!   `app/metrics_endpoint.rs`
//! - a counter of the cluster or the gateway: a row in `hub/cluster/counters.rs`, with its metric
//! - a fixed limit: a constant beside the code that enforces it; `base/limits.rs` if it depends on limits of other modules
//! - a call that not every operating system has: a method in `base/os`
//! - a change of a file or of a message between nodes: the rules in `base/format.rs`
//!
//! Requests of clients:
//! - users and their permissions: `command/dispatch/checks.rs` calls `command/acl`; `hub/security` has the users
//! - who may connect: `hub/security/entrance.rs`; a password: `command/acl/login.rs`; the audit log: the rule in a
//!   command's row, and `command/dispatch/audit.rs`
//! - `maxmemory-clients`: `hub/clients/memory.rs`; the part of the gateway: `server/gateway/account.rs`
//! - TLS: `config/tls`, `server/net/tls.rs`
//! - from the socket to the reply: `server/connection`, then `command/dispatch`
//! - reads of a hot key do not exclude each other: `command/dispatch/locks/hot_reads.rs`
//! - the worker of a connection: `server/net/listener.rs` chooses it, `server/balance.rs` moves busy connections
//! - periodic work, and the rest of idle workers: `server/timer.rs`; on the thread of a cluster node: `peer/tick.rs`
//! - MOVED, CROSSSLOT and CLUSTERDOWN: `command/dispatch/route.rs` decides with `cluster/routing.rs`
//! - replies that wait for replicas: `command/dispatch/acks.rs` and the rule in a command's row, then
//!   `server/connection/held.rs`
//! - plain writes wait for a replica that lags: `peer/replication/lag.rs`
//! - FLUSHALL, KEYS and DBSIZE over all slots: `command/core/cover.rs`, `command/cluster/gateway/coverage.rs`
//! - PURGE: `command/cache/purge.rs` starts it, `hub/purge.rs` runs its slices on all workers
//! - what counts as an error: `server/connection/error_stats.rs`; as a hit or a miss: `command/core/data.rs`
//! - HOTKEYS and PREFIX STATS: `command/cache/sample.rs` samples requests into `hub/stats/usage.rs`
//! - reads from replicas: `command/dispatch/route.rs`; `peer/slots/followed.rs` selects the slots
//! - the gateway reads from a replica: `server/gateway/pipeline/detours.rs` asks it, `peer/witnesses.rs` the other members
//! - BLPOP and other blocking commands: `command/dispatch/blocking.rs`, `server/connection/blocking.rs`
//! - GETLEASE and GUARD: `command/cache`; the leases: `store/observe/fill_leases.rs`; whether readers wait:
//!   `hub/key_shapes`; the wait for a key of another node: `server/gateway/pipeline/fills.rs`
//! - a slot with blocked, subscribed or caching clients moves away: `peer/slots/client_notices.rs`
//! - scripts that run for long: `command/scripting/run_control.rs`, then `server/script_thread.rs` or
//!   `server/replacement.rs`
//! - BUSY and SCRIPT KILL: `hub/scripting/running.rs`
//! - PUBLISH: `hub/pubsub` delivers to clients of this node, `peer/pubsub.rs` sends to other nodes
//! - invalidations for client-side caching: `hub/tracking`
//! - clients without cluster support: `server/gateway`; its `feeds.rs` gets the invalidations of other nodes
//! - a transaction over several slots: `command/cluster/gateway/transaction.rs`, `server/gateway/pipeline/waves.rs`
//! - Sentinel discovery: `command/cluster/sentinel.rs` answers, `hub/cluster/sentinel.rs` chooses the gateway
//! - the gateway's links: `peer/transport/gateway.rs` opens them, `command/core/link.rs` has their protocol
//!
//! Data:
//! - the key to evict at `maxmemory`: `store/eviction`; the node that evicts: `store/memory/roles.rs`
//! - the room for the result of a write, a transaction or a script: `store/memory/growth.rs`, `command/data/growth.rs`
//! - the hit ratio with more or less memory: `store/curve`; in words: `hub/overview/advice.rs`
//! - the shards of a database: `store/key.rs`; a database that outgrows its node: `store/memory/databases.rs`
//! - prefix rules: `base/rules` has their types, `hub/rules.rs` those in effect; `command/cache/rule_effects.rs` and
//!   `store/eviction/pinned.rs` apply them
//! - expired keys and hash fields: `store/expiry`; its `active.rs` removes those that no command reads
//! - stale windows and cache tags: `store/attributes`, `store/expiry/stale.rs`, `store/index/cache_tags.rs`
//! - the bytes of an entry: `store/entry.rs`; the encoding of a data type: `store/value`
//! - the copy of a slot, and the changes that replicas receive: `store/transfer`
//!
//! Snapshots; `persistence/README.md` explains the design:
//! - a consistent copy of a slot without a fork: `store/capture`
//! - a key in the RDB format: `store/capture/records.rs` and `store/value/rdb`; the file around the keys: `rdb`
//! - the file that BGSAVE writes: `persistence/file.rs`
//! - the load at the start: `persistence/load.rs`; LOADING errors: `command/dispatch/restrictions.rs`
//! - the steps of a restart and of an upgrade in place: `persistence/restart.rs`, `persistence/upgrade.rs`
//! - `larder import` and `larder export`: `cli/transfer`
//! - REPLICAOF and `larder import` follow a Redis: `persistence/redis/follow`
//! - PSYNC served to a Redis: `persistence/redis/serve.rs`
//!
//! Clusters; `cluster/README.md` explains the design:
//! - the first start: `cluster/bootstrap` decides, `peer/control/bootstrap.rs` executes
//! - a node is declared dead: `cluster/lease.rs` decides, `peer/control/controller.rs` removes the node
//! - a node may serve a slot: `peer/slots/ownership.rs`, while it has a lease
//! - a node's lease: `peer/lease/holder.rs` renews it, `peer/lease/expiry.rs` handles its end
//! - slots get a new owner: `cluster/placement.rs` and `cluster/rebalance.rs` decide, `peer/replication` executes
//! - the replicas of a slot: `cluster/replica_placement.rs` chooses them, `cluster/slot_table/in_sync.rs` says
//!   which of them can take over
//! - the node of one of the databases 1 to 15: `cluster/databases` decides, `peer/control/databases.rs` proposes
//! - a new node has one slot until clients know the node: `cluster/owner_ages.rs`
//! - the bound of the replication backlog: `store/transfer/shard_log.rs`
//! - copies and changes on their way to replicas: `peer/replication`
//! - the pause at the end of a migration or a drain: `peer/replication/handover.rs`
//! - a replica has diverged: `peer/replication/anti_entropy.rs`
//! - a node restarts with its snapshot: `cluster/slot_table/membership.rs` decides, `peer/slots/restore.rs` executes
//! - whether a node may drain, restart or stop now: `cluster/forecast`
//! - the copies of a stopped node: `cluster/slot_table/stopped.rs` keeps them, `peer/replication/in_sync.rs` removes them
//! - a second process with the id of a node: `peer/control/doubles.rs`
//! - two running nodes cannot reach each other: `peer/links.rs` reports it, `cluster/slot_table/links.rs` decides
//! - loss of the quorum: `peer/control/recovery.rs`
//!
//! # Glossary
//!
//! - **attributes**: the optional parts of a string's entry: stale window, cache tags, and the cost of its load.
//! - **backlog**: the blocks that a primary keeps until its replicas have acknowledged them.
//! - **block**: in replication, a sealed part of a shard's log, which travels and is applied as a whole. In the arena,
//!   an allocation that is divided into cells of one size.
//! - **bootstrap**: the first nodes of a cluster create its slot table.
//! - **cache tag**: a name that `SET … TAGS` gives to keys, so that they can be purged together; not a hash tag.
//! - **cell**: the piece of the arena that holds one entry or one bucket of the index.
//! - **claim**: the right of a replication thread to change the copies of some slots, which keep their role until it ends.
//! - **client tracking**: the server remembers the keys that clients have cached, and sends invalidations.
//! - **control thread**: the thread of a node for Raft, gossip, leases and the decisions on slots.
//! - **database slot**: in a cluster, the one slot of a database from 1 to 15. It has a shard of its own.
//! - **detached copy**: a copy that is in sync but gets no changes, because its node or its primary has stopped.
//! - **detour**: a read of the gateway that asks its primary over another link, and then the replicas.
//! - **drain**: a node migrates all its slots to others, then leaves the cluster.
//! - **eviction**: removal of keys because `maxmemory` is reached.
//! - **expiry**: removal of keys or hash fields whose TTL has ended.
//! - **fill**: the write of a value that a client has loaded from its source after a miss.
//! - **fill lease**: the right of one client to load and fill a key, from GETLEASE or GUARD.
//! - **followed slot**: a hidden slot that this node replicates.
//! - **gateway**: a port on which any node serves every key, for clients without cluster support.
//! - **generation**: the number of recoveries of a cluster; part of the slot table.
//! - **gossip**: messages by which nodes find each other and exchange metadata.
//! - **hand-over**: a primary makes a replica the owner of slots, without a copy.
//! - **hash slot**: one of 16,384 parts of the key space, by the CRC16 of the key or its hash tag.
//! - **hidden slot**: a slot whose keys are in the store, but not visible to clients: it arrives, leaves or is followed.
//! - **hot key**: a key that is read so often that most of its reads change nothing in its entry.
//! - **hub**: the services that all connections of a process share.
//! - **import**: in `store/transfer` and `peer`, the target's side of a copy. In `cli` and `persistence`, the copy of a
//!   Redis's keys by `larder import` or REPLICAOF.
//! - **in-sync replica**: a replica that has all acknowledged writes, and so may take over its slots.
//! - **incarnation**: one process of a node; each restart makes a new one.
//! - **invalidation**: a message that a cached key has changed or was removed.
//! - **leader**: the voter that Raft has elected; it grants leases and starts migrations.
//! - **lease**: a node's permission to serve its slots for a limited time.
//! - **link**: a connection between two nodes.
//! - **listed key**: a changed key that the log has only by name. Its value is encoded when the log is sealed.
//! - **local slot**: the number of a slot within its shard.
//! - **log**: the changes of a shard, in order, for its replicas.
//! - **member**: a node in the slot table.
//! - **migration**: the transfer of slots and their keys from a source to a target.
//! - **offload**: a long-running script moves from its worker to the script thread.
//! - **origin**: where the requests of a session come from: a client, a client of the gateway, a gateway's link, or the
//!   server itself.
//! - **pause**: the last step of a migration, in which commands on its slots wait.
//! - **pinned key**: a key with the rule `EVICT no`.
//! - **primary**: the owner of a slot. Every node is the primary of its share.
//! - **quorum**: more than half of the voters.
//! - **recovery**: an operator restores a cluster that has lost its quorum.
//! - **replica**: a node with a copy of a slot, which follows the changes of the primary.
//! - **replication thread**: one of the threads of a node that send, apply, copy and compare keys.
//! - **rule**: options for the keys with a prefix, from the configuration or from PREFIX SET.
//! - **seed**: an address of `cluster-seeds`, at which a node looks for others.
//! - **shape**: the name of a key with `*` for its numbers and hashes. GUARD learns for each shape whether waiting pays.
//! - **shard**: a part of one node's store with its own lock; not a shard of Redis Cluster.
//! - **slot**: a hash slot or a database slot.
//! - **slot table**: the members, the owner of each slot, and the migrations in progress; replicated by Raft.
//! - **snapshot**: the keys of a node in Redis's RDB format.
//! - **source**, **target**: the node that gives slots in a migration, and the one that receives them.
//! - **stale window**: the time after its TTL for which an entry stays, visible to GETLEASE only.
//! - **term**: the number of a Raft election.
//! - **unit**: in replication, changes that replicas apply together, such as those of a transaction. In placement, what
//!   has one owner: today, a slot.
//! - **upstream**: a link of the gateway to another node, over which it forwards requests.
//! - **version**: the number of changes to the slot table.
//! - **voter**: a member that takes part in Raft.
//! - **wait in vain**: a wait for a fill that ends without one.
//! - **wave**: the parts of a transaction over several slots that the gateway sends at the same time.
//! - **witness**: a member that states its slot table and its copies, so that the answer of a replica can be checked.
//! - **worker**: a thread that serves its share of the client connections.
#![deny(unsafe_code, unsafe_op_in_unsafe_fn)]

pub mod app;
pub mod base;
pub mod cli;
pub mod client;
pub mod cluster;
pub mod command;
pub mod config;
pub mod hub;
pub mod metrics;
pub mod peer;
pub mod persistence;
pub mod rdb;
pub mod resp;
pub mod script;
pub mod server;
pub mod store;
