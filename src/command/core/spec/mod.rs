//! Command specs: a [`Spec`] is the complete description of a command, and the only place for its
//! arity, flags, keys, ACL categories, arguments and reply.
//!
//! COMMAND, COMMAND DOCS, routing, locking, checks and the reference read it. A command's behaviour
//! outside its handler must depend on its spec, never on its name.
//!
//! A spec is a constant. [`SpecBuilder::finish`] rejects it at compile time if a required part is
//! missing. Each family exports `pub const COMMANDS: &[Spec]`, and `families.rs` lists the
//! families:
//! ```ignore
//! pub const COMMANDS: &[Spec] = &[
//!     Spec::new("strlen", strlen)
//!         .arity(2)
//!         .flags(READONLY | FAST)
//!         .keys(&[KeySpec::at(1).flags(RO)])
//!         .group(CommandGroup::String)
//!         .since("2.2.0")
//!         .complexity("O(1).")
//!         .summary("Returns the length of a string.")
//!         .args(&[Arg::key("key", 0)])
//!         .reply(Schema::Integer)
//!         .finish(),
//!     Spec::container("client", &[
//!         Spec::new("id", client_id)
//!             .arity(2)
//!             /* … flags, group, since, complexity, summary, reply … */
//!             .finish(),
//!     ])
//!     .group(CommandGroup::Connection)
//!     .since("2.4.0")
//!     .summary("Manages client connections.")
//!     .finish(),
//! ];
//! ```
//! Texts (`summary`, `complexity`, history) are full sentences in our own words. Names and numbers
//! are Redis's, and `tests/commands/oracle` checks the arity, flags and keys.
//! `admin::introspect::help_row` makes a container's HELP.
//!
//! This module never looks at a request: `keys` and `registry` apply a spec to arguments.
//!
//! - `builder`: the methods of a row, and their checks
//! - `flags`, `category`: command flags and ACL categories
//! - `key_spec`: the positions of keys, and their flags
//! - `arg`: the tree of arguments, for the documentation
//! - `handling`: how transactions, the gateway and replication treat a command

pub mod arg;
mod builder;
pub mod category;
pub mod flags;
pub mod handling;
pub mod key_spec;

pub use builder::SpecBuilder;

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::category::Categories;
use crate::core::spec::flags::{Flags, NOSCRIPT, PUBSUB};
use crate::core::spec::handling::{
    AckRule, BlockingRule, GatewayRule, MultiRule, NodeMerge, PopRule, ScriptSource, SecretFinder,
};
use crate::core::spec::key_spec::{KeyFlags, KeySpec, NOT_KEY};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::index::prefetch::PrefetchDepth;

/// Runs a command. `args[0]` is the command's name as sent; for a subcommand, `args[1]` is its
/// name.
///
/// On `Ok`, the handler has written exactly one reply. On `Err` it has changed and written nothing,
/// and the caller writes the error.
pub type Handler = fn(&mut Cx<'_>, Args<'_>) -> Result<(), Error>;

/// Finds keys that key specs cannot describe, because their position or their flags depend on
/// options.
///
/// Calls the visitor with position and key flags of each key, in the order of the arguments.
/// Returns false if the arguments are malformed; the keys visited until then do not count.
pub type KeyFinder = fn(Args<'_>, &mut dyn FnMut(usize, KeyFlags)) -> bool;

/// Section of the documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CommandGroup {
    Generic,
    String,
    Bitmap,
    List,
    Hash,
    Set,
    SortedSet,
    Stream,
    Geo,
    HyperLogLog,
    PubSub,
    Transactions,
    Scripting,
    Connection,
    Server,
    Cluster,
}

impl CommandGroup {
    /// Returns the name that COMMAND DOCS prints.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Generic => "generic",
            Self::String => "string",
            Self::Bitmap => "bitmap",
            Self::List => "list",
            Self::Hash => "hash",
            Self::Set => "set",
            Self::SortedSet => "sorted-set",
            Self::Stream => "stream",
            Self::Geo => "geo",
            Self::HyperLogLog => "hyperloglog",
            Self::PubSub => "pubsub",
            Self::Transactions => "transactions",
            Self::Scripting => "scripting",
            Self::Connection => "connection",
            Self::Server => "server",
            Self::Cluster => "cluster",
        }
    }

    /// Returns the ACL category that the group implies.
    const fn category(self) -> Categories {
        match self {
            Self::Generic => category::KEYSPACE,
            Self::String => category::STRING,
            Self::Bitmap => category::BITMAP,
            Self::List => category::LIST,
            Self::Hash => category::HASH,
            Self::Set => category::SET,
            Self::SortedSet => category::SORTEDSET,
            Self::Stream => category::STREAM,
            Self::Geo => category::GEO,
            Self::HyperLogLog => category::HYPERLOGLOG,
            Self::PubSub => category::PUBSUB,
            Self::Transactions => category::TRANSACTION,
            Self::Scripting => category::SCRIPTING,
            Self::Connection => category::CONNECTION,
            Self::Server | Self::Cluster => 0,
        }
    }
}

/// First, last and step of a command's keys for COMMAND; all 0 if the keys have no fixed positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LegacyKeys {
    pub first: i32,
    /// A negative value counts from the end of the request.
    pub last: i32,
    pub step: i32,
}

/// Complete description of a command, built by [`Spec::new`] or [`Spec::container`] and
/// [`SpecBuilder::finish`].
#[derive(Clone, Copy)]
pub struct Spec {
    /// Lower case; for a subcommand only its own part (`kill`, not `client|kill`).
    pub name: &'static str,
    /// `None` for a container, which only groups subcommands.
    pub handler: Option<Handler>,
    /// Number of arguments, including the name and subcommand; if negative, the minimum.
    pub arity: i32,
    pub flags: Flags,
    pub key_specs: &'static [KeySpec],
    /// Finds keys that key specs cannot describe.
    pub key_finder: Option<KeyFinder>,
    /// Position of the key if every valid request has exactly one; otherwise 0.
    pub single_key: usize,
    /// All arguments are keys.
    pub all_keys: bool,
    pub legacy_keys: LegacyKeys,
    pub categories: Categories,
    /// Hints for clients and proxies.
    pub tips: &'static [&'static str],
    pub group: CommandGroup,
    /// First version of Redis with the command, or of Larder for its own commands.
    pub since: &'static str,
    pub complexity: &'static str,
    pub summary: &'static str,
    /// Version and change.
    pub history: &'static [(&'static str, &'static str)],
    /// Empty if not deprecated.
    pub deprecated_since: &'static str,
    /// Replacement, in Markdown; empty if none.
    pub replaced_by: &'static str,
    /// For nodes and tools, not for users.
    pub system: bool,
    /// Arguments after the command's name.
    pub args: &'static [Arg],
    /// `None` for containers.
    pub reply: Option<Schema>,
    pub subcommands: &'static [Spec],
    pub multi: MultiRule,
    pub gateway: GatewayRule,
    pub acks: AckRule,
    /// Whether a request of this write leaves the same data if it runs twice, and has no condition
    /// whose outcome the client needs. Such a request need not wait for a silent replica before it
    /// runs, although its client may time out and retry.
    pub is_idempotent: fn(Args<'_>) -> bool,
    /// Whether it stores whole strings, as SET does.
    pub overwrites: bool,
    /// Present exactly if the command can block.
    pub blocking: Option<BlockingRule>,
    /// Present if the command can block, and then removes elements.
    pub pops: Option<PopRule>,
    /// Present exactly if the command runs a script.
    pub script: Option<ScriptSource>,
    /// Finds passwords, which MONITOR and SLOWLOG hide.
    pub secret_args: Option<SecretFinder>,
    /// Returns whether a request accesses keys that are not among its arguments.
    pub hidden_keys: Option<fn(Args<'_>) -> bool>,
    /// The user needs the permission to write all keys with this prefix.
    pub written_prefix: Option<handling::PrefixFinder>,
    /// The arguments that need a permission for channels.
    pub channels: Option<handling::ChannelArgs>,
    /// RESP2 clients may send the command while they are subscribed.
    pub for_subscribers: bool,
    /// As a load, the command may take the data beyond `maxmemory` if no key may be evicted.
    pub may_overdraw: bool,
    pub sentinel: handling::SentinelRule,
    pub audit: handling::AuditRule,
    /// Operators need the command at a cluster node that cannot confirm their permissions, for lack
    /// of a quorum.
    pub runs_while_joining: bool,
    /// Accesses all shards although it has no keys. A transaction must then lock them all.
    pub all_shards: bool,
    /// Reads its keys, which are all its arguments or only the first, through `Data::get` and
    /// `Data::read_db` alone. So a [hot key](crate::dispatch::locks::hot_reads) needs only the
    /// shared lock.
    pub shares_locks: bool,
    /// The most bytes that the key, its first argument, can gain by a gap, a move or a
    /// decompression.
    pub expansion: Option<fn(Args<'_>) -> usize>,
    /// Works on all keys of the session's database, and on no other database.
    pub whole_database: bool,
    /// Concerns the node that runs it, and not the connection. The gateway allows it in a
    /// transaction of a whole database, which runs at the node of that database.
    pub follows_database: bool,
    /// The effect of CLIENT CACHING lasts beyond this container's subcommands.
    pub keeps_caching: bool,
    /// Works on its keys, and changes neither the session nor a setting. So it may take the
    /// [fast path](crate::dispatch::path).
    pub is_plain: bool,
    /// What the command reads beyond the entry of its key.
    pub prefetch_depth: PrefetchDepth,
}

impl Spec {
    /// Starts the spec of a command.
    #[expect(
        clippy::new_ret_no_self,
        reason = "a spec starts with its name, and only finish() returns a Spec"
    )]
    pub const fn new(name: &'static str, handler: Handler) -> SpecBuilder {
        SpecBuilder::start(name, Some(handler), &[])
    }

    /// Starts the spec of a container: a command that only groups subcommands. Its arity is -2, its
    /// complexity depends on the subcommand, and its group implies no ACL category.
    pub const fn container(name: &'static str, subcommands: &'static [Spec]) -> SpecBuilder {
        SpecBuilder::start(name, None, subcommands)
            .arity(-2)
            .complexity("Depends on the subcommand.")
    }

    /// Returns whether all of `flags` are set.
    pub const fn has(&self, flags: Flags) -> bool {
        self.flags & flags == flags
    }

    /// Returns whether the arity allows `count` arguments, including the name.
    pub const fn accepts(&self, count: usize) -> bool {
        let wanted = self.arity.unsigned_abs() as usize;
        if self.arity >= 0 {
            count == wanted
        } else {
            count >= wanted
        }
    }

    /// Returns the position of a request's only key, or 0 if that takes more than a look at the
    /// spec.
    #[inline]
    pub(crate) fn only_key(&self, args: Args<'_>) -> usize {
        match self.single_key {
            0 => usize::from(self.all_keys && args.len() == 2 && self.key_finder.is_none()),
            position => position,
        }
    }

    /// Returns the distance between keys in requests, or 1 if it varies.
    pub(crate) const fn key_step(&self) -> usize {
        if self.legacy_keys.step > 1 {
            self.legacy_keys.step as usize
        } else {
            1
        }
    }

    /// Returns whether the command changes subscriptions.
    pub(crate) const fn changes_subscriptions(&self) -> bool {
        self.has(PUBSUB | NOSCRIPT)
    }

    /// Returns whether the command concerns all keys of one database, or of all.
    pub(crate) const fn covers_database(&self) -> bool {
        matches!(
            self.gateway,
            GatewayRule::AllSlots(_)
                | GatewayRule::AllDatabases
                | GatewayRule::AllNodes(NodeMerge::Scan | NodeMerge::RandomKey)
        )
    }

    /// Returns whether arguments can choose the slot: keys or shard channels.
    pub(crate) const fn has_routing_args(&self) -> bool {
        !self.key_specs.is_empty() || self.key_finder.is_some()
    }

    /// Returns whether the command stores data from other keys, as COPY and the STORE commands do.
    pub(crate) fn copies_keys(&self) -> bool {
        self.has(flags::DENYOOM) && self.key_specs.iter().any(|keys| keys.has(key_spec::RO))
    }

    /// Returns whether the command works on keys of the session's database, named or not. Every
    /// script does.
    pub(crate) const fn uses_database(&self) -> bool {
        self.whole_database || self.has_keys()
    }

    /// Returns whether a request can have keys. Arguments that only choose the slot ([`NOT_KEY`])
    /// do not count.
    pub const fn has_keys(&self) -> bool {
        let mut at = 0;
        while at < self.key_specs.len() {
            if !self.key_specs[at].has(NOT_KEY) {
                return true;
            }
            at += 1;
        }
        self.key_finder.is_some()
    }
}
