//! Replication with Redis, in both directions. The nodes of a cluster replicate each other in
//! `peer::replication`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::cluster::{gateway, own_replicas, sentinel};
use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{
    ADMIN, ALLOW_BUSY, FAST, LOADING, NO_ASYNC_LOADING, NO_MULTI, NOSCRIPT, STALE,
};
use crate::core::spec::handling::{GatewayRule, SentinelRule};
use crate::core::spec::{CommandGroup, Spec, SpecBuilder, category};
use larder_base::num::parse_i64;
use larder_hub::clients::flag;
use larder_hub::mailboxes::persistence::{ImportPhase, Restriction, SnapshotReceiver};
use larder_rdb::version::RdbVersion;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::snapshot::walk::find_field_ttl_keys;

/// Clients that receive a snapshot or wait for one. Each has a thread.
const RECEIVERS_MAX: usize = 4;
/// Time for which an unknown replica gets no snapshot with field TTLs, after one was not loaded.
const UNLOADED_PAUSE: Duration = Duration::from_secs(10);

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    replica_of("replicaof", "5.0.0").finish(),
    replica_of("slaveof", "1.0.0").deprecated("5.0.0", "`REPLICAOF`").finish(),
    Spec::new("role", role)
        .gateway(GatewayRule::Shared)
        .arity(1)
        .flags(NOSCRIPT | LOADING | STALE | FAST)
        .categories(category::ADMIN | category::DANGEROUS)
        .sentinel(SentinelRule::Discovery)
        .group(CommandGroup::Server)
        .since("2.8.12")
        .follows_database()
        .complexity("O(1).")
        .summary("Returns the replication role: a master with its replicas, or a replica after REPLICAOF.")
        .reply(Schema::Array(&Schema::Any))
        .finish(),
    synchronize("psync", "2.8.0")
        .arity(-3)
        .args(&[
            Arg::string("replicationid"),
            Arg::integer("offset"),
            Arg::string("option").optional().multiple(),
        ])
        .finish(),
    synchronize("sync", "1.0.0").arity(1).finish(),
    Spec::new("replconf", replconf)
        .gateway(GatewayRule::Connection)
        .arity(-1)
        .flags(ADMIN | NOSCRIPT | LOADING | STALE | ALLOW_BUSY)
        .group(CommandGroup::Server)
        .since("3.0.0")
        .complexity("O(1).")
        .summary("An internal command by which a replica describes itself and acknowledges changes.")
        .system()
        .args(&[Arg::string("option").optional().multiple()])
        .reply(Schema::Ok)
        .finish(),
];

const REPLICA_ARGS: &[Arg] = &[Arg::one_of(
    "args",
    &[
        Arg::block("host-port", &[Arg::string("host"), Arg::integer("port")]),
        Arg::block("no-one", &[Arg::flag("no", "NO"), Arg::flag("one", "ONE")]),
    ],
)];

const fn replica_of(name: &'static str, since: &'static str) -> SpecBuilder {
    Spec::new(name, replicaof)
        .gateway(GatewayRule::Shared)
        .arity(3)
        .flags(ADMIN | NOSCRIPT | STALE | NO_ASYNC_LOADING)
        .group(CommandGroup::Server)
        .since(since)
        .complexity("O(1).")
        .summary("Replaces all keys by those of a Redis or Valkey and follows its changes, until `NO ONE`.")
        .args(REPLICA_ARGS)
        .reply(Schema::Simple)
}

const fn synchronize(name: &'static str, since: &'static str) -> SpecBuilder {
    Spec::new(name, sync)
        .gateway(GatewayRule::Shared)
        .flags(ADMIN | NOSCRIPT | NO_ASYNC_LOADING | NO_MULTI)
        .group(CommandGroup::Server)
        .since(since)
        .complexity("O(N) where N is the total number of keys in all databases.")
        .summary(
            "An internal command that sends a snapshot and later changes to a Redis or to `redis-cli --rdb`.",
        )
        .reply(Schema::Nothing)
}

/// A replica of this server, as ROLE and INFO show it.
pub(crate) struct ReplicaLine {
    pub host: String,
    pub port: u16,
    pub is_online: bool,
    /// Bytes of changes that it has acknowledged.
    pub offset: u64,
}

/// The replicas of this server, and the bytes of changes that were sent to a Redis among them.
pub(crate) fn replicas(cx: &Cx<'_>) -> (Vec<ReplicaLine>, u64) {
    if cx.session.serves_gateway() {
        // Its clients would read from the replicas, which have only some of the keys.
        return (Vec::new(), 0);
    }

    let node = |(host, port)| ReplicaLine {
        host,
        port,
        is_online: true,
        offset: 0,
    };
    let mut lines: Vec<ReplicaLine> = own_replicas(cx).into_iter().map(node).collect();

    let status = cx.hub.persistence.status();
    let Some(redis) = status.receivers.iter().find(|receiver| receiver.is_replica) else {
        return (lines, 0);
    };
    lines.push(ReplicaLine {
        host: redis
            .client
            .peer
            .rsplit_once(':')
            .map_or("", |(host, _)| host.trim_matches(['[', ']']))
            .to_owned(),
        port: redis.port,
        is_online: redis.is_online.load(Ordering::Relaxed),
        offset: redis.acked_offset.load(Ordering::Relaxed),
    });
    (lines, redis.sent_offset.load(Ordering::Relaxed))
}

fn role(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    if cx.session.client.has(flag::SENTINEL_PORT) {
        sentinel::write_role(cx);
        return Ok(());
    }

    let primary = cx.hub.persistence.status().primary.clone();
    if let Some(primary) = primary {
        cx.reply.array(5);
        cx.reply.bulk_str("slave");
        cx.reply.bulk_str(&primary.host);
        cx.reply.integer(primary.port.into());
        cx.reply.bulk_str(match *primary.progress.phase.lock() {
            ImportPhase::Connecting | ImportPhase::Refused(_) | ImportPhase::Failed(_) => "connect",
            ImportPhase::Snapshot => "sync",
            ImportPhase::Streaming => "connected",
        });
        cx.reply
            .integer(primary.progress.offset.load(Ordering::Relaxed) as i64);
        return Ok(());
    }

    let (replicas, offset) = replicas(cx);
    cx.reply.array(3);
    cx.reply.bulk_str("master");
    cx.reply.integer(offset as i64);
    cx.reply.array(replicas.len());
    for replica in replicas {
        cx.reply.array(3);
        cx.reply.bulk_str(&replica.host);
        cx.reply.bulk_display(replica.port);
        cx.reply.bulk_display(replica.offset);
    }
    Ok(())
}

fn port_of(text: &[u8]) -> Option<u16> {
    u16::try_from(parse_i64(text)?).ok()
}

fn replicaof(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let ends = args[1].eq_ignore_ascii_case(b"no") && args[2].eq_ignore_ascii_case(b"one");
    if cx.shows_cluster() || cx.hub.cluster.is_enabled() && !ends {
        return Err(Error::Fixed("ERR REPLICAOF not allowed in cluster mode."));
    }

    let address = match port_of(&args[2]) {
        _ if ends => None,
        // The host appears in INFO and in the log.
        Some(_) if !args[1].iter().all(u8::is_ascii_graphic) => {
            return Err(Error::err("Invalid master host"));
        }
        Some(port) => Some((String::from_utf8_lossy(&args[1]).into_owned(), port)),
        None => return Err(Error::err("Invalid master port")),
    };

    let current = cx.hub.persistence.status().primary.clone();
    if current.is_none() && cx.hub.persistence.has(Restriction::Loading) {
        return Err(Error::Loading);
    }
    let working =
        current.filter(|link| !matches!(*link.progress.phase.lock(), ImportPhase::Failed(_)));
    if working.is_some_and(|link| Some((link.host.clone(), link.port)) == address) {
        cx.reply.simple("OK Already connected to specified master");
        return Ok(());
    }

    cx.hub.persistence.set_primary(address);
    // The next commands of this batch must see it, too.
    cx.worker.is_restricted = true;
    cx.reply.ok();
    Ok(())
}

fn replconf(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if args.len().is_multiple_of(2) {
        return Err(Error::Syntax);
    }

    for at in (1..args.len()).step_by(2) {
        let options = cx.session.snapshots.get_or_insert_default();
        let value = &args[at + 1];
        match args[at].to_ascii_lowercase().as_slice() {
            b"ack" => {
                acknowledge(cx, value);
                return Ok(());
            }
            b"getack" => return Ok(()),
            b"listening-port" => options.port = port_of(value).ok_or(Error::NotAnInteger)?,
            // Redis never names its version. Only Redis 8 and later have this capability.
            b"capa" if value.eq_ignore_ascii_case(b"rdb-channel-repl") => {
                options.rdb_version = Some(RdbVersion::Redis74);
            }
            b"version" => {
                options.rdb_version = options.rdb_version.or(Some(version_of_valkey(value)))
            }
            b"capa" => options.reads_end_mark |= value.eq_ignore_ascii_case(b"eof"),
            b"rdb-only" => options.is_snapshot_only = value == b"1",
            b"ip-address" | b"rdb-no-compress" => {}
            _ => {
                let option = String::from_utf8_lossy(&args[at]);
                return Err(Error::err(format_args!(
                    "Unrecognized REPLCONF option: {option}"
                )));
            }
        }
    }
    cx.reply.ok();
    Ok(())
}

/// The RDB version for a release of Valkey, such as `9.1.0`.
fn version_of_valkey(release: &[u8]) -> RdbVersion {
    let major = release
        .split(|byte| *byte == b'.')
        .next()
        .and_then(parse_i64);
    if major >= Some(9) {
        RdbVersion::Valkey9
    } else {
        RdbVersion::Redis70
    }
}

/// REPLCONF ACK has no reply.
fn acknowledge(cx: &Cx<'_>, offset: &[u8]) {
    let status = cx.hub.persistence.status();
    if let Some(own) = status
        .receivers
        .iter()
        .find(|receiver| receiver.client.id == cx.session.client.id)
    {
        own.acked_offset.store(
            parse_i64(offset).unwrap_or(0).max(0) as u64,
            Ordering::Relaxed,
        );
        own.is_online.store(true, Ordering::Release);
    }
}

/// Each synchronization is a full one: there is no backlog.
fn sync(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if cx.hub.persistence.has(Restriction::Loading) {
        return Err(Error::Loading);
    }

    // After this code, Redis logs the text and repeats PSYNC a second later. After ERR, it falls
    // back to SYNC, and tries again without a pause.
    let code = if args.len() > 1 {
        "NOMASTERLINK"
    } else {
        "ERR"
    };
    let refuse = |reason: &str| Err(Error::Custom(format!("{code} {reason}")));
    if cx.session.via_gateway() && cx.hub.cluster.is_enabled() {
        return refuse(&gateway::covers_one_node(&String::from_utf8_lossy(
            &args[0],
        )));
    }

    let options = cx
        .session
        .snapshots
        .as_ref()
        .filter(|options| options.reads_end_mark);
    let options = options.ok_or(Error::Fixed(
        "ERR snapshots are sent without a length: send REPLCONF CAPA EOF first",
    ))?;

    let client = Arc::clone(&cx.session.client);
    let is_replica = !options.is_snapshot_only;
    let field_ttl_keys = find_field_ttl_keys(&cx.hub.keyspace);

    // The status stays locked from these checks until the receiver is added, so that two
    // connections cannot both become the one replica.
    let mut status = cx.hub.persistence.status();
    if status
        .receivers
        .iter()
        .any(|other| other.client.id == client.id)
    {
        return Ok(());
    }
    if is_replica && status.receivers.iter().any(|other| other.is_replica) {
        return refuse(
            "this server has a replica already, and serves only one: remove a replica, or use a cluster",
        );
    }
    if status.receivers.len() >= RECEIVERS_MAX {
        return refuse("this server sends too many snapshots: try again later");
    }

    if !field_ttl_keys.is_empty() {
        let cure = "or remove these TTLs with HPERSIST";
        match options.rdb_version {
            Some(RdbVersion::Redis70) => {
                return refuse(&format!("{field_ttl_keys}: use Valkey 9 or later, {cure}"));
            }
            // Redis 7.4 introduces itself just as the releases before it. Those refuse the header
            // of the snapshot.
            None if is_replica && cx.unix_time() < status.unloaded_at + UNLOADED_PAUSE => {
                return refuse(&format!(
                    "{field_ttl_keys}, and the last snapshot was not loaded: use Redis 7.4 or later, {cure}"
                ));
            }
            None if is_replica => {
                tracing::warn!(
                    "the replica {} must be Redis 7.4 or later, because {}",
                    client.peer,
                    field_ttl_keys.for_log(cx.hub.config.load().hide_user_data_from_log)
                );
            }
            _ => {}
        }
    }

    let version = options.rdb_version.unwrap_or_else(|| {
        cx.hub
            .persistence
            .lowest_version(&field_ttl_keys, cx.unix_time())
    });

    if is_replica {
        cx.hub.persistence.replica_feed.set_open(true);
    }
    status.receivers.push(Arc::new(SnapshotReceiver {
        client,
        version,
        port: options.port,
        is_replica,
        is_served: false.into(),
        // Only a replica that has sent PSYNC acknowledges. After SYNC, nothing would tell that the
        // snapshot is loaded.
        is_online: (args.len() == 1).into(),
        sent_offset: 0.into(),
        acked_offset: 0.into(),
    }));
    cx.hub.persistence.notify();

    if args.len() > 1 {
        cx.reply
            .simple(&format!("FULLRESYNC {} 0", cx.hub.process.run_id));
    }
    Ok(())
}
