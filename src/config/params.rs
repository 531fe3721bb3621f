//! The table of parameters: name, documentation, type, bounds and default of each.
//!
//! To add a parameter, add a row: a doc comment, a field, its type and its properties. The macro
//! derives the struct [`Config`] and the list [`PARAMS`]. A parameter that is `.ineffective()`
//! exists only because clients and tools use it with CONFIG GET and SET. One that is `.unlisted()`
//! works, but only tests and special cases need it.

use std::time::Duration;

use crate::buffer_limits::{ClientsLimit, ScriptsLimit};
use crate::choices::{
    Allowed, AppendFsync, CertificateUser, ClientAuth, Compression, EvictionPolicy,
    InitialChannels, KeyspaceEvents, LogFormat, LogLevel, TlsVersions, WriteAcks,
};
use crate::container;
use crate::param::{self, Accessors, Param};
use crate::persistence::{FileName, HostAndPort, SavePoints};
use crate::secret::{Lines, Secret};
use crate::types::{
    BindAddress, FileMode, Fixed, MemoryLimit, NodeName, OutputLimits, Percentiles, Value,
};
use larder_base::limits::{
    BACKPRESSURE_MAX_BYTES, BULK_LIMIT_MIN, CLUSTER_NODES_MAX, DATABASES_MAX, READ_BYTES,
    SHARDS_MAX,
};
use larder_base::slot::SpreadDatabase;
use larder_base::version::{REDIS_VERSION, RedisVersion};
use larder_cache_policy::memory_budget::Budget;
use larder_cache_policy::prefix_rules::definition::RuleDefinitions;

/// Maximum of most integer parameters of Redis.
const INT_MAX: i64 = i32::MAX as i64;
/// Maximum of a memory size.
const SIZE_MAX: u64 = i64::MAX as u64;
/// Minimum of `lua-memory-limit`.
const LUA_LIMIT_MIN: u64 = 1 << 20;
/// Most workers when `threads` is 0. A container without a CPU limit sees all cores of its host.
const DEFAULT_WORKERS_MAX: usize = 16;
/// Minimum memory per worker when `threads` is 0. Each takes 1 to 2 MB beside the ledger, which
/// must fit into the margin.
const WORKER_BYTES_MIN: u64 = 32 << 20;
/// Most shards for the hash slots of a cluster node, which has another shard for each of the
/// databases 1 to 15.
const CLUSTER_HASH_SHARDS_MAX: usize = SHARDS_MAX / 2;
/// Shards per worker when `shards` is 0; enough to make lock contention rare.
const SHARDS_PER_WORKER: usize = 8;
/// Minimum memory per shard when `shards` is 0. A smaller shard has too few entries of each size to
/// fill slabs, and its mixed slabs take more memory and time.
const SHARD_BYTES_MIN: u64 = 8 << 20;
/// Minimum memory per shard with a single worker, which rarely waits for a lock and so needs few
/// shards.
const SINGLE_WORKER_SHARD_BYTES_MIN: u64 = 32 << 20;

macro_rules! parameters {
    ($( $section:literal { $( $(#[doc = $doc:literal])+ $field:ident: $type:ty = $row:expr; )+ } )+) => {
        /// The values of all parameters, one typed field each. Immutable once published.
        #[derive(Clone, Debug, PartialEq)]
        pub struct Config { $($( $(#[doc = $doc])+ pub $field: $type, )+)+ }

        /// All parameters, in the order of the configuration file.
        pub static PARAMS: &[Param] = &[$($(
            $row.placed($section, concat!($($doc),+), Accessors {
                assign: |config, kind, text| config.$field.assign(kind, text),
                print: |config, kind| config.$field.print(kind),
                toml: |config, kind| config.$field.toml(kind),
                expects: |kind| <$type as Value>::expects(kind),
            }),
        )+)+];

        impl Config {
            /// Defaults of the Rust types, not of the parameters.
            fn blank() -> Self {
                Self { $($( $field: <$type>::default(), )+)+ }
            }
        }
    };
}

parameters! {
    "Network" {
        /// Addresses or host names to listen on. Prefix one with `-` to ignore it if this machine
        /// does not have it.
        bind: Vec<BindAddress> = Param::typed("bind", "127.0.0.1 -::1").many();
        /// TCP port for clients. 0 for none if there is a unix socket or a `tls-port`, otherwise
        /// for any free port.
        port: u16 = Param::integer("port", 0, 65535, "6379");
        /// Path of the unix socket for clients; empty for none.
        unixsocket: String = Param::typed("unixsocket", "");
        /// Permissions of the unix socket; 0 to use the umask.
        unixsocketperm: FileMode = Param::typed("unixsocketperm", "0");
        /// TCP port on 127.0.0.1 for operators, which admits them despite `maxclients`; 0 for none.
        admin_port: u16 = Param::integer("admin-port", 0, 65535, "0");
        /// TCP listen() backlog. The kernel limits it to `net.core.somaxconn`.
        tcp_backlog: u64 = Param::integer("tcp-backlog", 1, INT_MAX, "511");
        /// Seconds between TCP keepalive probes on an idle connection; 0 to disable.
        tcp_keepalive: u64 = Param::integer("tcp-keepalive", 0, INT_MAX, "300").mutable();
        /// Close the connection after a client is idle for this many seconds; 0 to disable.
        timeout: u64 = Param::integer("timeout", 0, INT_MAX, "0").mutable();
        /// Maximum number of connected clients; more are rejected with an error.
        maxclients: u64 = Param::integer("maxclients", 1, 4_294_967_295, "10000").mutable();
        /// Reject clients from other machines unless they need a password or a certificate.
        protected_mode: bool = Param::typed("protected-mode", "yes").mutable();
        /// Password that clients must send with AUTH; empty for none.
        requirepass: Secret = Param::typed("requirepass", "").mutable().secret();
    }
    "Security" {
        /// File with the value of `requirepass`; empty for none. A change of its contents takes
        /// effect within a second.
        requirepass_file: String = Param::typed("requirepass-file", "");
        /// File with ACL users, one `user` line each; empty for none. SIGHUP and ACL LOAD read it
        /// again.
        aclfile: String = Param::typed("aclfile", "");
        /// ACL users in place of `aclfile`: a name and its rules on each line, or in each element
        /// of a list.
        user: Lines = Param::typed("user", "").many().secret();
        /// The channels of a new user: none, or all as in Redis 6.
        acl_pubsub_default: InitialChannels = Param::typed("acl-pubsub-default", "resetchannels").mutable();
        /// Maximum number of entries in ACL LOG.
        acllog_max_len: u64 = Param::integer("acllog-max-len", 0, INT_MAX, "128").mutable();
        /// Close a connection that has not authenticated or ended its TLS handshake after this many
        /// seconds; 0 to disable.
        auth_timeout: u64 = Param::integer("auth-timeout", 0, INT_MAX, "60").mutable();
        /// Whether the log records connections, authentications, administrative commands, flushes
        /// and purges.
        audit_log: bool = Param::typed("audit-log", "no").mutable();
        /// Whether the log leaves out keys, channels, names of clients, and arguments of commands
        /// other than settings.
        hide_user_data_from_log: bool = Param::typed("hide-user-data-from-log", "no").mutable();
    }
    "TLS" {
        /// TCP port for clients with TLS; 0 for none.
        tls_port: u16 = Param::integer("tls-port", 0, 65535, "0");
        /// PEM file with the server's certificate chain. New contents of the three files take
        /// effect within a second.
        tls_cert_file: String = Param::typed("tls-cert-file", "").mutable();
        /// PEM file with the private key of that certificate, without a passphrase.
        tls_key_file: String = Param::typed("tls-key-file", "").mutable();
        /// PEM file with the authorities that sign the certificates of clients and of other nodes.
        tls_ca_cert_file: String = Param::typed("tls-ca-cert-file", "").mutable();
        /// Whether clients need a certificate. With `optional`, only one that they present must be
        /// valid.
        tls_auth_clients: ClientAuth = Param::typed("tls-auth-clients", "yes").mutable();
        /// With `CN`, a client is the user that the common name of its certificate names, without a
        /// password.
        tls_auth_clients_user: CertificateUser = Param::typed("tls-auth-clients-user", "off").mutable();
        /// Versions of TLS that clients may use; empty for both. Older ones are never offered.
        tls_protocols: TlsVersions = Param::typed("tls-protocols", "").many();
        /// PEM file with the certificate chain that this program presents as a client, for
        /// `REPLICAOF` and in its subcommands; empty for `tls-cert-file`.
        tls_client_cert_file: String = Param::typed("tls-client-cert-file", "");
        /// PEM file with the private key of that certificate, without a passphrase.
        tls_client_key_file: String = Param::typed("tls-client-key-file", "");
        /// PEM file with the certificate chain of `cluster-external-port`, which then uses TLS;
        /// empty for none.
        tls_external_cert_file: String = Param::typed("tls-external-cert-file", "");
        /// PEM file with the private key of that certificate, without a passphrase.
        tls_external_key_file: String = Param::typed("tls-external-key-file", "");
        /// Whether the HTTP port uses TLS. `tls-auth-clients` then applies to `/metrics`, but not
        /// to the probes.
        tls_metrics: bool = Param::typed("tls-metrics", "no");
        /// Whether `REPLICAOF` uses TLS. It presents a client certificate, and trusts
        /// `tls-ca-cert-file`, or the system's CAs without one.
        tls_replication: bool = Param::typed("tls-replication", "no").mutable();
        /// Whether a node announces `tls-port` to clients. `gateway-port`, `sentinel-port` and
        /// `cluster-external-port` then use TLS, too. All nodes need the same value.
        tls_cluster: bool = Param::typed("tls-cluster", "no");
    }
    "Threads" {
        /// Worker threads; 0 for one per available core (CPU affinity and container quota), but at
        /// most 16, and at most one for each 32 MB of `maxmemory` at the start.
        threads: u64 = Param::integer("threads", 0, 1024, "0");
        /// Partitions of the store, each with its own lock, rounded up to a power of two; 0 for
        /// eight per thread, or fewer with a small `maxmemory`. A cluster node has at most 128.
        shards: u64 = Param::integer("shards", 0, SHARDS_MAX as i64, "0");
        /// Number of logical databases for SELECT. A cluster always has 16, at `gateway-port`.
        databases: u64 = Param::integer("databases", 1, DATABASES_MAX as i64, "16");
    }
    "Memory" {
        /// Memory limit for the data: bytes, or a percentage of the container's or machine's
        /// memory. 0 for no limit. `auto` is the most with which the whole process fits: 75 % less
        /// 26 MB. At the limit, `maxmemory-policy` selects the keys to evict.
        maxmemory: MemoryLimit = Param::typed("maxmemory", "auto").mutable();
        /// Limit for the buffers, transactions, subscriptions, scripts and tracked keys of all
        /// clients together: bytes, or a percentage of `maxmemory`. 0 for no limit. `auto` is an
        /// eighth of `maxmemory` and 12 MB, and more while the cache has room. With `auto`, keys
        /// are evicted for larger requests and replies, up to half of `maxmemory`. Beyond the
        /// limit, the largest clients are disconnected.
        maxmemory_clients: ClientsLimit = Param::typed("maxmemory-clients", "auto").mutable();
        /// Eviction policy when `maxmemory` is reached. The `lru` policies use the last access,
        /// the `lfu` policies S3-FIFO. `volatile-or-string-lru` evicts no collection and no counter
        /// that lacks a TTL, so it keeps jobs and their queues.
        maxmemory_policy: EvictionPolicy = Param::typed("maxmemory-policy", "volatile-or-string-lru").mutable();
        /// Whether strings, hashes and lists are compressed in memory, with a dictionary that is
        /// trained on them. `auto` begins near `maxmemory`, and `yes` at once. An RDB file has the
        /// plain bytes, so it can be several times `maxmemory`. As `redis-server`, or with a
        /// `redis.conf`, the default is `no`.
        compression: Compression = Param::typed("compression", "auto").mutable();
        /// For tests of compression: every string and hash is compressed, and the dictionary
        /// changes several times a second.
        debug_compress_all: bool = Param::typed("debug-compress-all", "no").mutable().unlisted();
        /// Whether FLUSHALL and FLUSHDB without ASYNC or SYNC free memory in the background.
        lazyfree_lazy_user_flush: bool = Param::typed("lazyfree-lazy-user-flush", "no").mutable();
    }
    "Prefix rules" {
        /// Stampede protection for all keys: after a miss, one client loads the value while the
        /// others wait for it. It only delays reads, and changes no reply.
        guard: bool = Param::typed("guard", "no");
        /// Rules for the keys with a prefix: the arguments of PREFIX SET on each line, or in each
        /// element of a list. `guard` is the rule for the empty prefix. PREFIX SET overrides a rule
        /// until PREFIX DEL.
        prefix_rule: RuleDefinitions = Param::typed("prefix-rule", "").many();
    }
    "Data types" {
        /// Maximum number of fields of a hash with the listpack encoding.
        hash_max_listpack_entries: u64 = Param::integer("hash-max-listpack-entries", 0, i64::MAX, "512")
            .alias(&["hash-max-ziplist-entries"]).mutable();
        /// Maximum length, in bytes, of a field or value in a listpack-encoded hash.
        hash_max_listpack_value: u64 = Param::memory("hash-max-listpack-value", 0, SIZE_MAX, "64")
            .alias(&["hash-max-ziplist-value"]).mutable();
        /// Maximum number of elements per list node, or its size: -1 to -5 for 4, 8, 16, 32 and
        /// 64 KiB.
        list_max_listpack_size: i64 = Param::integer("list-max-listpack-size", i32::MIN as i64, INT_MAX, "-2")
            .alias(&["list-max-ziplist-size"]).mutable();
        /// Maximum number of members of a set with the intset encoding.
        set_max_intset_entries: u64 =
            Param::integer("set-max-intset-entries", 0, i64::MAX, "512").mutable();
        /// Maximum number of members of a set with the listpack encoding.
        set_max_listpack_entries: u64 =
            Param::integer("set-max-listpack-entries", 0, i64::MAX, "128").mutable();
        /// Maximum length, in bytes, of a member in a listpack-encoded set.
        set_max_listpack_value: u64 =
            Param::memory("set-max-listpack-value", 0, SIZE_MAX, "64").mutable();
        /// Maximum number of members of a sorted set with the listpack encoding.
        zset_max_listpack_entries: u64 = Param::integer("zset-max-listpack-entries", 0, i64::MAX, "128")
            .alias(&["zset-max-ziplist-entries"]).mutable();
        /// Maximum length, in bytes, of a member in a listpack-encoded sorted set.
        zset_max_listpack_value: u64 = Param::memory("zset-max-listpack-value", 0, SIZE_MAX, "64")
            .alias(&["zset-max-ziplist-value"]).mutable();
        /// Maximum size, in bytes, of a stream node; 0 for no limit.
        stream_node_max_bytes: u64 =
            Param::memory("stream-node-max-bytes", 0, SIZE_MAX, "4096").mutable();
        /// Maximum number of entries per stream node; 0 for no limit.
        stream_node_max_entries: u64 =
            Param::integer("stream-node-max-entries", 0, i64::MAX, "100").mutable();
        /// Maximum size, in bytes, of a HyperLogLog with the sparse encoding.
        hll_sparse_max_bytes: u64 =
            Param::memory("hll-sparse-max-bytes", 0, SIZE_MAX, "3000").mutable();
    }
    "Scripts" {
        /// Maximum time, in milliseconds, a script runs before other clients get BUSY; 0 for no
        /// limit. BUSY answers commands that need the script's keys, and commands without keys.
        /// SCRIPT KILL then stops a script that has not written.
        busy_reply_threshold: u64 = Param::integer("busy-reply-threshold", 0, i64::MAX, "5000")
            .alias(&["lua-time-limit"]).mutable();
        /// Maximum memory for the scripts of one worker; a script that exceeds it is aborted with
        /// an error. `auto` is an eighth of `maxmemory` and 12 MB.
        lua_memory_limit: ScriptsLimit = Param::memory("lua-memory-limit", LUA_LIMIT_MIN, SIZE_MAX, "auto").mutable();
    }
    "Event notification" {
        /// Keyspace events to publish: `K` for keyspace channels, `E` for keyevent channels, then
        /// classes out of `g$lshzxetdmn` or `A`. Events without subscribers cost nothing, unless
        /// another node has a gateway.
        notify_keyspace_events: KeyspaceEvents = Param::typed("notify-keyspace-events", "").mutable();
    }
    "Snapshots" {
        /// Directory for the snapshot, and for a cluster node's id and slot table. Empty for none;
        /// a restart then loses all keys, and a node restarts as a new one. With `save`, the
        /// default is the working directory.
        dir: String = Param::typed("dir", "");
        /// Name of the snapshot in `dir`, an RDB file that is loaded at the start. A stop writes
        /// its own file, with the suffix `.restart`.
        dbfilename: FileName = Param::typed("dbfilename", "dump.rdb");
        /// Whether RDB files compress their strings by LZF, as in Redis.
        rdbcompression: bool = Param::typed("rdbcompression", "yes").mutable();
        /// Pairs of seconds and changes: a snapshot is saved when both have been reached since the
        /// last one. Empty for no periodic snapshots. In a cluster, a slot that has lost its last
        /// copy starts from its newest snapshot.
        save: SavePoints = Param::typed("save", "").mutable().many();
        /// Whether SIGTERM and SHUTDOWN save a snapshot in `dir`. As in Redis, setting `save` to ""
        /// turns this off, unless this is set, too.
        save_on_shutdown: bool = Param::typed("save-on-shutdown", "yes").mutable();
        /// Bytes per second of a background snapshot, so that clients do not notice it; 0 for no
        /// limit.
        save_max_rate: u64 = Param::memory("save-max-rate", 0, SIZE_MAX, "100mb").mutable();
    }
    "Replication from Redis" {
        /// Host and port of a Redis or Valkey that a single server replicates from its start; empty
        /// for none.
        replicaof: HostAndPort = Param::typed("replicaof", "").alias(&["slaveof"]).many();
        /// User for that server; empty for `default`.
        masteruser: String = Param::typed("masteruser", "").alias(&["primaryuser"]).mutable();
        /// Password of that user; empty for none.
        masterauth: Secret = Param::typed("masterauth", "").alias(&["primaryauth"]).mutable().secret();
        /// File with the value of `masterauth`; empty for none. A change of its contents takes
        /// effect within a second.
        masterauth_file: String = Param::typed("masterauth-file", "");
    }
    "Shutdown" {
        /// Maximum time, in seconds, that a shutdown waits for running commands, and for clients to
        /// read their replies.
        shutdown_timeout: u64 = Param::integer("shutdown-timeout", 0, INT_MAX, "10").mutable();
    }
    "Client limits" {
        /// Maximum size of a client's unprocessed requests; the connection is closed beyond it.
        client_query_buffer_limit: u64 =
            Param::memory("client-query-buffer-limit", BULK_LIMIT_MIN, SIZE_MAX, "1gb").mutable();
        /// Maximum size of a single argument of a request.
        proto_max_bulk_len: u64 = Param::memory("proto-max-bulk-len", BULK_LIMIT_MIN, SIZE_MAX, "512mb").mutable();
        /// Limits for a client's unread replies, by class: the connection is closed above `hard`
        /// bytes, or above `soft` bytes for `seconds`. 0 disables a limit. The first 16 KB do not
        /// count.
        client_output_buffer_limit: OutputLimits = Param::typed(
            "client-output-buffer-limit",
            "normal 0 0 0 replica 256mb 64mb 60 pubsub 32mb 8mb 60",
        ).mutable().many();
        /// Size of a client's unread replies above which its next requests wait; 0 for no limit. If
        /// the client keeps sending without reading, its requests are buffered.
        client_output_high_watermark: u64 =
            Param::memory("client-output-high-watermark", 0, SIZE_MAX, "1mb").mutable();
        /// Maximum number of keys in the invalidation table of CLIENT TRACKING; 0 for no limit.
        /// Beyond it, the oldest keys are removed and their clients get an invalidation.
        tracking_table_max_keys: u64 = Param::integer("tracking-table-max-keys", 0, i64::MAX, "1000000").mutable();
    }
    "Cluster" {
        /// Whether this server is a cluster node. Setting `cluster-seeds` enables it too.
        cluster_enabled: bool = Param::typed("cluster-enabled", "no");
        /// Other nodes to contact first: addresses or host names, with a port unless it is this
        /// node's `cluster-port`. A name may stand for several nodes, and the list may include this
        /// one. A name that has never resolved delays the bootstrap of a new cluster by 30 seconds,
        /// and without `dir` until it resolves.
        cluster_seeds: Vec<String> = Param::typed("cluster-seeds", "").many();
        /// Number of nodes that bootstrap a new cluster together. A node that finds an existing
        /// cluster of the same name joins it instead. With 1 and seeds, a node first searches for
        /// others for 3 seconds.
        cluster_bootstrap_expect: u64 =
            Param::integer("cluster-bootstrap-expect", 1, CLUSTER_NODES_MAX as i64, "1");
        /// The one database whose keys are spread over all nodes, and the only one that cluster
        /// clients see. Each other database lives on one node, and behaves like one Redis. It must
        /// be the same on all nodes, and is fixed when the cluster forms.
        cluster_spread_database: u64 = Param::integer("cluster-spread-database", 0, DATABASES_MAX as i64 - 1, "0");
        /// Name of the cluster, up to 255 bytes. Nodes with different names ignore each other.
        cluster_name: String = Param::typed("cluster-name", "larder");
        /// Secret shared by all nodes; encrypts and authenticates the connections between them.
        cluster_secret: Secret = Param::typed("cluster-secret", "").secret();
        /// File with the value of `cluster-secret`, which is read again when it changes; empty for
        /// none.
        cluster_secret_file: String = Param::typed("cluster-secret-file", "");
        /// A second secret that this node accepts from others while the secret is being changed;
        /// empty for none.
        cluster_secret_accepted: Secret = Param::typed("cluster-secret-accepted", "").secret();
        /// File with the value of `cluster-secret-accepted`, which is read again when it changes;
        /// empty for none.
        cluster_secret_accepted_file: String = Param::typed("cluster-secret-accepted-file", "");
        /// Allow connections between nodes without `cluster-secret` on addresses other than
        /// loopback.
        cluster_allow_insecure: bool = Param::typed("cluster-allow-insecure", "no");
        /// TCP port for the other nodes; 0 for `port` + 10000, or with `tls-cluster` for
        /// `tls-port` + 10000.
        cluster_port: u16 = Param::integer("cluster-port", 0, 65535, "0");
        /// Addresses to listen on for the other nodes; empty for those of `bind`.
        cluster_bind: Vec<BindAddress> = Param::typed("cluster-bind", "").many();
        /// Address to announce to clients and nodes. Empty to announce an address of `bind` to
        /// clients and one of `cluster-bind` to nodes, and loopback only if there is no other.
        cluster_announce_ip: String = Param::typed("cluster-announce-ip", "");
        /// Client port to announce; 0 for `port`.
        cluster_announce_port: u16 = Param::integer("cluster-announce-port", 0, 65535, "0");
        /// Port to announce to the other nodes; 0 for `cluster-port`.
        cluster_announce_bus_port: u16 = Param::integer("cluster-announce-bus-port", 0, 65535, "0");
        /// Host name to announce in addition to the address; empty for none.
        cluster_announce_hostname: String = Param::typed("cluster-announce-hostname", "");
        /// TCP port for clients outside the cluster's network; they get the external addresses of
        /// all nodes. 0 for none.
        cluster_external_port: u16 = Param::integer("cluster-external-port", 0, 65535, "0");
        /// Address or host name to announce to clients of `cluster-external-port`; empty for the
        /// internal one.
        cluster_announce_external_host: String = Param::typed("cluster-announce-external-host", "");
        /// Port to announce to clients of `cluster-external-port`; 0 for `cluster-external-port`.
        cluster_announce_external_port: u16 = Param::integer("cluster-announce-external-port", 0, 65535, "0");
        /// Failure domain of this node, such as a rack or availability zone, up to 255 characters;
        /// empty for none.
        cluster_zone: String = Param::typed("cluster-zone", "").alias(&["availability-zone"]);
        /// Share of slots relative to other nodes; 0 for a node that only votes, -1 to derive it
        /// from `maxmemory`.
        cluster_weight: i64 = Param::integer("cluster-weight", -1, 1 << 40, "-1");
        /// Milliseconds without a lease renewal after which this node stops serving. Shortly
        /// afterwards the others declare it dead and reassign its slots. Nodes may have different
        /// values during a change.
        cluster_node_timeout: u64 = Param::integer("cluster-node-timeout", 500, 60_000, "700");
        /// Seconds without progress after which a shutdown gives up migrating slots to other nodes;
        /// 0 to skip it.
        cluster_drain_timeout: u64 = Param::integer("cluster-drain-timeout", 0, INT_MAX, "30").mutable();
        /// Time, in seconds, for which the slots of a failed node wait for it if they have no
        /// replica. Their commands fail in that time, and then they start empty. So a shorter pause
        /// of the node costs no key. With `cluster-replicas 0`, a node whose port refuses
        /// connections gets no time. With `save`, any node gets `cluster-restart-grace`.
        cluster_failure_grace: u64 = Param::integer("cluster-failure-grace", 0, 3600, "10").mutable();
        /// The same for a node that restarts with a snapshot. Its copies of other slots are not
        /// replaced in that time either. The time begins again whenever its save or load makes
        /// progress. With 0 a node drains at each shutdown.
        cluster_restart_grace: u64 = Param::integer("cluster-restart-grace", 0, 3600, "30").mutable();
        /// Time, in seconds, after which a node that stops for a restart drains instead, unless all
        /// other nodes are stopping, too. It is for supervisors that remove a node in the same way
        /// as they restart it. 0 for never.
        cluster_drain_after: u64 = Param::integer("cluster-drain-after", 0, 3600, "0").mutable();
        /// Time, in seconds, for which a node that has given its slots away still redirects
        /// connected clients. It stays up to four times as long while they need redirects. 0 for
        /// none.
        cluster_linger: u64 = Param::integer("cluster-linger", 0, 3600, "5").mutable().unlisted();
        /// Time, in seconds, for which a new node has only one slot before it gets its share of the
        /// slots. Clients that refresh their slot table periodically find the node in that time. 0
        /// for none.
        cluster_join_delay: u64 = Param::integer("cluster-join-delay", 0, 3600, "6").mutable().unlisted();
        /// Number of replicas of each slot: nodes that have a copy of its keys. The nodes that
        /// bootstrap a cluster determine it. 0 for none.
        cluster_replicas: u64 = Param::integer("cluster-replicas", 0, 3, "1");
        /// Writes that are acknowledged only when all in-sync replicas have them: `all`, `none`, or
        /// with `auto` all except a SET or MSET without a condition that creates its keys in
        /// the spread database. That waits only while a replica lags by 100 ms.
        cluster_write_acks: WriteAcks = Param::typed("cluster-write-acks", "auto").mutable();
        /// In a cluster, writes to a slot with fewer running replicas in sync fail with NOREPLICAS.
        /// 0 for no such check.
        min_replicas_to_write: u64 = Param::integer("min-replicas-to-write", 0, i32::MAX as i64, "0")
            .alias(&["min-slaves-to-write"]).mutable();
        /// 0 turns `min-replicas-to-write` off. Other values are alike, because
        /// `cluster-node-timeout` bounds the lag of a replica in sync.
        min_replicas_max_lag: u64 = Param::integer("min-replicas-max-lag", 0, i32::MAX as i64, "10")
            .alias(&["min-slaves-max-lag"]).mutable();
        /// For tests of upgrades: the node acts as a release with this version of the protocol
        /// between nodes. 0 for that of this release.
        debug_format_level: u16 = Param::integer("debug-format-level", 0, 1000, "0");
        /// For tests of restarts: microseconds by which each key delays the load of a snapshot.
        debug_load_delay: u64 = Param::integer("debug-load-delay", 0, 1_000_000, "0");
        /// Whether CLUSTER SLOTS lists replicas, so that clients can read from them.
        cluster_announce_replicas: bool = Param::typed("cluster-announce-replicas", "no").mutable();
        /// TCP port for clients without cluster support: any node serves every key there. 0 for
        /// none.
        gateway_port: u16 = Param::integer("gateway-port", 0, 65535, "0");
        /// Time, in milliseconds, for which the gateway holds a request that no node can execute,
        /// as during a failover. 0 for five times `cluster-node-timeout`, but at least 10 seconds.
        gateway_hold_timeout: u64 = Param::integer("gateway-hold-timeout", 0, 3_600_000, "0").mutable();
        /// Whether the gateway runs a transaction over several slots as one transaction for each
        /// slot. If not, `EXEC` fails with `CROSSSLOT`.
        gateway_split_transactions: bool = Param::typed("gateway-split-transactions", "yes").mutable();
        /// TCP port at which clients with Sentinel support find a gateway, usually 26379; 0 for
        /// none. Needs `gateway-port`.
        sentinel_port: u16 = Param::integer("sentinel-port", 0, 65535, "0");
        /// Name of the master for the clients of `sentinel-port`. All nodes need the same value.
        sentinel_master_name: String = Param::typed("sentinel-master-name", "mymaster");
        /// Whether `sentinel-port` tells clients without a password the addresses of the gateway
        /// and the nodes.
        sentinel_anonymous_discovery: bool = Param::typed("sentinel-anonymous-discovery", "no");
    }
    "Logging and metrics" {
        /// Name of this server in events and in the status, unique in its cluster; empty for the
        /// host's name and the port.
        node_name: NodeName = Param::typed("node-name", "");
        /// Version of Redis that INFO, HELLO and scripts report. With a higher one, clients may
        /// send commands that Larder lacks.
        redis_version: RedisVersion = Param::typed("redis-version", REDIS_VERSION);
        /// Log level: lines of this severity and above are written. `trace`, `info`, `warn` and
        /// `off` are synonyms.
        loglevel: LogLevel = Param::typed("loglevel", "notice").mutable();
        /// Log format: human-readable text, or one JSON object per line.
        logformat: LogFormat = Param::typed("logformat", "text").alias(&["log-format"]);
        /// Log file, opened for appending; empty for the standard output.
        logfile: String = Param::typed("logfile", "");
        /// HTTP port for the live page (`/`), Prometheus (`/metrics`) and probes (`/healthz`,
        /// `/readyz`); 0 for none.
        metrics_port: u16 = Param::integer("metrics-port", 0, 65535, "9121");
        /// Addresses of the HTTP port.
        metrics_bind: Vec<BindAddress> = Param::typed("metrics-bind", "127.0.0.1").many();
        /// Log commands that take at least this many microseconds in the slow log; 0 for all, -1
        /// for none.
        slowlog_log_slower_than: i64 = Param::integer("slowlog-log-slower-than", -1, i64::MAX, "10000").mutable();
        /// Maximum number of entries in the slow log.
        slowlog_max_len: u64 = Param::integer("slowlog-max-len", 0, i64::MAX, "128").mutable();
        /// Log events that take at least this many milliseconds in the latency monitor; 0 to
        /// disable.
        latency_monitor_threshold: u64 = Param::integer("latency-monitor-threshold", 0, i64::MAX, "0").mutable();
        /// Whether to record a latency histogram per command.
        latency_tracking: bool = Param::typed("latency-tracking", "yes").mutable();
        /// Percentiles of the command latencies in INFO latencystats.
        latency_tracking_info_percentiles: Percentiles =
            Param::typed("latency-tracking-info-percentiles", "50 99 99.9").mutable().many();
        /// Clients that may use DEBUG: `no` for none, `yes` for all, `local` for those on this
        /// machine.
        enable_debug_command: Allowed = Param::typed("enable-debug-command", "no");
    }
    "Accepted for clients and tools, without effect" {
        /// No effect: eviction does not sample. `lru` and `lfu` use queues, `ttl` finds the
        /// shortest TTL, `random` picks one key.
        maxmemory_samples: u64 = Param::integer("maxmemory-samples", 1, INT_MAX, "5").mutable().ineffective();
        /// No effect: a write evicts in proportion to the memory it adds; background work does the
        /// rest.
        maxmemory_eviction_tenacity: u64 =
            Param::integer("maxmemory-eviction-tenacity", 0, 100, "10").mutable().ineffective();
        /// No effect: the expiry cycle adapts to the number of expired keys, in bounded slices.
        active_expire_effort: u64 = Param::integer("active-expire-effort", 1, 10, "1").mutable().ineffective();
        /// No effect: background tasks run when there is work, in bounded slices.
        hz: u64 = Param::integer("hz", 0, INT_MAX, "10").mutable().ineffective();
        /// No effect: the frequency counter of `lfu` is linear and ends at 3.
        lfu_log_factor: u64 = Param::integer("lfu-log-factor", 0, INT_MAX, "10").mutable().ineffective();
        /// No effect: frequency counters decay as the queue advances, not with time.
        lfu_decay_time: u64 = Param::integer("lfu-decay-time", 0, INT_MAX, "1").mutable().ineffective();
        /// No effect: values are always freed outside the lock, large ones in the background.
        lazyfree_lazy_eviction: bool = Param::typed("lazyfree-lazy-eviction", "no").mutable().ineffective();
        /// No effect: values are always freed outside the lock, large ones in the background.
        lazyfree_lazy_expire: bool = Param::typed("lazyfree-lazy-expire", "no").mutable().ineffective();
        /// No effect: values are always freed outside the lock, large ones in the background.
        lazyfree_lazy_server_del: bool = Param::typed("lazyfree-lazy-server-del", "no").mutable().ineffective();
        /// No effect: values are always freed outside the lock, large ones in the background.
        lazyfree_lazy_user_del: bool = Param::typed("lazyfree-lazy-user-del", "no").mutable().ineffective();
        /// No effect: the hash table resizes incrementally, without a rehashing phase.
        activerehashing: bool = Param::typed("activerehashing", "yes").mutable().ineffective();
        /// No effect: the number of clients does not change the rate of background tasks.
        dynamic_hz: bool = Param::typed("dynamic-hz", "yes").mutable().ineffective();
        /// No effect: lists are not compressed.
        list_compress_depth: u64 = Param::integer("list-compress-depth", 0, INT_MAX, "0").mutable().ineffective();
        /// No effect: replicas never accept writes.
        replica_read_only: bool = Param::typed("replica-read-only", "yes")
            .alias(&["slave-read-only"]).mutable().ineffective();
        /// No effect: the server accepts writes after a failed snapshot.
        stop_writes_on_bgsave_error: bool =
            Param::typed("stop-writes-on-bgsave-error", "yes").mutable().ineffective();
        /// No effect: there is no append-only file.
        appendfsync: AppendFsync = Param::typed("appendfsync", "everysec").mutable().ineffective();
        /// Always `no`: there is no append-only file.
        appendonly: Fixed = Param::only("appendonly", "no", "a cache has no append-only file").mutable();
        /// No effect: defragmentation is always on.
        activedefrag: bool = Param::typed("activedefrag", "no").mutable().ineffective();
        /// Always `no`: run the server in the background with a supervisor or a container.
        daemonize: Fixed = Param::only("daemonize", "no", "use a supervisor or a container");
    }
}

impl Default for Config {
    /// Every parameter at its default.
    fn default() -> Self {
        let mut config = Self::blank();
        for param in PARAMS {
            if let Err(why) = param.assign(&mut config, param.default) {
                // Only a percentage can fail, where total memory is unknown; the limit is then off.
                debug_assert!(param.default.ends_with('%'), "{}: {why}", param.name);
            }
        }
        config
    }
}

impl Config {
    /// The version of the protocol between nodes that this server names.
    pub fn protocol_version(&self) -> u16 {
        match self.debug_format_level {
            0 => larder_base::version::PROTOCOL_VERSION,
            version => version,
        }
    }

    /// Worker threads to start: `threads`, or as many as suit the available cores and `maxmemory`.
    pub fn worker_count(&self) -> usize {
        match self.threads {
            0 => self.default_worker_count(container::cores()),
            threads => threads as usize,
        }
    }

    fn default_worker_count(&self, cores: usize) -> usize {
        let by_memory = match self.maxmemory.bytes() {
            0 => usize::MAX,
            bytes => (bytes / WORKER_BYTES_MIN) as usize,
        };
        cores.min(by_memory).clamp(1, DEFAULT_WORKERS_MAX)
    }

    /// Applies dependencies between parameters: seeds enable the cluster. A cluster has all
    /// databases, because any node may become the owner of one.
    pub(crate) fn reconcile(&mut self) {
        if self.is_clustered() {
            self.cluster_enabled = true;
            self.databases = DATABASES_MAX as u64;
        }
    }

    /// The value of `cluster-spread-database`; 0 on a single server.
    pub fn spread_database(&self) -> SpreadDatabase {
        let spread = SpreadDatabase::new(self.cluster_spread_database);
        spread.filter(|_| self.is_clustered()).unwrap_or_default()
    }

    /// Whether the server saves snapshots in `dir` without a command: periodically, or when it
    /// stops.
    pub fn saves_unasked(&self) -> bool {
        self.save_on_shutdown || !self.save.0.is_empty()
    }

    /// The value of `maxmemory-clients` in bytes; 0 for no limit.
    #[inline]
    pub fn clients_limit_bytes(&self) -> u64 {
        self.maxmemory_clients.bytes(self.maxmemory.bytes())
    }

    /// The most bytes of one request, or of one reply; 0 for no limit.
    #[inline]
    pub fn request_limit_bytes(&self) -> u64 {
        let maxmemory_bytes = self.maxmemory.bytes();
        if self.maxmemory_clients != ClientsLimit::Auto || maxmemory_bytes == 0 {
            return self.maxmemory_clients.bytes(maxmemory_bytes);
        }
        Budget::of(maxmemory_bytes)
            .request_max(self.is_clustered())
            .cast_unsigned()
    }

    /// The part of `maxmemory-clients` for cached scripts, and again for tracked keys; 0 for no
    /// limit.
    pub fn shared_limit_bytes(&self) -> u64 {
        self.clients_limit_bytes().div_ceil(4)
    }

    /// `lua-memory-limit` in bytes.
    #[inline]
    pub fn lua_limit_bytes(&self) -> u64 {
        self.lua_memory_limit.bytes(self.maxmemory.bytes())
    }

    /// The bytes that may wait before backpressure begins: the unexecuted input of a client, its
    /// forwarded requests, and those on one link. They stay far below `maxmemory-clients`, so that
    /// a long pipeline is slowed and not evicted.
    pub fn backpressure_bytes(&self) -> usize {
        match self.shared_limit_bytes() as usize {
            0 => BACKPRESSURE_MAX_BYTES,
            bytes => bytes.clamp(READ_BYTES, BACKPRESSURE_MAX_BYTES),
        }
    }

    /// The input that waits unexecuted while its client reads no replies, if these are longer than
    /// their requests. Beyond it the requests run, because the later ones may be writes.
    pub fn waiting_reads_bytes(&self) -> u64 {
        let eighth = Budget::of(self.maxmemory.bytes()).last_eighth();
        let limits = [self.client_query_buffer_limit, self.request_limit_bytes()];
        let halves = limits
            .into_iter()
            .filter(|limit| *limit > 0)
            .map(|limit| limit / 2);
        halves.fold(eighth.cast_unsigned(), u64::min)
    }

    /// `cluster-node-timeout`.
    pub fn node_timeout(&self) -> Duration {
        Duration::from_millis(self.cluster_node_timeout)
    }

    /// `gateway-hold-timeout` in effect. A failover takes several node timeouts if an election
    /// fails, and seconds if the disks are slow.
    pub fn gateway_hold(&self) -> Duration {
        const DEFAULT_HOLD_MIN_MS: u64 = 10_000;
        Duration::from_millis(match self.gateway_hold_timeout {
            0 => (5 * self.cluster_node_timeout).max(DEFAULT_HOLD_MIN_MS),
            timeout_ms => timeout_ms,
        })
    }

    /// Whether the cluster and the log name `tls-port`, and not `port`, as the port for clients.
    pub fn prefers_tls_port(&self) -> bool {
        self.tls_cluster || self.tls_port != 0 && self.port == 0
    }

    /// `node-name`, or else the host's name and the port. `bound_port` is the port for clients, if
    /// it is bound already.
    pub fn own_name(&self, bound_port: Option<u16>) -> String {
        if !self.node_name.0.is_empty() {
            return self.node_name.0.clone();
        }
        let announced = &self.cluster_announce_hostname;
        let host: &str = if announced.is_empty() {
            &container::MACHINE_NAME
        } else {
            announced
        };
        // The first label is short enough for gossip.
        let label = host
            .split('.')
            .next()
            .filter(|label| NodeName::is_valid(label))
            .unwrap_or_default();
        let configured = if self.prefers_tls_port() {
            self.tls_port
        } else {
            self.port
        };
        format!("{label}:{}", bound_port.unwrap_or(configured))
    }

    /// Whether any port uses TLS.
    pub fn uses_tls(&self) -> bool {
        self.tls_port != 0 || self.tls_metrics || !self.tls_external_cert_file.is_empty()
    }

    /// Whether this server is configured as a cluster node.
    pub fn is_clustered(&self) -> bool {
        self.cluster_enabled || !self.cluster_seeds.is_empty()
    }

    /// Number of in-sync replicas without which a slot takes no write.
    #[inline]
    pub fn required_replicas(&self) -> usize {
        if self.min_replicas_max_lag == 0 {
            0
        } else {
            self.min_replicas_to_write as usize
        }
    }

    /// The reason why this server cannot keep the promise of `min-replicas-to-write`, if it cannot.
    pub(super) fn min_replicas_mistake(&self) -> Option<&'static str> {
        (self.min_replicas_to_write > 0 && !self.is_clustered()).then_some(
            "a single server accepts writes without replicas; use a cluster, or set it to 0",
        )
    }

    /// Number of shards for the hash slots: a power of two, at most [`SHARDS_MAX`] or
    /// [`CLUSTER_HASH_SHARDS_MAX`].
    ///
    /// By default each shard gets at least `SHARD_BYTES_MIN` of memory.
    pub fn shard_count(&self) -> usize {
        let limit = if self.is_clustered() {
            CLUSTER_HASH_SHARDS_MAX
        } else {
            SHARDS_MAX
        };
        let by_workers = match self.shards {
            0 => self.worker_count() * SHARDS_PER_WORKER,
            shards => return (shards as usize).next_power_of_two().min(limit),
        };
        let shard_bytes = if self.worker_count() == 1 {
            SINGLE_WORKER_SHARD_BYTES_MIN
        } else {
            SHARD_BYTES_MIN
        };
        let by_memory = match self.maxmemory.bytes() {
            0 => SHARDS_MAX,
            bytes => usize::try_from(bytes / shard_bytes)
                .unwrap_or(SHARDS_MAX)
                .max(1),
        };
        let max = by_memory.min(limit);
        by_workers.next_power_of_two().min(1 << max.ilog2())
    }

    /// The table of parameters in Markdown, for the documentation.
    pub fn markdown() -> String {
        let mut text = String::new();
        let mut section = "";
        for param in param::listed() {
            if param.section != section {
                section = param.section;
                text.push_str(&format!(
                    "\n#### {section}\n\n| parameter | default | at run time | values | what it does |\n|---|---|---|---|---|\n"
                ));
            }
            let names: Vec<String> = param.names().map(|name| format!("`{name}`")).collect();
            let default = match param.default {
                "" => String::new(),
                default => format!("`{default}`"),
            };
            text.push_str(&format!(
                "| {} | {default} | {} | {} | {} |\n",
                names.join(", "),
                if param.mutable { "yes" } else { "no" },
                param.expects(),
                param.doc(),
            ));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::{Config, PARAMS};

    #[test]
    fn defaults_survive_printing_and_parsing() {
        let defaults = Config::default();
        for param in PARAMS {
            let mut config = Config::blank();
            param.assign(&mut config, param.default).expect(param.name);
            assert_eq!(
                param.print(&config),
                param.print(&defaults),
                "{}",
                param.name
            );
            let printed = param.print(&config);
            param.assign(&mut config, &printed).expect(param.name);
            assert_eq!(param.print(&config), printed, "{}", param.name);
        }
    }

    #[test]
    fn the_default_number_of_workers_follows_the_cores_and_the_memory() {
        let mut config = Config::default();
        let maxmemory = crate::param::find("maxmemory").expect("a parameter");
        for (limit, cores, workers) in [
            ("1mb", 64, 1),
            ("70mb", 64, 2),
            ("166mb", 64, 5),
            ("64gb", 64, 16),
            ("0", 64, 16),
            ("64gb", 4, 4),
        ] {
            assert!(maxmemory.assign(&mut config, limit).is_ok());
            assert_eq!(
                config.default_worker_count(cores),
                workers,
                "{limit} and {cores} cores"
            );
        }
    }

    #[test]
    fn shards_are_a_power_of_two() {
        let mut config = Config::default();
        assert!(config.worker_count() >= 1);
        assert!(config.shard_count().is_power_of_two());
        config.threads = 3;
        config.shards = 9;
        assert_eq!((config.worker_count(), config.shard_count()), (3, 16));
        config.shards = 0;
        assert_eq!(config.shard_count(), 32);
    }

    #[test]
    fn a_single_worker_has_larger_shards() {
        let mut config = Config::default();
        let maxmemory = crate::param::find("maxmemory").expect("a parameter");
        assert!(maxmemory.assign(&mut config, "64mb").is_ok());
        config.threads = 1;
        assert_eq!(config.shard_count(), 2);
        config.threads = 2;
        assert_eq!(config.shard_count(), 8);
    }
}
