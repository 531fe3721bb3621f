//! The effects of the prefix rules on writes: `JITTER`, `TTL`, `MAXTTL` and `EVICT`.
//!
//! `TTL` and `MAXTTL` correct the keys of a write after its handler, under the same locks. So they
//! hold for every command, and replicas get the result. Only the handlers know which writes are
//! unconditional, so they ask for the jitter.
//!
//! The writes of an import stay as their source has made them.

use crate::core::context::Cx;
use crate::core::key_positions;
use crate::core::registry::Command;
use crate::core::session::Session;
use crate::core::spec::CommandGroup;
use crate::core::spec::flags::DENYOOM;
use crate::core::spec::key_spec::{OW, RW};
use larder_config::Config;
use larder_config::choices::EvictionPolicy;
use larder_hub::Hub;
use larder_hub::clients::flag;
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_store::db::{Db, ExpiryUpdate, Found};
use larder_store::value::ValueType;

/// Calls the handler of a write, and then applies `TTL` and `MAXTTL` to the strings that it has
/// changed.
///
/// # Errors
/// That of the handler, or `OOM` if the store has no room for an expiration.
#[inline(never)]
pub(crate) fn call_handler(
    cx: &mut Cx<'_>,
    command: &Command,
    args: Args<'_>,
) -> Result<(), Error> {
    let dirty = cx.data.dirty;
    let mark = cx.reply.mark();
    let mut result = (command.handler)(cx, args);
    if result.is_ok() && cx.data.dirty != dirty && !is_import(cx.session) {
        // The handler has accepted the keys.
        let _ = key_positions::for_each_key(command.spec, args, |at, flags| {
            // EXPIRE, PERSIST and GETEX write no value.
            let is_new_value = command.spec.has(DENYOOM) || flags & OW != 0;
            if flags & (RW | OW) != 0 && limit_ttl(cx, &args[at], is_new_value).is_err() {
                cx.reply.truncate_to(mark);
                result = Err(Error::OutOfMemory);
            }
        });
    }
    cx.data.db = cx.session.db;
    result
}

/// Says that the command has written its key to another database, whose rules apply. The handler
/// calls it last.
pub(crate) fn note_target_db(cx: &mut Cx<'_>, db: usize) {
    if cx.data.rules.is_some() {
        cx.data.db = db;
    }
}

fn is_import(session: &Session) -> bool {
    session.is_internal() || session.client.has(flag::IMPORT_SOURCE)
}

/// Corrects the expiration of a string by its rule.
fn limit_ttl(cx: &mut Cx<'_>, name: &[u8], is_new_value: bool) -> Result<(), Error> {
    let options = cx
        .data
        .rule(name)
        .map(|rule| rule.options)
        .unwrap_or_default();
    if options.ttl_seconds == 0 && options.max_ttl_seconds == 0 {
        return Ok(());
    }
    let key = cx.data.key(name);
    let now_ms = cx.now_ms;
    let db = cx.data.db(&key);
    let Some(found) = db
        .peek_live(&key, now_ms)
        .filter(|&found| db.value_type(found) == ValueType::String)
    else {
        return Ok(());
    };
    let present_ms = db
        .expires_at_ms(found)
        .map(|expires_at_ms| expires_at_ms - now_ms);
    let ttl_ms =
        options.limit_ttl_ms(present_ms.or(options.default_ttl_ms().filter(|_| is_new_value)));
    let Some(ttl_ms) = ttl_ms.filter(|&ttl_ms| Some(ttl_ms) != present_ms) else {
        return Ok(());
    };
    if present_ms.is_some() {
        return db
            .set_expiry(&key, found, Some(now_ms + ttl_ms))
            .map_err(|_| Error::OutOfMemory);
    }
    db.set_rule_expiry(&key, found, now_ms + ttl_ms, now_ms)
        .map_err(|_| Error::OutOfMemory)?;
    cx.data.notify(EventClass::Generic, "expire", name);
    Ok(())
}

/// The expiration that a client has given to an entry, in Unix ms. Conditions such as that of
/// `EXPIRE … NX` concern this one, so a rule's TTL never takes the place of one that the
/// application asks for.
pub(crate) fn requested_expires_at_ms(db: &Db, found: Found) -> Option<u64> {
    db.expires_at_ms(found)
        .filter(|_| !db.attributes(found).has_rule_ttl())
}

/// The expiration of an unconditional SET, with the jitter of the key's rule. A write is
/// unconditional if it has neither a condition nor GET, and no absolute time.
#[inline(never)]
pub(crate) fn jittered(cx: &mut Cx<'_>, key: &[u8], expiry: ExpiryUpdate) -> ExpiryUpdate {
    // A script may write a lock, or a set of tags that must outlive its members.
    let is_exempt = cx.session.in_script || is_import(cx.session);
    let Some(options) = cx
        .data
        .rule(key)
        .filter(|_| !is_exempt)
        .map(|rule| rule.options)
    else {
        return expiry;
    };
    let wanted_ms = match expiry {
        ExpiryUpdate::Keep => return expiry,
        ExpiryUpdate::Clear => options.default_ttl_ms(),
        ExpiryUpdate::At(expires_at_ms) => Some(expires_at_ms - cx.now_ms),
    };
    // The limit comes first, or all keys above it would expire together.
    let Some(ttl_ms) = options.limit_ttl_ms(wanted_ms) else {
        return expiry;
    };
    let jitter_max_ms = (u128::from(ttl_ms) * u128::from(options.jitter_percent) / 100) as u64;
    ExpiryUpdate::At(cx.now_ms + ttl_ms - cx.worker.rng.below(jitter_max_ms + 1))
}

/// Whether a key has the rule `EVICT no`.
fn is_pinned(hub: &Hub, db: usize, key: &[u8]) -> bool {
    hub.rules
        .load()
        .find(db, key)
        .is_some_and(|rule| rule.options.is_pinned)
}

/// Whether the policy and the rules allow the eviction of a key that a command of this group has
/// written, with or without a TTL. Counters are too small to matter.
pub(crate) fn may_evict(
    hub: &Hub,
    config: &Config,
    group: CommandGroup,
    db: usize,
    key: &[u8],
) -> bool {
    let policy = config.maxmemory_policy;
    let is_string = policy == EvictionPolicy::VolatileOrStringLru && group == CommandGroup::String;
    (policy.is_allkeys() || is_string) && !is_pinned(hub, db, key)
}

/// The value of `maxmemory-policy` for a connection: `noeviction` if its database has `EVICT no`
/// for the empty prefix. Libraries for queues check it.
pub(crate) fn shown_policy(hub: &Hub, session: &Session) -> EvictionPolicy {
    if is_pinned(hub, session.db, b"") {
        EvictionPolicy::NoEviction
    } else {
        hub.config.load().maxmemory_policy
    }
}
