//! MEMORY: memory usage of keys and of the server.
//!
//! "Used" memory counts against `maxmemory`: entries and their structures. Buffers, code and the
//! allocator's overhead belong to the resident size only.

use std::fmt::Write;
use std::sync::atomic::Ordering;

use crate::acl::check::{sees_stored_sizes, shown_bytes};
use crate::admin::info::census::Census;
use crate::admin::info::sections::quotient;
use crate::admin::introspect::help_row;
use crate::core::context::Cx;
use crate::core::options::Options;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::READONLY;
use crate::core::spec::handling::{GatewayRule, NodeMerge};
use crate::core::spec::key_spec::{KeySpec, RO};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use larder_hub::clients::Client;
use larder_hub::memory::allocator::{self, AllocatorBytes};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_resp::reply_schema::Schema;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::container("memory", SUBCOMMANDS)
    .group(CommandGroup::Server)
    .since("4.0.0")
    .summary("Shows memory usage.")
    .finish()];

const ALL_SHARDS_TIPS: &[&str] = &[
    "nondeterministic_output",
    "request_policy:all_shards",
    "response_policy:special",
];

const SUBCOMMANDS: &[Spec] = &[
    Spec::new("usage", usage)
        .arity(-3)
        .flags(READONLY)
        .keys(&[KeySpec::at(2).flags(RO)])
        .group(CommandGroup::Server)
        .since("4.0.0")
        .complexity("O(1).")
        .summary(
            "Returns the bytes that a key and its value use, with their share of the structures.",
        )
        .args(&[
            Arg::key("key", 0),
            Arg::integer("count").token("SAMPLES").optional(),
        ])
        .reply(Schema::OneOf(&[Schema::Integer, Schema::Null]))
        .finish(),
    row("stats", stats)
        .gateway(GatewayRule::OneNode)
        .summary("Returns details of the memory usage, in bytes.")
        .reply(Schema::Map(&Schema::Bulk, &Schema::Any))
        .finish(),
    row("doctor", doctor)
        .gateway(GatewayRule::OneNode)
        .summary("Returns a report about memory problems.")
        .reply(Schema::Verbatim)
        .finish(),
    row("malloc-stats", malloc_stats)
        .gateway(GatewayRule::OneNode)
        .summary("Returns the statistics of the allocator.")
        .reply(Schema::Verbatim)
        .finish(),
    row("purge", purge)
        .gateway(GatewayRule::AllNodes(NodeMerge::AllOk))
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .summary("Returns the allocator's free pages to the operating system.")
        .reply(Schema::Ok)
        .finish(),
    help_row("4.0.0", CommandGroup::Server, 0),
];

/// Starts the table row of a `MEMORY` subcommand that takes no key and no argument.
const fn row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .arity(2)
        .tips(ALL_SHARDS_TIPS)
        .group(CommandGroup::Server)
        .since("4.0.0")
        .complexity("O(1).")
}

fn usage(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let mut options = Options::new(args.from_index(3));
    while let Some(name) = options.next_name() {
        // The size is exact, so the number of samples is only checked.
        if name.as_bytes() != b"samples" || options.integer()? < 0 {
            return Err(Error::Syntax);
        }
    }
    let key = cx.data.key(&args[2]);
    // A gateway does not tell the owner of a key who asks, so all its clients get the plain size.
    let is_direct = !cx.session.via_gateway() && cx.session.link().is_none();
    let shows_stored = is_direct && sees_stored_sizes(cx.hub, cx.session);
    match cx.data.find(&key) {
        Some(found) if shows_stored => cx.reply.integer(cx.data.db(&key).entry_bytes(found) as i64),
        Some(found) => cx
            .reply
            .integer(cx.data.db(&key).plain_entry_bytes(found) as i64),
        None => cx.reply.null(),
    }
    Ok(())
}

/// Returns the bytes of requests not yet executed and of replies not yet sent.
fn buffer_bytes(client: &Client) -> u64 {
    client.unsent_bytes() + client.query_bytes.load(Ordering::Relaxed) as u64
}

/// Memory usage of the whole server, in bytes.
struct MemoryTotals {
    used: u64,
    peak: u64,
    resident: u64,
    program: u64,
    allocator: AllocatorBytes,
    buffers: u64,
    reusable: u64,
    census: Census,
}

impl MemoryTotals {
    fn of(cx: &mut Cx<'_>) -> Self {
        let hub = cx.hub;
        let clients = hub.clients.list();
        let shown = shown_bytes(hub, cx.session);
        let sample = hub.process.resident.sample();
        Self {
            used: shown(hub.keyspace.counted_bytes()),
            peak: shown(hub.keyspace.peak_bytes()),
            resident: sample.resident_bytes,
            program: sample.program_bytes,
            allocator: sample.allocator.map(shown),
            buffers: clients.iter().map(|client| buffer_bytes(client)).sum(),
            reusable: shown(hub.keyspace.reusable_bytes()),
            census: Census::take(&mut cx.data),
        }
    }
}

/// A value of MEMORY STATS.
enum StatValue {
    Bytes(u64),
    Difference(i64),
    Ratio(f64),
}

/// Returns 0 if the divisor is 0.
fn ratio(above: u64, below: u64) -> StatValue {
    StatValue::Ratio(quotient(above as f64, below))
}

fn percent(part: u64, whole: u64) -> StatValue {
    StatValue::Ratio(part as f64 * 100.0 / whole.max(1) as f64)
}

fn difference(above: u64, below: u64) -> StatValue {
    StatValue::Difference(above as i64 - below as i64)
}

fn stats(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let sums = MemoryTotals::of(cx);
    let used = sums.used;
    let resident = sums.resident;
    let jemalloc = sums.allocator;
    let accounted = sums.program + used;
    let overhead = sums.census.sum(|counts| counts.overhead_bytes);
    let keys = sums.census.sum(|counts| counts.keys);
    let dataset = used.saturating_sub(overhead);

    let head = [
        ("peak.allocated", StatValue::Bytes(sums.peak)),
        ("total.allocated", StatValue::Bytes(used)),
        ("startup.allocated", StatValue::Bytes(0)),
        (
            "replication.backlog",
            StatValue::Bytes(sums.census.log_bytes),
        ),
        ("clients.slaves", StatValue::Bytes(0)),
        ("clients.normal", StatValue::Bytes(sums.buffers)),
        ("cluster.links", StatValue::Bytes(0)),
        ("aof.buffer", StatValue::Bytes(0)),
        ("lua.caches", StatValue::Bytes(0)),
        ("functions.caches", StatValue::Bytes(0)),
    ];
    let tail = [
        ("overhead.total", StatValue::Bytes(overhead)),
        ("keys.count", StatValue::Bytes(keys)),
        (
            "keys.bytes-per-key",
            StatValue::Bytes(used.checked_div(keys).unwrap_or(0)),
        ),
        ("dataset.bytes", StatValue::Bytes(dataset)),
        ("dataset.percentage", percent(dataset, used)),
        ("peak.percentage", percent(used, sums.peak)),
        ("reusable.bytes", StatValue::Bytes(sums.reusable)),
        ("allocator.allocated", StatValue::Bytes(jemalloc.allocated)),
        ("allocator.active", StatValue::Bytes(jemalloc.active)),
        ("allocator.resident", StatValue::Bytes(jemalloc.resident)),
        (
            "allocator-fragmentation.ratio",
            ratio(jemalloc.active, jemalloc.allocated),
        ),
        (
            "allocator-fragmentation.bytes",
            difference(jemalloc.active, jemalloc.allocated),
        ),
        (
            "allocator-rss.ratio",
            ratio(jemalloc.resident, jemalloc.active),
        ),
        (
            "allocator-rss.bytes",
            difference(jemalloc.resident, jemalloc.active),
        ),
        ("rss-overhead.ratio", ratio(resident, jemalloc.resident)),
        (
            "rss-overhead.bytes",
            difference(resident, jemalloc.resident),
        ),
        ("fragmentation", ratio(resident, accounted)),
        ("fragmentation.bytes", difference(resident, accounted)),
    ];

    let databases = sums.census.databases.iter().enumerate();
    let databases = databases.filter(|(_, counts)| counts.keys > 0);
    cx.reply
        .map(head.len() + databases.clone().count() + tail.len());
    for (name, value) in &head {
        write(cx.reply, name, value);
    }
    for (number, counts) in databases {
        cx.reply.bulk_str(&format!("db.{number}"));
        cx.reply.map(2);
        write(
            cx.reply,
            "overhead.hashtable.main",
            &StatValue::Bytes(counts.overhead_bytes - counts.expiry_index_bytes),
        );
        write(
            cx.reply,
            "overhead.hashtable.expires",
            &StatValue::Bytes(counts.expiry_index_bytes),
        );
    }
    for (name, value) in &tail {
        write(cx.reply, name, value);
    }
    Ok(())
}

fn write(reply: &mut Reply, name: &str, value: &StatValue) {
    reply.bulk_str(name);
    match *value {
        StatValue::Bytes(bytes) => reply.integer(bytes as i64),
        StatValue::Difference(bytes) => reply.integer(bytes),
        StatValue::Ratio(ratio) => reply.double(ratio),
    }
}

fn doctor(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    /// Below this size, constant overhead hides everything else.
    const REPORT_MIN_BYTES: u64 = 5 << 20;
    let sums = MemoryTotals::of(cx);
    let limit = cx.hub.keyspace.limit_bytes();

    let mut text = String::new();
    if sums.used < REPORT_MIN_BYTES {
        text.push_str("There is too little data to judge the memory usage.\n");
    } else {
        if limit > 0 && sums.used > limit {
            text.push_str(
                "Used memory exceeds maxmemory: keys are evicted, or writes fail, until it is below the limit.\n",
            );
        }
        if sums.reusable > sums.used / 8 {
            let _ = writeln!(
                text,
                "{} bytes between entries are free. New entries use them first, and empty slabs return to the \
                 system over time.",
                sums.reusable
            );
        }
        if sums.resident > sums.used + sums.used / 2 {
            let _ = writeln!(
                text,
                "The process uses {} bytes for {} bytes of data. After a peak, MEMORY PURGE returns free pages.",
                sums.resident, sums.used
            );
        }
        if sums.buffers > sums.used / 2 {
            text.push_str(
                "Client buffers are larger than half of the data: see omem and qbuf in CLIENT LIST.\n",
            );
        }
        if text.is_empty() {
            text.push_str("No memory problem was found.\n");
        }
    }

    cx.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

fn malloc_stats(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    if !sees_stored_sizes(cx.hub, cx.session) {
        return Err(Error::Fixed(
            "NOPERM MEMORY MALLOC-STATS needs a user who may read all keys",
        ));
    }
    cx.reply.verbatim("txt", allocator::report().as_bytes());
    Ok(())
}

fn purge(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    allocator::purge().map_err(|error| {
        Error::err(format_args!(
            "the allocator cannot return free pages: {error}"
        ))
    })?;
    cx.reply.ok();
    Ok(())
}
