//! SET and its older variants (SETNX, SETEX, PSETEX, GETSET), and reads that also write: GETEX,
//! GETDEL.
//!
//! All options are checked before the key is looked up. Value and expiration are replaced in one
//! step, so that no reader sees one without the other.

use crate::cache::fill::Fill;
use crate::cache::guard::{self, GuardedRead};
use crate::cache::{refresh, rule_effects};
use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, FAST, WRITE};
use crate::core::spec::handling::AckRule;
use crate::core::spec::key_spec::{ACCESS, DELETE, INSERT, OW, RW, UPDATE, VARIABLE_FLAGS};
use crate::core::spec::{Handler, Spec, SpecBuilder};
use crate::data::access::KEY;
use crate::data::expire::{ExpiryUnit, GETEX_EXPIRATION};
use crate::data::string::set_options::{
    Expiration, SetCondition, SetOptions, has_condition_or_get, parse_expires_at_ms, parse_getex,
    set_keys,
};
use crate::data::string::{get_string, kept_value, record_write, store, string_row, write_value};
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::put::NewValue;
use larder_store::db::{ExpiryUpdate, Found};
use larder_store::entry::Metadata;
use larder_store::key::Key;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    string_row("set", set)
        .arity(-3)
        .flags(WRITE | DENYOOM)
        .keys(&[KEY
            .flags(RW | ACCESS | UPDATE | VARIABLE_FLAGS)
            .notes("With GET or a comparison, the command reads the current value before it overwrites it.")])
        .key_finder(set_keys)
        .overwrites()
        .acks(AckRule::HeldIf(has_condition_or_get))
        .idempotent_if(|args| !has_condition_or_get(args))
        .since("1.0.0")
        .complexity("O(1).")
        .summary("Sets the value of a key, optionally with a condition and an expiration.")
        .history(&[
            ("2.6.12", "Added the `EX`, `PX`, `NX` and `XX` options."),
            ("6.0.0", "Added the `KEEPTTL` option."),
            ("6.2.0", "Added the `GET`, `EXAT` and `PXAT` options."),
            ("7.0.0", "`NX` and `GET` can be combined."),
            ("8.4.0", "Added the `IFEQ`, `IFNE`, `IFDEQ` and `IFDNE` options."),
        ])
        .args(&[
            Arg::key("key", 0),
            Arg::string("value"),
            Arg::one_of(
                "condition",
                &[
                    Arg::flag("nx", "NX"),
                    Arg::flag("xx", "XX"),
                    Arg::string("ifeq-value").token("IFEQ").since("8.4.0"),
                    Arg::string("ifne-value").token("IFNE").since("8.4.0"),
                    Arg::string("ifdeq-digest").token("IFDEQ").since("8.4.0"),
                    Arg::string("ifdne-digest").token("IFDNE").since("8.4.0"),
                ],
            )
            .optional()
            .since("2.6.12"),
            Arg::flag("get", "GET").optional().since("6.2.0"),
            Arg::one_of("expiration", SET_EXPIRATION).optional(),
            Arg::string("token").token("LEASE").optional(),
            Arg::integer("stale-seconds").token("STALE").optional(),
            Arg::block("tags", &[Arg::integer("numtags"), Arg::string("tag").multiple()])
                .token("TAGS")
                .optional(),
        ])
        .reply(Schema::OneOf(&[Schema::Ok, Schema::BulkOrNull]))
        .finish(),
    string_row("setnx", setnx)
        .arity(3)
        .flags(WRITE | DENYOOM | FAST)
        .keys(&[KEY.flags(OW | INSERT)])
        .overwrites()
        .since("1.0.0")
        .complexity("O(1).")
        .summary("Sets the value of a key only if the key does not exist.")
        .deprecated("2.6.12", "`SET` with the `NX` argument")
        .args(&[Arg::key("key", 0), Arg::string("value")])
        .reply(Schema::Integer)
        .finish(),
    setex_row("setex", setex)
        .since("2.0.0")
        .summary("Sets the value and the time to live of a key in seconds.")
        .deprecated("2.6.12", "`SET` with the `EX` argument")
        .args(&[Arg::key("key", 0), Arg::integer("seconds"), Arg::string("value")])
        .finish(),
    setex_row("psetex", psetex)
        .since("2.6.0")
        .summary("Sets the value and the time to live of a key in milliseconds.")
        .deprecated("2.6.12", "`SET` with the `PX` argument")
        .args(&[Arg::key("key", 0), Arg::integer("milliseconds"), Arg::string("value")])
        .finish(),
    string_row("getset", getset)
        .arity(3)
        .flags(WRITE | DENYOOM | FAST)
        .keys(&[KEY.flags(RW | ACCESS | UPDATE)])
        .since("1.0.0")
        .complexity("O(1).")
        .summary("Sets the value of a key and returns the old one.")
        .deprecated("6.2.0", "`SET` with the `GET` argument")
        .args(&[Arg::key("key", 0), Arg::string("value")])
        .reply(Schema::BulkOrNull)
        .finish(),
    string_row("getex", getex)
        .arity(-2)
        .flags(WRITE | FAST)
        .keys(&[KEY.flags(RW | ACCESS | UPDATE).notes("The command may change the expiration of the key.")])
        .idempotent()
        .since("6.2.0")
        .complexity("O(1).")
        .summary("Returns the value of a key, and optionally sets or removes its expiration.")
        .args(&[Arg::key("key", 0), Arg::one_of("expiration", GETEX_EXPIRATION).optional()])
        .reply(Schema::BulkOrNull)
        .finish(),
    string_row("getdel", getdel)
        .arity(2)
        .flags(WRITE | FAST)
        .keys(&[KEY.flags(RW | ACCESS | DELETE)])
        .since("6.2.0")
        .complexity("O(1).")
        .summary("Returns the value of a key and deletes the key.")
        .args(&[Arg::key("key", 0)])
        .reply(Schema::BulkOrNull)
        .finish(),
];

pub(super) const SET_EXPIRATION: &[Arg] = &[
    Arg::integer("seconds").token("EX").since("2.6.12"),
    Arg::integer("milliseconds").token("PX").since("2.6.12"),
    Arg::unix_time("unix-time-seconds")
        .token("EXAT")
        .since("6.2.0"),
    Arg::unix_time("unix-time-milliseconds")
        .token("PXAT")
        .since("6.2.0"),
    Arg::flag("keepttl", "KEEPTTL").since("6.0.0"),
];

/// Starts the row of SETEX or PSETEX.
const fn setex_row(name: &'static str, handler: Handler) -> SpecBuilder {
    string_row(name, handler)
        .arity(4)
        .flags(WRITE | DENYOOM)
        .keys(const { &[KEY.flags(OW | UPDATE)] })
        .overwrites()
        .acks(AckRule::Async)
        .idempotent()
        .complexity("O(1).")
        .reply(Schema::Ok)
}

fn set(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    // The usual write of a cache is SETEX by another name.
    if args.len() == 5 && args[3].eq_ignore_ascii_case(b"ex") {
        let expires_at_ms = parse_expires_at_ms(ExpiryUnit::Seconds, &args[4], cx.now_ms, "set")?;
        return set_until(cx, &args[1], &args[2], expires_at_ms);
    }
    if args.len() > 3 || cx.data.rules.is_some() {
        return set_with_options(cx, args);
    }
    let key = cx.data.key(&args[1]);
    let found = cx.data.find_for_update(&key);
    store(cx, &key, found, &args[2], "set", ExpiryUpdate::Clear)?;
    cx.reply.ok();
    Ok(())
}

#[inline(never)]
fn set_with_options(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let options = SetOptions::parse(args.from_index(3))?;
    let expiry = options.expiry(cx.now_ms, "set")?;
    let key = cx.data.key(&args[1]);

    let fill = match options.token {
        None => Fill::without_token(cx, &key, options.is_unconditional()),
        // The reply would not say whether the fill was refused.
        Some(_) if options.get => return Err(Error::Syntax),
        Some(token) => Fill::with_token(cx, &key, token, options.tags),
    };
    if options.token.is_some() && fill.is_none() {
        cx.reply.null();
        return Ok(());
    }

    let found = if options.get {
        get_string(cx, &key)?
    } else if options.condition == SetCondition::Always {
        cx.data.find_for_update(&key)
    } else {
        cx.data.find_and_use(&key)
    };
    let writes = options.condition == SetCondition::Always
        || options.condition.holds(cx.data.db(&key), found)?
        || options.condition == SetCondition::IfAbsent && !options.get && refresh::hides(cx, &key);

    // The old value is written to the reply before it is replaced. If that fails, the reply is
    // truncated.
    let mark = cx.reply.mark();
    if options.get {
        write_value(cx.reply, cx.data.db(&key), found);
        if !cx.reply.enforce_limit(mark) {
            return Ok(());
        }
    } else if writes {
        cx.reply.ok();
    } else {
        cx.reply.null();
    }

    if !writes {
        if found.is_none() {
            // The client has a newer value than a stale entry, or than a fill that is under way.
            cx.delete_key(&key);
        }
        return Ok(());
    }

    store_by_rule(cx, &key, found, &args[2], expiry, &options, fill)
        .inspect_err(|_| cx.reply.truncate_to(mark))
}

/// The attributes of a write that its options do not name.
#[derive(Clone, Copy)]
struct ImpliedAttributes {
    fill: Option<Fill>,
    /// The write asks for no TTL, and gets that of its rule.
    has_rule_ttl: bool,
}

/// As [`store`], with the attributes that the options request, and the effects of the key's rule
/// and fill lease.
#[inline(always)]
fn store_by_rule(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    found: Option<Found>,
    value: &[u8],
    requested: ExpiryUpdate,
    options: &SetOptions<'_>,
    fill: Option<Fill>,
) -> Result<(), Error> {
    let expiry = with_jitter(cx, key, requested, options);
    let has_rule_ttl = requested == ExpiryUpdate::Clear && expiry != ExpiryUpdate::Clear;
    if options.has_attributes() || fill.is_some() || has_rule_ttl {
        let implied = ImpliedAttributes { fill, has_rule_ttl };
        return store_with_attributes(cx, key, found, value, expiry, options, implied);
    }
    store(cx, key, found, value, "set", expiry)
}

#[inline(never)]
fn store_with_attributes(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    found: Option<Found>,
    value: &[u8],
    expiry: ExpiryUpdate,
    options: &SetOptions<'_>,
    implied: ImpliedAttributes,
) -> Result<(), Error> {
    let value = kept_value(cx, value).map_or(NewValue::String(value.into()), NewValue::Decoded);
    let db = cx.data.db(key);
    let expires_at_ms = expiry.resolve(|| db.expires_at_ms(found?));

    let cost_ms = implied
        .fill
        .map_or(0, |fill| fill.stored_cost_ms(expires_at_ms, cx.now_ms));
    let mut attributes = options.attributes(db, found, cost_ms)?;
    if implied.has_rule_ttl {
        attributes = attributes.with_rule_ttl();
    }
    let metadata = Metadata {
        expires_at_ms,
        raw: false,
        attributes: attributes.as_attributes(),
    };

    db.put(key, found, value, metadata, cx.now_ms)
        .map_err(|_| Error::OutOfMemory)?;
    record_write(cx, key, "set", expiry);
    if let Some(fill) = implied.fill {
        fill.finish(cx, key);
    }
    Ok(())
}

fn setnx(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    Fill::without_token(cx, &key, false);
    let found = cx.data.find_and_use(&key);
    let is_absent = found.is_none() || refresh::hides(cx, &key);
    if is_absent {
        store(cx, &key, found, &args[2], "set", ExpiryUpdate::Clear)?;
    }
    cx.reply.integer(i64::from(is_absent));
    Ok(())
}

fn setex(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    set_with_ttl(cx, args, ExpiryUnit::Seconds, "setex")
}

fn psetex(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    set_with_ttl(cx, args, ExpiryUnit::Milliseconds, "psetex")
}

fn set_with_ttl(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    unit: ExpiryUnit,
    command: &'static str,
) -> Result<(), Error> {
    let expires_at_ms = parse_expires_at_ms(unit, &args[2], cx.now_ms, command)?;
    set_until(cx, &args[1], &args[3], expires_at_ms)
}

fn set_until(cx: &mut Cx<'_>, name: &[u8], value: &[u8], expires_at_ms: u64) -> Result<(), Error> {
    let key = cx.data.key(name);
    set_key(
        cx,
        &key,
        value,
        ExpiryUpdate::At(expires_at_ms),
        &SetOptions::default(),
    )?;
    cx.reply.ok();
    Ok(())
}

/// Stores a string as SET does, after its condition has held.
#[inline(always)]
pub(super) fn set_key(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    value: &[u8],
    expiry: ExpiryUpdate,
    options: &SetOptions<'_>,
) -> Result<(), Error> {
    let fill = Fill::without_token(cx, key, options.is_unconditional());
    let found = cx.data.find_for_update(key);
    store_by_rule(cx, key, found, value, expiry, options, fill)
}

/// The expiration with the jitter of the key's rule. An absolute time is meant exactly, so it gets
/// none.
#[inline(always)]
fn with_jitter(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    expiry: ExpiryUpdate,
    options: &SetOptions<'_>,
) -> ExpiryUpdate {
    let is_absolute = || {
        matches!(
            options.expiration,
            Expiration::Time(ExpiryUnit::AtSeconds | ExpiryUnit::AtMilliseconds, _)
        )
    };
    if cx.data.rules.is_some() && options.is_unconditional() && !is_absolute() {
        return rule_effects::jittered(cx, key.bytes, expiry);
    }
    expiry
}

fn getset(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    Fill::without_token(cx, &key, false);
    let found = get_string(cx, &key)?;
    let mark = cx.reply.mark();
    write_value(cx.reply, cx.data.db(&key), found);
    if !cx.reply.enforce_limit(mark) {
        return Ok(());
    }
    store(cx, &key, found, &args[2], "set", ExpiryUpdate::Clear)
        .inspect_err(|_| cx.reply.truncate_to(mark))
}

fn getdel(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let found = get_string(cx, &key)?;
    let mark = cx.reply.mark();
    write_value(cx.reply, cx.data.db(&key), found);
    if cx.reply.enforce_limit(mark) {
        cx.delete_key(&key);
    }
    Ok(())
}

fn getex(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let expiration = parse_getex(args.from_index(2))?;

    let key = cx.data.key(&args[1]);
    let now_ms = cx.data.now_ms();
    // The command usually extends the TTL, so REFRESH does not apply to it.
    let GuardedRead::Entry(found) = guard::read(cx, &key)? else {
        return Ok(());
    };
    let Some(found) = found else {
        cx.reply.null();
        return Ok(());
    };

    // As in Redis, an invalid time is an error only if the key exists, so it is parsed after the
    // lookup.
    let db = cx.data.db(&key);
    let expires_at_ms = match expiration {
        Expiration::Time(unit, number) => {
            Some(parse_expires_at_ms(unit, number, cx.now_ms, "getex")?)
        }
        Expiration::Persist if db.expires_at_ms(found).is_some() => None,
        _ => {
            write_value(cx.reply, db, Some(found));
            return Ok(());
        }
    };

    let mark = cx.reply.mark();
    write_value(cx.reply, db, Some(found));
    if expires_at_ms.is_some_and(|expires_at_ms| expires_at_ms <= now_ms) {
        if cx.reply.enforce_limit(mark) {
            cx.delete_key(&key);
        }
        return Ok(());
    }
    if db.set_expiry(&key, found, expires_at_ms).is_err() {
        cx.reply.truncate_to(mark);
        return Err(Error::OutOfMemory);
    }

    let event = if expires_at_ms.is_some() {
        "expire"
    } else {
        "persist"
    };
    cx.data.notify(EventClass::Generic, event, key.bytes);
    cx.data.dirty += 1;
    Ok(())
}
