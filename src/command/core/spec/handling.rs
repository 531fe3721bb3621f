//! How other modules treat a command: in transactions, through the gateway, while blocked, and as a
//! script. They read these attributes of its spec, never its name.

use larder_hub::clients::blocked::WaitKind;
use larder_resp::args::Args;

/// Treatment of a command after MULTI.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MultiRule {
    Queue,
    RunAtOnce,
    /// MULTI: runs at once, and begins a transaction.
    Begin,
    /// EXEC: runs at once, with the keys of all queued commands.
    Exec,
    /// WATCH: runs at once, and binds the next transaction to the slot of its keys.
    Watch,
}

/// Nodes on which the gateway runs a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GatewayRule {
    /// The owner of its keys, which must share a slot.
    SlotOwner,
    /// The owners of its keys: one request per slot. All arguments must be keys, or keys with
    /// values.
    EachSlot(SlotMerge),
    /// The owner of its two keys. If they have different slots, the gateway copies the value.
    TwoSlots(TransferRule),
    /// The owners of all slots, until each slot is [covered](crate::core::cover) once.
    AllSlots(CoverMerge),
    /// FLUSHALL: as `AllSlots`, with the slots of all databases in use.
    AllDatabases,
    /// As `AllSlots` with a sum, but also for clients of the client port. The command may run for
    /// long. It checks each slot under the lock itself, so it need not wait while slots change
    /// owners.
    WholeCluster,
    /// All nodes, or one after the other for a scan.
    AllNodes(NodeMerge),
    /// The connected node, because the command is about the client's own connection. Not allowed in
    /// a transaction, which may run elsewhere.
    Connection,
    /// As `Connection`, because the command concerns what all nodes share, or all refuse it.
    Shared,
    /// Any node, because effect and reply are the same everywhere and the connection keeps no
    /// state.
    AnyNode,
    /// SELECT: the connected node. In a transaction, it may name only the selected database. A
    /// rejected request ends the connection.
    Select,
    /// No node. The command covers the keys of one node, which the client would take for all keys.
    Rejected,
    /// No node. The command describes or changes one process, so its client must name the node.
    OneNode,
}

/// Effect of a command that gives the value of its first key to the second one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferRule {
    /// Removes the first key.
    Rename,
    /// As `Rename`, unless the second key exists.
    RenameNx,
    /// Keeps the first key.
    Copy,
    /// As `RenameNx`, to the same name in another database.
    Move,
}

/// Rule that merges the replies for several slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotMerge {
    AllOk,
    /// MSETEX: each part has its own number of keys and all options, and replies 1. A condition
    /// prevents the split.
    AllSet,
    Sum,
    /// One array element per key, in the order of the request.
    Elements,
}

/// Rule that merges the results for the sets of slots that nodes have covered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CoverMerge {
    /// The results are numbers of removed keys, and the reply is OK.
    Flushed,
    Sum,
    Concat,
}

/// Rule that merges the replies of all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeMerge {
    AllOk,
    /// CONFIG SET: as `AllOk`, but no node may be down. The agreed settings need only the
    /// connected node.
    Settings,
    /// One OK suffices.
    AnyOk,
    Sum,
    /// CLIENT KILL: as `Sum`, or as `AnyOk` for the form with one address.
    Kills,
    Report(ReportMerge),
    /// Concatenated arrays without duplicates.
    Union,
    /// Sums for equal names.
    SumByName,
    /// One node's key, weighted by the nodes' numbers of keys.
    RandomKey,
    /// The keys with the most requests among the replies to HOTKEYS GET.
    HotKeys,
    /// Sums for each database, of the replies to `INFO keyspace`. Any other INFO waits for no
    /// other node.
    Keyspace,
    /// One node per call: the owner of the slot in the cursor.
    Scan,
    /// The smallest number of replicas among the nodes with slots.
    FewestReplicas,
}

/// Rule that merges the reports of all nodes into that of one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportMerge {
    /// The texts, one after the other.
    Lines,
    /// The smallest of the times.
    Earliest,
    /// FUNCTION STATS: the nodes differ only in whether they run a function.
    Longest,
    /// SLOWLOG GET and ACL LOG: the newest entries.
    Log,
    /// LATENCY LATEST.
    LatestSpikes,
    /// LATENCY HISTORY.
    SpikeHistory,
    /// LATENCY HISTOGRAM.
    Histograms,
    /// PREFIX STATS.
    Prefixes,
}

/// Whether the reply of a write waits until all in-sync replicas have the write, with
/// `cluster-write-acks auto`.
///
/// It does unless the write only creates a string, whose loss is a miss. A failover that undoes any
/// other write brings back an old value, grants a lock twice, or leaves a collection without some
/// of its elements.
#[derive(Clone, Copy, Debug)]
pub enum AckRule {
    /// The reply waits only while a replica lags, or may have an old value of the key.
    Async,
    /// The reply waits if the command has written. This is the default.
    Held,
    /// The reply waits if the function returns true for the request, and otherwise as with `Async`.
    HeldIf(fn(Args<'_>) -> bool),
}

impl AckRule {
    /// Returns whether the reply to this request waits although no replica lags.
    pub fn waits(self, args: Args<'_>) -> bool {
        match self {
            Self::Async => false,
            Self::Held => true,
            Self::HeldIf(relies_on_reply) => relies_on_reply(args),
        }
    }
}

/// The elements that a blocking command removes, so that they can be put back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PopRule {
    Left,
    Right,
    /// From the end of a list that the request names, as BLMPOP does.
    NamedEnd,
    SortedSet,
    /// It moves one to another list. Without named ends, it goes from the right to the left.
    Move,
}

/// Data and timeout of a blocking command.
#[derive(Clone, Copy, Debug)]
pub struct BlockingRule {
    pub waits_for: WaitKind,
    pub timeout: TimeoutArg,
}

/// Position and unit of a blocking command's timeout.
#[derive(Clone, Copy, Debug)]
pub enum TimeoutArg {
    /// The first argument, in seconds.
    First,
    /// The last argument, in seconds.
    Last,
    /// An option in milliseconds. The function returns its position; without it the command does
    /// not block.
    Option(fn(Args<'_>) -> Option<usize>),
}

impl TimeoutArg {
    /// Returns the position of the timeout in a request.
    pub fn position(self, args: Args<'_>) -> Option<usize> {
        match self {
            Self::First => Some(1),
            Self::Last => args.len().checked_sub(1),
            Self::Option(find) => find(args),
        }
    }
}

/// Meaning of the first argument of a command that runs a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptSource {
    Body,
    /// SHA1 of a cached script.
    Digest,
    /// Name of a library's function.
    Function,
}

/// Returns the prefix of all keys that a request may change.
pub type PrefixFinder = fn(Args<'_>) -> &[u8];

/// Returns whether the argument at a position is secret.
pub type SecretFinder = fn(Args<'_>, usize) -> bool;

/// The arguments that name channels, for ACLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelArgs {
    First,
    All,
    /// All are patterns, which the user must have literally.
    Patterns,
}

/// Treatment of a command on the Sentinel port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SentinelRule {
    Unknown,
    /// It needs the same permission as on the client port.
    ByPermission,
    /// Every user may run it, and with `sentinel-anonymous-discovery` also a client without a
    /// password. So it must show no more than the addresses of the nodes, and change no more than
    /// its own connection.
    Discovery,
}

/// Treatment of a command in the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditRule {
    Never,
    /// Applications may send it often, so a rate limit applies.
    Limited,
    Always,
    /// As `Always`, and the arguments are never shortened. They are settings, and no data of users.
    Settings,
}
