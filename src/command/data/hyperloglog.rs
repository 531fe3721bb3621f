//! PFADD, PFCOUNT, PFMERGE, PFDEBUG and PFSELFTEST: HyperLogLogs, which estimate the number of
//! distinct elements.
//!
//! They are strings in Redis's format ([`hll`]). Clients can write such strings, too, so they are
//! validated before use. A dense HyperLogLog is changed in place. A sparse one, of at most 3000
//! bytes by default, is edited in a copy.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{ADMIN, DENYOOM, FAST, MAY_REPLICATE, READONLY, WRITE};
use crate::core::spec::handling::GatewayRule;
use crate::core::spec::key_spec::{ACCESS, INSERT, KeySpec, RO, RW};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::data::access::KEY;
use crate::data::bitmap::write_at;
use crate::data::string::{find_string, get_string, string_bytes};
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::hyperloglog::RaiseError;
use larder_store::db::{ExpiryUpdate, Found, NewString};
use larder_store::key::Key;
use larder_store::value::edit::Raise;
use larder_store::value::hll::{self, CorruptHll, HllEncoding, REGISTERS, Registers, sparse};

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    row("pfadd", pfadd)
        .arity(-2)
        .flags(WRITE | DENYOOM | FAST)
        .keys(&[KEY.flags(RW | INSERT)])
        .complexity("O(1) for each element.")
        .summary("Adds elements to a HyperLogLog. Returns 1 if the estimate may change.")
        .args(&[Arg::key("key", 0), Arg::string("element").multiple().optional()])
        .reply(Schema::Integer)
        .finish(),
    row("pfcount", pfcount)
        .arity(-2)
        .flags(READONLY | MAY_REPLICATE)
        .keys(&[KeySpec::range(1, -1, 1)
            .flags(RW | ACCESS)
            .notes("The estimate for a single key is cached in its value.")])
        .complexity("O(N) where N is the number of keys. For a single unchanged key, the estimate is cached.")
        .summary("Returns the estimated number of distinct elements in one or several HyperLogLogs.")
        .args(&[Arg::key("key", 0).multiple()])
        .reply(Schema::Integer)
        .finish(),
    row("pfmerge", pfmerge)
        .arity(-2)
        .flags(WRITE | DENYOOM)
        .keys(&[KEY.flags(RW | ACCESS | INSERT), KeySpec::range(2, -1, 1).flags(RO | ACCESS)])
        .complexity("O(N) where N is the number of keys.")
        .summary("Merges HyperLogLogs into a destination key, which is created if necessary.")
        .args(&[Arg::key("destkey", 0), Arg::key("sourcekey", 1).multiple().optional()])
        .reply(Schema::Ok)
        .finish(),
    row("pfdebug", pfdebug)
        .arity(3)
        .flags(WRITE | DENYOOM | ADMIN)
        .keys(&[KeySpec::at(2).flags(RW | ACCESS)])
        .complexity("O(1).")
        .summary("Shows the internal state of a HyperLogLog: encoding, opcodes or registers.")
        .system()
        .args(&[Arg::string("subcommand"), Arg::key("key", 0)])
        .reply(Schema::Any)
        .finish(),
    row("pfselftest", pfselftest)
        .arity(1)
        .flags(ADMIN)
        .gateway(GatewayRule::Shared)
        .complexity("O(1).")
        .summary("Tests the implementation of HyperLogLogs.")
        .system()
        .reply(Schema::Ok)
        .finish(),
];

const NOT_HYPERLOGLOG: Error =
    Error::Fixed("WRONGTYPE Key is not a valid HyperLogLog string value.");

/// Starts the row of a command on HyperLogLogs.
const fn row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .group(CommandGroup::HyperLogLog)
        .since("2.8.9")
}

fn corrupted(_: CorruptHll) -> Error {
    Error::Fixed("INVALIDOBJ Corrupted HLL object detected")
}

/// Returns the encoding of a key's HyperLogLog, or an error if the string is not one.
fn encoding(cx: &mut Cx<'_>, key: &Key<'_>, found: Found) -> Result<HllEncoding, Error> {
    hll::encoding(&string_bytes(cx.data.db(key), Some(found))).ok_or(NOT_HYPERLOGLOG)
}

/// Returns a copy of a key's string, or a new HyperLogLog.
fn copy_or_empty(cx: &mut Cx<'_>, key: &Key<'_>, found: Option<Found>) -> Vec<u8> {
    found
        .and_then(|found| cx.data.db(key).string(found)?.read())
        .map_or_else(hll::empty, |bytes| bytes.to_vec())
}

/// Stores an edited HyperLogLog.
fn put(cx: &mut Cx<'_>, key: &Key<'_>, found: Option<Found>, bytes: &[u8]) -> Result<(), Error> {
    let now_ms = cx.now_ms;
    let new = NewString { bytes, raw: true };
    cx.data
        .db(key)
        .set_string(key, found, new, ExpiryUpdate::Keep, now_ms)
        .map_err(|_| Error::OutOfMemory)
}

fn pfadd(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let elements = args.from_index(2);
    let found = find_string(cx, &key)?;
    let changes = match found {
        Some(found) if encoding(cx, &key, found)? == HllEncoding::Dense => {
            let now_ms = cx.now_ms;
            let db = cx.data.db(&key);
            match db.edit_in_place(&key, found, now_ms, |string| {
                hll::add_dense(string, elements.iter())
            }) {
                Some(changes) => changes,
                None => add_copied(cx, &key, Some(found), elements)?,
            }
        }
        found => add_copied(cx, &key, found, elements)?,
    };
    if changes > 0 {
        cx.data.dirty += changes;
        cx.data.notify(EventClass::String, "pfadd", key.bytes);
    }
    cx.reply.integer(i64::from(changes > 0));
    Ok(())
}

/// Adds elements to a copy of the value, or to a new HyperLogLog, and stores it.
///
/// Returns the number of elements that changed it, plus 1 for a new one.
fn add_copied(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    found: Option<Found>,
    elements: Args<'_>,
) -> Result<u64, Error> {
    let sparse_max = cx.thresholds().hll_sparse_max_bytes;
    let raises = elements.iter().map(|element| {
        let (index, value) = hll::register_for(element);
        Raise {
            index,
            value,
            sparse_max,
        }
    });

    let now_ms = cx.now_ms;
    let raised = cx.data.db(key).raise_registers(key, found, raises, now_ms);
    raised.map_err(|error| match error {
        RaiseError::Corrupt => corrupted(CorruptHll),
        RaiseError::Full => Error::OutOfMemory,
    })
}

fn pfcount(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let count = if args.len() > 2 {
        let (registers, _) = merge_all(cx, args.from_index(1))?;
        hll::count_registers(&registers)
    } else {
        let key = cx.data.key(&args[1]);
        match get_string(cx, &key)? {
            Some(found) => count_one(cx, &key, found)?,
            None => 0,
        }
    };
    cx.reply.integer(count as i64);
    Ok(())
}

/// Returns the estimate for one HyperLogLog, and caches it in the value.
fn count_one(cx: &mut Cx<'_>, key: &Key<'_>, found: Found) -> Result<u64, Error> {
    encoding(cx, key, found)?;
    let now_ms = cx.now_ms;
    let db = cx.data.db(key);
    if let Some(count) = hll::cached_count(&string_bytes(db, Some(found))) {
        return Ok(count);
    }

    let count = hll::count(&string_bytes(db, Some(found))).map_err(corrupted)?;
    let (at, bytes) = hll::encode_cached_count(count);
    if db.expansion_bytes(found).is_some() {
        let mut edited = string_bytes(db, Some(found)).to_vec();
        edited[at..][..bytes.len()].copy_from_slice(&bytes);
        // A read must not make a value grow. Without the cached count, the next one only takes
        // longer.
        if !db.replace_if_compressible(key, found, &edited, now_ms) {
            return Ok(count);
        }
    } else {
        write_at(cx, key, Some(found), at, &bytes)?;
    }

    cx.data.dirty += 1;
    Ok(count)
}

/// Merges the HyperLogLogs of the keys. Returns the registers, and whether any of them is dense.
fn merge_all(cx: &mut Cx<'_>, keys: Args<'_>) -> Result<(Box<Registers>, bool), Error> {
    let mut registers = Box::<Registers>::default();
    let mut dense = false;
    for bytes in keys.iter() {
        let key = cx.data.key(bytes);
        let Some(found) = get_string(cx, &key)? else {
            continue;
        };
        dense |= encoding(cx, &key, found)? == HllEncoding::Dense;
        hll::merge(&mut registers, &string_bytes(cx.data.db(&key), Some(found)))
            .map_err(corrupted)?;
    }
    Ok((registers, dense))
}

fn pfmerge(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let (registers, dense) = merge_all(cx, args.from_index(1))?;

    let sparse_max = cx.thresholds().hll_sparse_max_bytes;
    let key = cx.data.key(&args[1]);
    let found = find_string(cx, &key)?;
    let mut bytes = copy_or_empty(cx, &key, found);
    if dense {
        hll::to_dense(&mut bytes).map_err(corrupted)?;
    }

    hll::raise_all(&mut bytes, &registers, sparse_max).map_err(corrupted)?;
    hll::invalidate(&mut bytes);

    put(cx, &key, found, &bytes)?;
    cx.data.dirty += 1;
    cx.data.notify(EventClass::String, "pfadd", key.bytes);
    cx.reply.ok();
    Ok(())
}

fn pfdebug(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[2]);
    let found =
        find_string(cx, &key)?.ok_or(Error::Fixed("ERR The specified key does not exist"))?;
    let present = encoding(cx, &key, found)?;

    let is = |name: &[u8]| args[1].eq_ignore_ascii_case(name);
    if is(b"encoding") {
        cx.reply.simple(present.name());
    } else if is(b"decode") {
        if present != HllEncoding::Sparse {
            return Err(Error::Fixed("ERR HLL encoding is not sparse"));
        }
        cx.reply.bulk_str(&sparse::decode(&string_bytes(
            cx.data.db(&key),
            Some(found),
        )));
    } else if is(b"getreg") || is(b"todense") {
        let mut bytes = copy_or_empty(cx, &key, Some(found));
        let converted = hll::to_dense(&mut bytes).map_err(corrupted)?;
        let registers = hll::registers(&bytes).map_err(corrupted)?;
        if converted {
            put(cx, &key, Some(found), &bytes)?;
            cx.data.dirty += 1;
        }

        if is(b"todense") {
            cx.reply.integer(i64::from(converted));
        } else {
            cx.reply.array(REGISTERS);
            for index in 0..REGISTERS {
                cx.reply.integer(i64::from(registers[index]));
            }
        }
    } else {
        let name = String::from_utf8_lossy(&args[1]);
        return Err(Error::err(format_args!(
            "Unknown PFDEBUG subcommand '{name}'"
        )));
    }
    Ok(())
}

fn pfselftest(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    if !hll::self_test() {
        return Err(Error::Fixed(
            "ERR TESTFAILED The estimates of HyperLogLogs are wrong",
        ));
    }
    cx.reply.ok();
    Ok(())
}
