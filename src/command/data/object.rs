//! OBJECT: how a value is stored, and how often it is used.
//!
//! As in Redis, FREQ needs an LFU policy, and IDLETIME any other: clients find out the kind of
//! policy by the error. The idle time wraps after 199 days and the frequency ends at 3, which is
//! enough for the eviction policies.

use crate::admin::introspect::help_row;
use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::READONLY;
use crate::core::spec::key_spec::{KeySpec, RO};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder, category};
use crate::data::string::{string_bytes, string_length};
use larder_base::num::parse_i64;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::{Db, Found};
use larder_store::value::Collection;
use larder_store::value::hash::Hash;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::container("object", SUBCOMMANDS)
    .group(CommandGroup::Generic)
    .since("2.2.3")
    .summary("Shows how a value is stored and used.")
    .finish()];

const SUBCOMMANDS: &[Spec] = &[
    row("encoding", encoding)
        .since("2.2.3")
        .summary("Returns the internal encoding of a value.")
        .reply(Schema::BulkOrNull)
        .finish(),
    row("freq", freq)
        .since("4.0.0")
        .summary("Returns the access frequency of a key, from 0 to 3. Needs an LFU policy.")
        .reply(Schema::OneOf(NUMBER))
        .finish(),
    row("idletime", idletime)
        .since("2.2.3")
        .summary(
            "Returns the seconds since the last access to a key. Needs a policy other than LFU.",
        )
        .reply(Schema::OneOf(NUMBER))
        .finish(),
    row("refcount", refcount)
        .since("2.2.3")
        .summary("Returns the number of references to a value: always 1.")
        .reply(Schema::OneOf(NUMBER))
        .finish(),
    help_row("6.2.0", CommandGroup::Generic, category::KEYSPACE),
];

const NUMBER: &[Schema] = &[Schema::Integer, Schema::Null];
const KEY: &[KeySpec] = &[KeySpec::at(2).flags(RO)];
const ARGS: &[Arg] = &[Arg::key("key", 0)];
const TIPS: &[&str] = &["nondeterministic_output"];
/// Longest string with the encoding "embstr" in Redis, which clients rely on.
pub(crate) const EMBSTR_MAX_BYTES: usize = 44;
/// Longest decimal form of an integer.
const INTEGER_MAX_BYTES: usize = 20;

/// Starts the row of a subcommand on a key.
const fn row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .arity(3)
        .flags(READONLY)
        .keys(KEY)
        .tips(TIPS)
        .group(CommandGroup::Generic)
        .complexity("O(1).")
        .args(ARGS)
}

/// Replies with a number about the entry, or with null without the key.
fn reply_number(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    read: impl FnOnce(&Db, Found) -> Result<i64, Error>,
) -> Result<(), Error> {
    let key = cx.data.key(&args[2]);
    match cx.data.get_untouched(&key) {
        Some(found) => cx.reply.integer(read(cx.data.db(&key), found)?),
        None => cx.reply.null(),
    }
    Ok(())
}

/// Returns Redis's name for the encoding of a value.
pub(crate) fn encoding_name(db: &Db, found: Found) -> &'static str {
    if let Some(collection) = db.collection(found) {
        return collection.encoding();
    }
    if let Some(hash) = db.hash(found) {
        return Hash::encoding(hash.fields());
    }
    let length = string_length(db, Some(found));
    if db.is_raw(found) {
        "raw"
    } else if length <= INTEGER_MAX_BYTES && parse_i64(&string_bytes(db, Some(found))).is_some() {
        "int"
    } else if length <= EMBSTR_MAX_BYTES {
        "embstr"
    } else {
        "raw"
    }
}

fn encoding(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[2]);
    match cx.data.get_untouched(&key) {
        Some(found) => cx.reply.bulk_str(encoding_name(cx.data.db(&key), found)),
        None => cx.reply.null(),
    }
    Ok(())
}

fn freq(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let is_lfu = cx.worker.config().maxmemory_policy.is_lfu();
    reply_number(cx, args, |db, found| {
        if is_lfu {
            Ok(i64::from(db.frequency(found)))
        } else {
            Err(Error::NotLfu)
        }
    })
}

fn idletime(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let now_ms = cx.now_ms;
    let is_lfu = cx.worker.config().maxmemory_policy.is_lfu();
    reply_number(cx, args, |db, found| {
        if is_lfu {
            Err(Error::IsLfu)
        } else {
            Ok(db.idle_seconds(found, now_ms) as i64)
        }
    })
}

fn refcount(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_number(cx, args, |_, _| Ok(1))
}
