//! DEBUG: commands for tests, restricted by `enable-debug-command`.
//!
//! Subcommands that crash the server or show Redis's internal structures do not exist.

mod digest;
mod reload;

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::admin::introspect::help_row;
use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{ADMIN, Flags, LOADING, NOSCRIPT, STALE};
use crate::core::spec::handling::GatewayRule;
use crate::core::spec::key_spec::{KeySpec, RO};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::data::object::encoding_name;
use larder_base::glob;
use larder_base::num::{parse_f64, parse_i64, parse_u64};
use larder_config::choices::Allowed;
use larder_hub::clients::{Client, flag};
use larder_rdb::value_dump;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::{Proto, Reply};
use larder_resp::reply_schema::Schema;
use larder_store::db::{Db, ExpiryUpdate, NewString};
use larder_store::entry_table::ValueBuffer;
use larder_store::index::scan::ScanCursor;
use larder_store::key::Key;
use larder_store::value::ValueRef;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::container("debug", SUBCOMMANDS)
    .flags(FLAGS)
    .group(CommandGroup::Server)
    .since("1.0.0")
    .summary("Runs commands for tests of the server and of clients.")
    .system()
    .finish()];

const FLAGS: Flags = ADMIN | NOSCRIPT | LOADING | STALE;
const SLEEP_MAX_S: f64 = 3600.0;
/// Maximum length of the text that DEBUG STRINGMATCH-LEN matches.
const MATCHED_MAX_BYTES: i64 = 64 << 20;
/// Entries of a shard in each scan step.
const SCAN_BATCH: usize = 256;

const SUBCOMMANDS: &[Spec] = &[
    row("sleep", sleep)
        .gateway(GatewayRule::Connection)
        .arity(3)
        .summary("Blocks the worker thread of the connection for a number of seconds.")
        .args(&[Arg::double("seconds")])
        .reply(Schema::Ok)
        .finish(),
    row("advance-clock", advance_clock)
        .gateway(GatewayRule::OneNode)
        .arity(3)
        .summary("Stops the clock by which keys expire, and moves it forward.")
        .args(&[Arg::integer("milliseconds")])
        .reply(Schema::Ok)
        .finish(),
    row("object", object)
        .arity(3)
        .summary("Shows the encoding and size of a value.")
        .keys(&[KeySpec::at(2).flags(RO)])
        .args(&[Arg::key("key", 0)])
        .reply(Schema::Simple)
        .finish(),
    row("set-active-expire", set_active_expire)
        .gateway(GatewayRule::OneNode)
        .arity(3)
        .summary("Enables or disables the active expiration of keys.")
        .args(&[Arg::integer("on")])
        .reply(Schema::Ok)
        .finish(),
    row("pause-cron", pause_cron)
        .gateway(GatewayRule::OneNode)
        .arity(3)
        .summary("Pauses or resumes periodic background work.")
        .args(&[Arg::integer("on")])
        .reply(Schema::Ok)
        .finish(),
    row("stringmatch-len", match_length)
        .gateway(GatewayRule::Shared)
        .arity(4)
        .summary("Matches a pattern against a text of the given number of letters A.")
        .args(&[Arg::integer("length"), Arg::pattern("pattern")])
        .reply(Schema::Boolean)
        .finish(),
    row("populate", populate)
        .gateway(GatewayRule::OneNode)
        .arity(-3)
        .summary("Creates a number of keys with short values. Existing keys stay unchanged.")
        .args(&[
            Arg::integer("count"),
            Arg::block(
                "names",
                &[Arg::string("prefix"), Arg::integer("size").optional()],
            )
            .optional(),
        ])
        .reply(Schema::Ok)
        .finish(),
    row("digest", digest)
        .arity(2)
        .summary("Returns a digest of all keys and values, as 40 hexadecimal digits.")
        .gateway(GatewayRule::Rejected)
        .reply(Schema::Simple)
        .finish(),
    row("digest-value", digest_value)
        .arity(-3)
        .summary("Returns a digest of each value, as 40 hexadecimal digits.")
        .keys(&[KeySpec::range(2, -1, 1).flags(RO)])
        .args(&[Arg::key("key", 0).multiple()])
        .reply(Schema::Array(&Schema::Simple))
        .finish(),
    row("reload", reload::reload)
        .arity(2)
        .summary("Encodes every value in the RDB format and decodes it again.")
        .gateway(GatewayRule::Rejected)
        .reply(Schema::Ok)
        .finish(),
    row("error", error)
        .gateway(GatewayRule::Shared)
        .arity(3)
        .summary("Returns the given error.")
        .args(&[Arg::string("message")])
        .reply(Schema::Nothing)
        .finish(),
    row("log", log)
        .gateway(GatewayRule::OneNode)
        .arity(3)
        .summary("Writes a line to the server's log.")
        .args(&[Arg::string("message")])
        .reply(Schema::Ok)
        .finish(),
    row("protocol", protocol)
        .gateway(GatewayRule::Shared)
        .arity(3)
        .summary("Returns a sample of a reply type.")
        .args(&[Arg::string("type")])
        .reply(Schema::Any)
        .finish(),
    row("set-disable-deny-scripts", set_disable_deny_scripts)
        .gateway(GatewayRule::OneNode)
        .arity(3)
        .summary("Sets whether scripts may run commands that are otherwise forbidden to them.")
        .args(&[Arg::integer("on")])
        .reply(Schema::Ok)
        .finish(),
    help_row("6.2.0", CommandGroup::Server, 0),
];

/// What the rows of all subcommands share.
const fn row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .flags(FLAGS)
        .group(CommandGroup::Server)
        .since("1.0.0")
        .complexity("Depends on the arguments.")
        .system()
}

/// Rejects clients that `enable-debug-command` excludes.
fn check_allowed(cx: &mut Cx<'_>) -> Result<(), Error> {
    let allowed = match cx.worker.config().enable_debug_command {
        Allowed::Yes => true,
        Allowed::No => false,
        Allowed::Local => is_local(&cx.session.client),
    };
    if allowed {
        Ok(())
    } else {
        Err(Error::DebugRefused)
    }
}

fn is_local(client: &Client) -> bool {
    let loopback = |address: SocketAddr| address.ip().to_canonical().is_loopback();
    client.has(flag::UNIX) || client.peer.parse().is_ok_and(loopback)
}

fn advance_clock(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    check_allowed(cx)?;
    let by_ms = parse_u64(&args[2])
        .and_then(|ms| u32::try_from(ms).ok())
        .ok_or(Error::NotAnInteger)?;
    cx.hub.clock.stop_and_advance_wall_ms(by_ms);
    cx.reply.ok();
    Ok(())
}

fn sleep(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    check_allowed(cx)?;
    let seconds = parse_f64(&args[2]).ok_or(Error::NotAFloat)?;
    if !(0.0..=SLEEP_MAX_S).contains(&seconds) {
        return Err(Error::OutOfRange);
    }
    let duration = Duration::from_secs_f64(seconds);
    let first = duration.min(Duration::from_millis(cx.worker.client_hold_max_ms()));
    std::thread::sleep(first);
    if first < duration {
        cx.worker.release_clients();
        std::thread::sleep(duration - first);
    }
    cx.reply.ok();
    Ok(())
}

fn object(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    check_allowed(cx)?;
    let key = cx.data.key(&args[2]);
    let now_ms = cx.now_ms;
    let db = cx.data.db(&key);
    // Expired keys are shown, too, because they still use memory.
    let found = db.peek(&key).ok_or(Error::NoSuchKey)?;
    let idle_seconds = db.idle_seconds(found, now_ms);
    // Redis's LRU clock: the Unix time in seconds, in 24 bits.
    let accessed = db.accessed_ms(found) / 1000 % (1 << 24);
    cx.reply.simple(&format!(
        "Value at:0x0 refcount:1 encoding:{} serializedlength:{} lru:{accessed} lru_seconds_idle:{idle_seconds} entry_bytes:{}",
        encoding_name(db, found),
        db.plain_value(found, &mut ValueBuffer::default()).map_or(0, serialized_length),
        db.entry_bytes(found)
    ));
    Ok(())
}

/// Returns the length of a value in an RDB file, without its type, as Redis does.
fn serialized_length(value: ValueRef<'_>) -> usize {
    value_dump::body(value).len() - 1
}

fn set_active_expire(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    check_allowed(cx)?;
    let on = parse_i64(&args[2]).ok_or(Error::NotAnInteger)?;
    cx.hub.keyspace.set_active_expire(on != 0);
    cx.reply.ok();
    Ok(())
}

fn pause_cron(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    check_allowed(cx)?;
    let on = parse_i64(&args[2]).ok_or(Error::NotAnInteger)?;
    cx.hub
        .process
        .background_paused
        .store(on != 0, Ordering::Relaxed);
    cx.reply.ok();
    Ok(())
}

fn set_disable_deny_scripts(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    check_allowed(cx)?;
    let on = parse_i64(&args[2]).ok_or(Error::NotAnInteger)?;
    cx.hub
        .scripting
        .cache
        .allow_all_commands
        .store(on != 0, Ordering::Relaxed);
    cx.reply.ok();
    Ok(())
}

fn match_length(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    check_allowed(cx)?;
    let length = parse_i64(&args[2]).filter(|length| (0..=MATCHED_MAX_BYTES).contains(length));
    let text = vec![b'A'; length.ok_or(Error::OutOfRange)? as usize];
    cx.reply.boolean(glob::matches(&args[3], &text, false));
    Ok(())
}

fn populate(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    check_allowed(cx)?;

    let count = parse_i64(&args[2])
        .filter(|&count| count >= 0)
        .ok_or(Error::MustBePositive)?;
    let longest = cx.worker.config().proto_max_bulk_len;
    let size = args.get(4).map(|word| {
        parse_u64(word)
            .filter(|&size| size <= longest)
            .ok_or(Error::OutOfRange)
    });
    let size = size.transpose()?;
    if args.len() > 5 {
        return Err(Error::Syntax);
    }

    let prefix = args.get(3).unwrap_or(b"key");
    let now_ms = cx.now_ms;
    let number = cx.data.db;
    for n in 0..count {
        let name = [prefix, format!(":{n}").as_bytes()].concat();
        let mut value = format!("value:{n}").into_bytes();
        if let Some(size) = size {
            value.resize(size as usize, 0);
        }

        let key = cx.data.key(&name);
        let stored = cx.data.with_shard(key.shard, |shard| {
            let db = shard.db(number);
            if db.find(&key, now_ms).is_some() {
                return Ok(());
            }
            db.set_string(
                &key,
                None,
                NewString {
                    bytes: &value,
                    raw: false,
                },
                ExpiryUpdate::Clear,
                now_ms,
            )
        });
        if stored.is_err() {
            return Err(Error::OutOfMemory);
        }
        cx.data.dirty += 1;
    }

    cx.reply.ok();
    Ok(())
}

fn digest(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    check_allowed(cx)?;
    let now_ms = cx.now_ms;
    let mut sum = [0; 3];
    for_each_entry(cx, |db, number, key| {
        if let Some(found) = db.peek(key) {
            digest::add(
                &mut sum,
                digest::of_entry(db, found, number, key.bytes, now_ms),
            );
        }
    });
    cx.reply.simple(&digest::hex(sum));
    Ok(())
}

/// Calls `visit` with the database, its number and the key for all keys that have not expired. Each
/// shard is locked once, for all its databases. `visit` may replace the value.
fn for_each_entry(cx: &mut Cx<'_>, mut visit: impl FnMut(&mut Db, usize, &Key<'_>)) {
    let now_ms = cx.now_ms;
    let keyspace = &cx.hub.keyspace;
    cx.data.for_each_shard(|_, shard| {
        let numbers: Vec<usize> = shard.dbs().map(|(number, _)| number).collect();
        for number in numbers {
            let db = shard.db(number);
            let mut next = Some(ScanCursor::default());
            while let Some(step) = next {
                let mut names: Vec<Vec<u8>> = Vec::new();
                next = db
                    .scanner()
                    .scan(step, SCAN_BATCH, now_ms, None, |name| {
                        names.push(name.to_vec())
                    })
                    .0;
                for name in &names {
                    visit(db, number, &keyspace.map_of(number).key(name));
                }
            }
        }
    });
}

fn digest_value(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    check_allowed(cx)?;
    let now_ms = cx.now_ms;
    cx.reply.array(args.len() - 2);
    for name in args.from_index(2).iter() {
        let key = cx.data.key(name);
        let digest = match cx.data.find(&key) {
            Some(found) => digest::of_entry(cx.data.db(&key), found, 0, b"", now_ms),
            None => [0; 3],
        };
        cx.reply.simple(&digest::hex(digest));
    }
    Ok(())
}

fn error(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    check_allowed(cx)?;
    let line = String::from_utf8_lossy(&args[2]).replace(['\r', '\n'], " ");
    Err(Error::Custom(line))
}

fn log(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    check_allowed(cx)?;
    tracing::warn!("DEBUG LOG: {}", args[2].escape_ascii());
    cx.reply.ok();
    Ok(())
}

const PROTOCOL_TYPES: &str =
    "string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false";

/// Replies with Redis's samples. Client tests and Redis's test suite compare them byte by byte.
#[expect(clippy::approx_constant, reason = "the sample only looks like π")]
fn protocol(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    check_allowed(cx)?;
    let resp3 = cx.reply.proto() == Proto::Resp3;
    let numbers = |reply: &mut Reply| {
        for n in 0..3 {
            reply.integer(n);
        }
    };

    let reply = &mut *cx.reply;
    match args[2].to_ascii_lowercase().as_slice() {
        b"string" => reply.bulk_str("Hello World"),
        b"integer" => reply.integer(12345),
        b"double" => reply.double(3.141),
        b"bignum" if resp3 => reply.raw(b"(1234567999999999999999999999999999999\r\n"),
        b"bignum" => reply.bulk_str("1234567999999999999999999999999999999"),
        b"null" => reply.null(),
        b"array" => {
            reply.array(3);
            numbers(reply);
        }
        b"set" => {
            reply.set(3);
            numbers(reply);
        }
        b"map" => {
            reply.map(3);
            for n in 0..3 {
                reply.integer(n);
                reply.boolean(n == 1);
            }
        }
        b"attrib" => {
            if resp3 {
                reply.raw(b"|1\r\n$14\r\nkey-popularity\r\n*2\r\n$7\r\nkey:123\r\n:90\r\n");
            }
            reply.bulk_str("Some real reply following the attribute");
        }
        b"push" if resp3 => {
            reply.push(2);
            reply.bulk_str("server-cpu-usage");
            reply.integer(42);
            reply.bulk_str("Some real reply following the push reply");
        }
        b"push" => return Err(Error::err("RESP2 is not supported by this command")),
        b"verbatim" => reply.verbatim("txt", b"This is a verbatim\nstring"),
        b"true" => reply.boolean(true),
        b"false" => reply.boolean(false),
        _ => {
            return Err(Error::err(format_args!(
                "Wrong protocol type name. Please use one of the following: {PROTOCOL_TYPES}"
            )));
        }
    }
    Ok(())
}
