//! The CLIENT family: lists, describes and controls client connections.
//!
//! A command never closes another connection itself. It marks and wakes the connection
//! ([`larder_hub::clients`]), whose own task closes it.

use crate::admin::connection::{is_label, set_name};
use crate::admin::introspect::help_row;
use crate::admin::tracking;
use crate::core::client_line::client_line;
use crate::core::context::Cx;
use crate::core::options::Options;
use crate::core::session::{Closing, ReplyMode};
use crate::core::spec::arg::Arg;
use crate::core::spec::category::CONNECTION;
use crate::core::spec::flags::{ADMIN, ALLOW_BUSY, Flags, LOADING, NOSCRIPT, STALE};
use crate::core::spec::handling::{GatewayRule, NodeMerge, ReportMerge, SentinelRule};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use larder_base::clock::UnixTime;
use larder_base::num::parse_i64;
use larder_hub::clients::blocked::{UnblockReason, Waiter};
use larder_hub::clients::{Client, PauseKind, flag};
use larder_hub::events::action::{Action, Cause};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use std::sync::Arc;

/// Flags of subcommands that affect only their own connection.
const SELF_FLAGS: Flags = NOSCRIPT | LOADING | STALE;
/// Flags of subcommands that affect other connections.
const ADMIN_FLAGS: Flags = ADMIN | SELF_FLAGS;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::container("client", SUBCOMMANDS)
    .keeps_caching()
    .group(CommandGroup::Connection)
    .categories_exactly(0)
    .since("2.4.0")
    .summary("Shows and controls client connections.")
    .finish()];

const ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];
const ON_OFF: Arg = Arg::one_of("enabled", &[Arg::flag("on", "ON"), Arg::flag("off", "OFF")]);

const CLIENT_TYPES: Arg = Arg::one_of(
    "client-type",
    &[
        Arg::flag("normal", "NORMAL"),
        Arg::flag("master", "MASTER"),
        Arg::flag("primary", "PRIMARY"),
        Arg::flag("replica", "REPLICA"),
        Arg::flag("pubsub", "PUBSUB"),
    ],
)
.token("TYPE");

const KILL_FILTERS: &[Arg] = &[
    Arg::integer("client-id").token("ID").since("2.8.12"),
    CLIENT_TYPES,
    Arg::string("username").token("USER"),
    Arg::string("addr").token("ADDR").display("ip:port"),
    Arg::string("laddr")
        .token("LADDR")
        .display("ip:port")
        .since("6.2.0"),
    Arg::one_of("skipme", &[Arg::flag("yes", "YES"), Arg::flag("no", "NO")]).token("SKIPME"),
    Arg::integer("maxage").token("MAXAGE").since("7.4.0"),
];

const SUBCOMMANDS: &[Spec] = &[
    discovery_row("id", id)
        .arity(2)
        .since("5.0.0")
        .complexity("O(1).")
        .summary("Returns the ID of the connection, which is never reused.")
        .reply(Schema::Integer)
        .finish(),
    discovery_row("info", info)
        .arity(2)
        .tips(&["nondeterministic_output"])
        .since("6.2.0")
        .complexity("O(1).")
        .summary("Returns information about the connection.")
        .reply(Schema::Verbatim)
        .finish(),
    admin_row("list", list)
        .gateway(GatewayRule::AllNodes(NodeMerge::Report(ReportMerge::Lines)))
        .arity(-2)
        .tips(&["nondeterministic_output"])
        .sentinel(SentinelRule::ByPermission)
        .since("2.4.0")
        .complexity("O(N log N) where N is the number of connections.")
        .summary("Lists client connections, optionally only those of a type or with given IDs.")
        .args(&[
            CLIENT_TYPES.optional().since("5.0.0"),
            Arg::integer("client-id").token("ID").optional().multiple().since("6.2.0"),
        ])
        .reply(Schema::Verbatim)
        .finish(),
    admin_row("kill", kill)
        .gateway(GatewayRule::AllNodes(NodeMerge::Kills))
        .arity(-3)
        .sentinel(SentinelRule::ByPermission)
        .since("2.4.0")
        .complexity("O(N) where N is the number of connections.")
        .summary("Closes the connection with an address, or all that match the filters.")
        .history(&[("2.8.12", "Added filters."), ("7.4.0", "Added the `MAXAGE` filter.")])
        .args(&[Arg::one_of(
            "filter",
            &[
                Arg::string("old-format").display("ip:port"),
                Arg::one_of("new-format", KILL_FILTERS).multiple(),
            ],
        )])
        .reply(Schema::OneOf(&[Schema::Ok, Schema::Integer]))
        .finish(),
    discovery_row("setname", set_own_name)
        .arity(3)
        .since("2.6.9")
        .complexity("O(1).")
        .summary("Sets the name of the connection. An empty name removes it.")
        .tips(ALL_NODES)
        .args(&[Arg::string("connection-name")])
        .reply(Schema::Ok)
        .finish(),
    discovery_row("getname", get_name)
        .arity(2)
        .since("2.6.9")
        .complexity("O(1).")
        .summary("Returns the name of the connection.")
        .reply(Schema::BulkOrNull)
        .finish(),
    discovery_row("setinfo", set_info)
        .arity(4)
        .since("7.2.0")
        .complexity("O(1).")
        .summary("Sets the name or version of the client library.")
        .tips(ALL_NODES)
        .args(&[Arg::one_of(
            "attr",
            &[Arg::string("libname").token("LIB-NAME"), Arg::string("libver").token("LIB-VER")],
        )])
        .reply(Schema::Ok)
        .finish(),
    admin_row("no-evict", no_evict)
        .gateway(GatewayRule::Connection)
        .arity(3)
        .sentinel(SentinelRule::ByPermission)
        .since("7.0.0")
        .complexity("O(1).")
        .summary("Sets whether the connection is exempt from maxmemory-clients.")
        .args(&[ON_OFF])
        .reply(Schema::Ok)
        .finish(),
    Spec::new("no-touch", no_touch)
        .gateway(GatewayRule::Connection)
        .arity(3)
        .flags(SELF_FLAGS)
        .group(CommandGroup::Connection)
        .since("7.2.0")
        .complexity("O(1).")
        .summary("Sets whether commands of the connection count as accesses for LRU and LFU.")
        .args(&[ON_OFF])
        .reply(Schema::Ok)
        .finish(),
    admin_row("import-source", import_source)
        .gateway(GatewayRule::OneNode)
        .arity(3)
        .since("8.1.0")
        .complexity("O(1).")
        .summary("Sets whether the connection sees expired keys, which the server then keeps for an import.")
        .args(&[ON_OFF])
        .reply(Schema::Ok)
        .finish(),
    admin_row("pause", pause)
        .gateway(GatewayRule::AllNodes(NodeMerge::AllOk))
        .arity(-3)
        .since("3.0.0")
        .complexity("O(1).")
        .summary("Suspends the commands of all clients for a number of milliseconds.")
        .history(&[("6.2.0", "Added the mode WRITE, which suspends only commands that may write.")])
        .args(&[
            Arg::integer("timeout"),
            Arg::one_of("mode", &[Arg::flag("write", "WRITE"), Arg::flag("all", "ALL")])
                .optional()
                .since("6.2.0"),
        ])
        .reply(Schema::Ok)
        .finish(),
    admin_row("unpause", unpause)
        .gateway(GatewayRule::AllNodes(NodeMerge::AllOk))
        .arity(2)
        .since("6.2.0")
        .complexity("O(N) where N is the number of connections.")
        .summary("Resumes the clients that CLIENT PAUSE suspended.")
        .reply(Schema::Ok)
        .finish(),
    discovery_row("reply", reply)
        .arity(3)
        .since("3.2.0")
        .complexity("O(1).")
        .summary("Sets whether the server replies to the commands of the connection.")
        .args(&[Arg::one_of(
            "action",
            &[Arg::flag("on", "ON"), Arg::flag("off", "OFF"), Arg::flag("skip", "SKIP")],
        )])
        .reply(Schema::Ok)
        .finish(),
    admin_row("unblock", unblock)
        .gateway(GatewayRule::AllNodes(NodeMerge::Sum))
        .arity(-3)
        .sentinel(SentinelRule::ByPermission)
        .since("5.0.0")
        .complexity("O(1).")
        .summary("Unblocks a client that waits in a blocking command.")
        .args(&[
            Arg::integer("client-id"),
            Arg::one_of("unblock-type", &[Arg::flag("timeout", "TIMEOUT"), Arg::flag("error", "ERROR")])
                .optional(),
        ])
        .reply(Schema::Integer)
        .finish(),
    Spec::new("capa", capa)
        .gateway(GatewayRule::Connection)
        .arity(-3)
        .flags(SELF_FLAGS | ALLOW_BUSY)
        .group(CommandGroup::Connection)
        .since("7.4.0")
        .complexity("O(1).")
        .summary("Announces capabilities of the client. Only `databases` has an effect: it allows SELECT in a cluster.")
        .args(&[Arg::string("capability").multiple()])
        .reply(Schema::Ok)
        .finish(),
    tracking::TRACKING,
    tracking::CACHING,
    tracking::TRACKINGINFO,
    tracking::GETREDIR,
    Spec { sentinel: SentinelRule::Discovery, ..help_row("5.0.0", CommandGroup::Connection, CONNECTION) },
];

/// The row of a subcommand that affects only its own connection, and that every client of the
/// Sentinel port may send.
pub(super) const fn discovery_row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .flags(SELF_FLAGS)
        .sentinel(SentinelRule::Discovery)
        .gateway(GatewayRule::Connection)
        .group(CommandGroup::Connection)
}

/// The row of a subcommand for administrators.
const fn admin_row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .flags(ADMIN_FLAGS)
        .group(CommandGroup::Connection)
}

fn id(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    cx.reply.integer(cx.session.client.id as i64);
    Ok(())
}

fn info(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let mut text = String::new();
    describe(cx, &cx.session.client, &mut text);
    cx.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

/// Whether the session's commands may concern another client. A command for a Sentinel is not meant
/// for the clients of the other ports.
fn is_in_view(cx: &Cx<'_>, client: &Client) -> bool {
    !cx.session.client.has(flag::SENTINEL_PORT) || client.has(flag::SENTINEL_PORT)
}

/// As [`is_in_view`], for CLIENT LIST and CLIENT KILL. To a gateway's client, the links between
/// nodes are parts of the server.
fn is_listed(cx: &Cx<'_>, client: &Client) -> bool {
    is_in_view(cx, client) && !(cx.session.serves_gateway() && client.has(flag::LINK))
}

fn list(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let is = |at: usize, word: &str| {
        args.get(at)
            .is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    };
    let clients = if args.len() == 4 && is(2, "type") {
        let class = ClientType::parse(&args[3])?;
        let mut clients = cx.hub.clients.list();
        clients.retain(|client| ClientType::of(client) == class);
        clients
    } else if args.len() > 3 && is(2, "id") {
        let ids = args
            .from_index(3)
            .iter()
            .map(|id| parse_i64(id).ok_or(Error::Fixed("ERR Invalid client ID")));
        let ids: Vec<i64> = ids.collect::<Result<_, _>>()?;
        ids.into_iter()
            .filter_map(|id| cx.hub.clients.get(u64::try_from(id).ok()?))
            .collect()
    } else if args.len() == 2 {
        cx.hub.clients.list()
    } else {
        return Err(Error::Syntax);
    };

    let mut text = String::with_capacity(clients.len() * 320);
    for client in clients.iter().filter(|client| is_listed(cx, client)) {
        describe(cx, client, &mut text);
    }
    cx.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

/// Client types of CLIENT LIST and CLIENT KILL. Replication does not use client connections, so
/// none is a `Master` or `Replica`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientType {
    Normal,
    Master,
    Replica,
    PubSub,
}

impl ClientType {
    fn parse(name: &[u8]) -> Result<Self, Error> {
        match name.to_ascii_lowercase().as_slice() {
            b"normal" => Ok(Self::Normal),
            b"master" | b"primary" => Ok(Self::Master),
            b"replica" | b"slave" => Ok(Self::Replica),
            b"pubsub" => Ok(Self::PubSub),
            _ => Err(Error::err(format_args!(
                "Unknown client type '{}'",
                String::from_utf8_lossy(name)
            ))),
        }
    }

    /// As in Redis, a monitor counts as a normal client.
    fn of(client: &Client) -> Self {
        if client.has(flag::PUBSUB) {
            Self::PubSub
        } else {
            Self::Normal
        }
    }
}

fn describe(cx: &Cx<'_>, client: &Client, text: &mut String) {
    let running = (client.id == cx.session.client.id).then_some(cx.command);
    text.push_str(&client_line(client, running, cx.unix_time()));
}

/// Filters of CLIENT KILL. A client must match all that are set.
#[derive(Debug, Default)]
struct KillFilter {
    id: Option<u64>,
    client_type: Option<ClientType>,
    user: Option<String>,
    peer: Option<Vec<u8>>,
    local: Option<Vec<u8>>,
    min_age_s: Option<u64>,
    skip_me: bool,
}

impl KillFilter {
    fn parse(args: Args<'_>) -> Result<Self, Error> {
        let mut filter = Self {
            skip_me: true,
            ..Self::default()
        };
        let mut options = Options::new(args.from_index(2));
        while let Some(name) = options.next_name() {
            let value = options.value()?;
            match name.as_bytes() {
                b"id" => {
                    let id = parse_i64(value)
                        .and_then(|id| u64::try_from(id).ok())
                        .filter(|&id| id > 0);
                    filter.id =
                        Some(id.ok_or(Error::Fixed("ERR client-id should be greater than 0"))?);
                }
                b"maxage" => {
                    let age = parse_i64(value)
                        .ok_or(Error::Fixed("ERR maxage is not an integer or out of range"))?;
                    let age = u64::try_from(age).ok().filter(|&age| age > 0);
                    filter.min_age_s =
                        Some(age.ok_or(Error::Fixed("ERR maxage should be greater than 0"))?);
                }
                b"type" => filter.client_type = Some(ClientType::parse(value)?),
                b"addr" => filter.peer = Some(value.to_vec()),
                b"laddr" => filter.local = Some(value.to_vec()),
                b"user" => filter.user = Some(String::from_utf8_lossy(value).into_owned()),
                b"skipme" if value.eq_ignore_ascii_case(b"yes") => filter.skip_me = true,
                b"skipme" if value.eq_ignore_ascii_case(b"no") => filter.skip_me = false,
                _ => return Err(Error::Syntax),
            }
        }
        Ok(filter)
    }

    fn matches(&self, client: &Client, now: UnixTime) -> bool {
        let age_s = now.since(client.connected_at).as_secs();
        self.id.is_none_or(|id| client.id == id)
            && self
                .client_type
                .is_none_or(|class| ClientType::of(client) == class)
            && self
                .user
                .as_ref()
                .is_none_or(|user| client.labels().user == *user)
            && self
                .peer
                .as_ref()
                .is_none_or(|peer| client.peer.as_bytes() == peer)
            && self
                .local
                .as_ref()
                .is_none_or(|local| client.local.as_bytes() == local)
            && self.min_age_s.is_none_or(|min_age_s| age_s >= min_age_s)
    }
}

fn kill(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let old_form = args.len() == 3;
    let filter = if old_form {
        KillFilter {
            peer: Some(args[2].to_vec()),
            ..KillFilter::default()
        }
    } else {
        KillFilter::parse(args)?
    };

    if let Some(user) = filter
        .user
        .as_ref()
        .filter(|user| cx.hub.security.users.get(user).is_none())
    {
        return Err(Error::err(format_args!("No such user '{user}'")));
    }

    // The caller must still receive the reply, so its own connection is closed only after that.
    let own_id = cx.session.client.id;
    let mut killed = Vec::new();
    for client in matching_clients(cx, &filter) {
        if client.id != own_id {
            client.kill();
        } else if filter.skip_me {
            continue;
        } else {
            cx.session.closing = Some(Closing::AfterReply);
        }
        killed.push(client);
    }

    if !killed.is_empty() {
        let addresses = || killed.iter().map(|client| &client.peer);
        cx.hub.record_action(
            &cx.session.client,
            Action::new(Cause::ClientKill, killed.len()),
            addresses,
        );
    }

    if !old_form {
        cx.reply.integer(killed.len() as i64);
    } else if killed.is_empty() {
        return Err(Error::NoSuchClient);
    } else {
        cx.reply.ok();
    }
    Ok(())
}

fn matching_clients(cx: &Cx<'_>, filter: &KillFilter) -> Vec<Arc<Client>> {
    let mut clients = match filter.id {
        Some(id) => cx.hub.clients.get(id).into_iter().collect(),
        None => cx.hub.clients.list(),
    };
    clients.retain(|client| is_listed(cx, client) && filter.matches(client, cx.unix_time()));
    clients
}

fn set_own_name(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if !is_label(&args[2]) {
        return Err(Error::ClientName);
    }
    set_name(&cx.session.client, &args[2]);
    cx.reply.ok();
    Ok(())
}

fn get_name(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let name = cx.session.client.labels().name;
    if name.is_empty() {
        cx.reply.null()
    } else {
        cx.reply.bulk_str(&name)
    }
    Ok(())
}

fn set_info(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let attribute = &args[2];
    let value = &args[3];
    let shown = String::from_utf8_lossy(attribute);
    let is_name = attribute.eq_ignore_ascii_case(b"lib-name");
    if !is_name && !attribute.eq_ignore_ascii_case(b"lib-ver") {
        return Err(Error::err(format_args!("Unrecognized option '{shown}'")));
    }
    if !is_label(value) {
        let text = format_args!("{shown} cannot contain spaces, newlines or special characters.");
        return Err(Error::err(text));
    }
    let value = String::from_utf8_lossy(value).into_owned();
    cx.session.client.update_labels(|labels| {
        let label = if is_name {
            &mut labels.library
        } else {
            &mut labels.library_version
        };
        *label = value;
    });
    cx.reply.ok();
    Ok(())
}

/// Parses ON or OFF in upper or lower case.
pub(crate) fn parse_on_off(arg: &[u8]) -> Result<bool, Error> {
    match arg.to_ascii_lowercase().as_slice() {
        b"on" => Ok(true),
        b"off" => Ok(false),
        _ => Err(Error::Syntax),
    }
}

fn no_evict(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    cx.session
        .client
        .set(flag::NO_EVICT, parse_on_off(&args[2])?);
    cx.reply.ok();
    Ok(())
}

fn no_touch(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    cx.session.no_touch = parse_on_off(&args[2])?;
    cx.session.client.set(flag::NO_TOUCH, cx.session.no_touch);
    cx.reply.ok();
    Ok(())
}

fn import_source(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    cx.hub
        .set_import_source(&cx.session.client, parse_on_off(&args[2])?);
    // The next commands of this batch must see it, too.
    cx.worker.is_restricted = true;
    cx.reply.ok();
    Ok(())
}

fn pause(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let kind = match args.get(3).map(<[u8]>::to_ascii_lowercase).as_deref() {
        None | Some(b"all") => PauseKind::All,
        Some(b"write") => PauseKind::Write,
        Some(_) => return Err(Error::Fixed("ERR CLIENT PAUSE mode must be WRITE or ALL")),
    };
    if args.len() > 4 {
        return Err(Error::Syntax);
    }
    let timeout_ms = parse_i64(&args[2]).ok_or(Error::TimeoutNotAnInteger)?;
    let timeout_ms = u64::try_from(timeout_ms).map_err(|_| Error::TimeoutNegative)?;
    let until_ms = cx
        .now_ms
        .checked_add(timeout_ms)
        .filter(|&until_ms| until_ms <= i64::MAX as u64)
        .ok_or(Error::TimeoutNotAnInteger)?;
    cx.hub
        .clients
        .pause(kind, UnixTime::from_millis(until_ms), cx.unix_time());
    cx.reply.ok();
    Ok(())
}

fn unpause(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    cx.hub.clients.unpause();
    cx.reply.ok();
    Ok(())
}

fn reply(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    match args[2].to_ascii_lowercase().as_slice() {
        b"on" => {
            cx.session.reply_mode = ReplyMode::On;
            cx.reply.ok();
        }
        b"off" => cx.session.reply_mode = ReplyMode::Off,
        b"skip" if cx.session.reply_mode == ReplyMode::Off => {}
        b"skip" => cx.session.reply_mode = ReplyMode::SkipNext,
        _ => return Err(Error::Syntax),
    }
    Ok(())
}

fn unblock(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let why = match args.get(3).map(<[u8]>::to_ascii_lowercase).as_deref() {
        None | Some(b"timeout") => UnblockReason::Timeout,
        Some(b"error") => UnblockReason::Error,
        Some(_) => {
            return Err(Error::Fixed(
                "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR",
            ));
        }
    };

    let id = parse_i64(&args[2]).ok_or(Error::NotAnInteger)?;
    let client = u64::try_from(id).ok().and_then(|id| cx.hub.clients.get(id));
    // CLIENT UNBLOCK does not resume clients that CLIENT PAUSE suspended.
    let waiter = client
        .filter(|client| is_in_view(cx, client))
        .and_then(|client| cx.hub.clients.blocked.waiter_of(client.id));

    // A transaction holds shard locks, and a waiter's lock comes before these in the lock order:
    // only try it.
    let release = if cx.data.keeps_locks {
        Waiter::try_unblock
    } else {
        Waiter::unblock
    };
    cx.reply.integer(i64::from(
        waiter.is_some_and(|waiter| release(&waiter, why)),
    ));
    Ok(())
}

fn capa(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if args
        .from_index(2)
        .iter()
        .any(|capability| capability.eq_ignore_ascii_case(b"databases"))
    {
        // From now on, the number 0 means database 0 and not the spread one.
        let index = if cx.is_cluster_client() {
            0
        } else {
            cx.session.db
        };
        super::connection::switch_database(cx, index)?;
        cx.session.client.set(flag::KNOWS_DATABASES, true);
        return Ok(());
    }
    cx.reply.ok();
    Ok(())
}
