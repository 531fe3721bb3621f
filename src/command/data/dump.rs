//! DUMP and RESTORE: the serialized form of a value.
//!
//! RESTORE checks all options before it looks up the key, and the payload before it changes the
//! key. Payloads are untrusted: [`value_dump`] validates them completely.
//!
//! With the option PART, the payload has some elements of a large collection. They are
//! [staged](larder_store::staging), and the last part stores the key.

use crate::core::context::Cx;
use crate::core::options::Options;
use crate::core::spec::arg::Arg;
use crate::core::spec::category;
use crate::core::spec::flags::{ASKING, DENYOOM, Flags, READONLY, WRITE};
use crate::core::spec::key_spec::{ACCESS, KeySpec, OW, RO, UPDATE};
use crate::core::spec::{CommandGroup, Spec, SpecBuilder};
use crate::data::growth;
use crate::data::parse::parse_choice;
use crate::dispatch::locks;
use larder_base::num::parse_i64;
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_rdb::expansion;
use larder_rdb::value_dump::{self, InvalidDump};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::compression::elements::arrival::ArrivingKey;
use larder_store::db::Found;
use larder_store::db::put::NewValue;
use larder_store::entry::Metadata;
use larder_store::entry_table::ValueBuffer;
use larder_store::key::Key;
use larder_store::snapshot::records::put_attributes;
use larder_store::staging::{CollectionPart, PartError, PartNumber};
use larder_store::string_attributes::Attributes;
use larder_store::value::Value;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec::new("dump", dump_value)
        .arity(2)
        .flags(READONLY)
        .keys(&[KeySpec::at(1).flags(RO | ACCESS)])
        .tips(&["nondeterministic_output"])
        .group(CommandGroup::Generic)
        .since("2.6.0")
        .complexity("O(N) where N is the size of the value.")
        .summary("Returns the serialized value of a key, for RESTORE here or in Redis.")
        .args(&[Arg::key("key", 0)])
        .reply(Schema::BulkOrNull)
        .finish(),
    restore_spec("restore", WRITE | DENYOOM, "2.6.0")
        .summary("Creates a key from a serialized value that DUMP has returned, here or in Redis.")
        .finish(),
    restore_spec("restore-asking", WRITE | DENYOOM | ASKING, "3.0.0")
        .summary("As RESTORE. MIGRATE sends it from nodes of Redis Cluster.")
        .system()
        .finish(),
];

const RESTORED_KEY: &[KeySpec] = &[KeySpec::at(1).flags(OW | UPDATE)];
const RESTORE_ARGS: &[Arg] = &[
    Arg::key("key", 0),
    Arg::integer("ttl"),
    Arg::string("serialized-value"),
    Arg::flag("replace", "REPLACE").optional().since("3.0.0"),
    Arg::flag("absttl", "ABSTTL").optional().since("5.0.0"),
    Arg::integer("seconds")
        .token("IDLETIME")
        .optional()
        .since("5.0.0"),
    Arg::integer("frequency")
        .token("FREQ")
        .optional()
        .since("5.0.0"),
    Arg::block("part", PART_ARGS).token("PART").optional(),
];
const PART_ARGS: &[Arg] = &[
    Arg::integer("transfer-id"),
    Arg::integer("index"),
    Arg::one_of(
        "end",
        &[Arg::flag("more", "MORE"), Arg::flag("last", "LAST")],
    ),
];

const fn restore_spec(name: &'static str, flags: Flags, since: &'static str) -> SpecBuilder {
    Spec::new(name, restore)
        .arity(-4)
        .flags(flags)
        .expansion(|args| expansion::of_value(&args[3]))
        .may_overdraw()
        .keys(RESTORED_KEY)
        .categories(category::DANGEROUS)
        .group(CommandGroup::Generic)
        .since(since)
        .complexity(
            "O(N) where N is the size of the value, or O(N*log(N)) for the N members of a sorted set.",
        )
        .history(&[
            ("3.0.0", "Added the `REPLACE` option."),
            ("5.0.0", "Added the `ABSTTL` option."),
            ("5.0.0", "Added the `IDLETIME` and `FREQ` options."),
        ])
        .args(RESTORE_ARGS)
        .reply(Schema::Ok)
}

/// Maximum of FREQ, which is a counter of 8 bits in Redis.
const FREQ_MAX: i64 = 255;
/// Payloads of at least this length are decoded without a shard lock.
const UNLOCKED_MIN_BYTES: usize = 4096;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct RestoreOptions {
    replace: bool,
    /// The TTL is a point in time, not a duration.
    absolute: bool,
    idle_seconds: Option<i64>,
    freq: Option<i64>,
    /// The id of a transfer, and the place of the payload in it.
    part: Option<(i64, PartNumber)>,
}

impl RestoreOptions {
    fn parse(words: Args<'_>) -> Result<Self, Error> {
        let mut options = Self::default();
        let mut words = Options::new(words);
        while let Some(name) = words.next_name() {
            match name.as_bytes() {
                b"replace" => options.replace = true,
                b"absttl" => options.absolute = true,
                b"idletime" if options.freq.is_none() => {
                    let seconds = words.integer()?;
                    if seconds < 0 {
                        return Err(Error::Fixed("ERR Invalid IDLETIME value, must be >= 0"));
                    }
                    options.idle_seconds = Some(seconds);
                }
                b"freq" if options.idle_seconds.is_none() => {
                    let freq = words.integer()?;
                    if !(0..=FREQ_MAX).contains(&freq) {
                        return Err(Error::Fixed(
                            "ERR Invalid FREQ value, must be >= 0 and <= 255",
                        ));
                    }
                    options.freq = Some(freq);
                }
                b"part" => {
                    let transfer = words.integer()?;
                    let index = u64::try_from(words.integer()?).map_err(|_| Error::OutOfRange)?;
                    let is_last = parse_choice(words.value()?, &[("more", false), ("last", true)])
                        .ok_or(Error::Syntax)?;
                    options.part = Some((transfer, PartNumber { index, is_last }));
                }
                _ => return Err(Error::Syntax),
            }
        }
        Ok(options)
    }
}

fn dump_value(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let Some(found) = cx.data.get(&key) else {
        cx.reply.null();
        return Ok(());
    };
    let db = cx.data.db(&key);
    let mut buffer = ValueBuffer::default();
    let Some(value) = db.plain_value(found, &mut buffer) else {
        cx.reply.null();
        return Ok(());
    };

    // The plain elements of a compressed collection may take several times `maxmemory`.
    let saved_bytes = value.saved_bytes();
    if saved_bytes > 0 && !cx.reply.admits(db.entry_bytes(found) + saved_bytes) {
        return Ok(());
    }

    let mut payload = value_dump::body(value);
    put_attributes(&mut payload, db.attributes(found));
    locks::release(cx, args);
    value_dump::close_body(&mut payload);
    cx.reply.bulk_shared(payload.into());
    Ok(())
}

fn restore(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let options = RestoreOptions::parse(args.from_index(4))?;

    // As in Redis, BUSYKEY takes precedence over the errors of the TTL and the payload.
    let key = cx.data.key(&args[1]);
    find_replaced(cx, &key, options)?;
    let ttl_ms = parse_i64(&args[2]).ok_or(Error::NotAnInteger)?;
    let ttl_ms =
        u64::try_from(ttl_ms).map_err(|_| Error::Fixed("ERR Invalid TTL value, must be >= 0"))?;

    if cx.hub.keyspace.limit_bytes() != 0 {
        // The check before the command has counted only the compressed size of the strings.
        growth::make_room(cx, &key, expansion::of_value(&args[3]))?;
    }

    let clocks = cx.session.link().and_then(|link| link.clocks);
    let offset_ms = clocks.map_or(0, |clocks| clocks.offset_ms(cx.now_ms));
    let (mut value, attributes) = decode(cx, &args[3], offset_ms)?;

    if let Some((transfer, number)) = options.part {
        let part = CollectionPart {
            transfer,
            number,
            elements: value,
        };
        let Some(whole) = stage(cx, key.bytes, part)? else {
            cx.reply.ok();
            return Ok(());
        };
        value = whole;
    }

    // `make_room` may have released the locks, so the key is looked up again.
    let found = find_replaced(cx, &key, options)?;
    let expires_at_ms = if options.absolute {
        ttl_ms.saturating_add_signed(offset_ms)
    } else {
        cx.now_ms.saturating_add(ttl_ms)
    };

    if ttl_ms > 0 && expires_at_ms <= cx.data.now_ms() {
        cx.delete_key(&key);
    } else {
        growth::check_value(cx, &key, found, &value)?;
        let expires_at_ms = (ttl_ms > 0).then_some(expires_at_ms);
        // A gateway moves a key to another slot like this. Its TTL is then still the one that the
        // key had.
        let is_moved = options.absolute && expires_at_ms.is_some() && cx.session.link().is_some();
        let attributes = if is_moved {
            attributes.into()
        } else {
            attributes.for_expiration(expires_at_ms)
        };

        let metadata = Metadata {
            expires_at_ms,
            raw: false,
            attributes: attributes.as_attributes(),
        };
        let now_ms = cx.now_ms;
        let db = cx.data.db(&key);
        db.put(&key, found, NewValue::Decoded(value), metadata, now_ms)
            .map_err(|_| Error::OutOfMemory)?;
        db.set_access_stats(&key, options.idle_seconds, options.freq, now_ms);

        cx.data.notify(EventClass::Generic, "restore", key.bytes);
        cx.data.dirty += 1;
        cx.hub.process.import_monitor.note_restore();
    }

    cx.reply.ok();
    Ok(())
}

/// Adds a part to the earlier ones. Returns the whole collection after the last.
fn stage(cx: &mut Cx<'_>, name: &[u8], part: CollectionPart) -> Result<Option<Value>, Error> {
    const OUT_OF_SEQUENCE: Error = Error::Fixed(value_dump::MISSING_PART_ERROR);
    if cx.data.keeps_locks {
        return Err(Error::Fixed(
            "ERR PART is not allowed in a transaction or script",
        ));
    }

    let hub = cx.hub;
    let staging = &hub.staging;
    let key = ArrivingKey {
        keyspace: &hub.keyspace,
        db: cx.session.db,
        name,
    };
    let transfer = part.transfer;
    let is_last = part.number.is_last;
    let thresholds = cx.thresholds();
    let now_ms = cx.now_ms;

    // The command may be retried from here, which does no harm to a staged part.
    locks::without_locks(cx, || staging.add(key, part, &thresholds, now_ms))?.map_err(
        |refused| match refused {
            PartError::OutOfSequence => OUT_OF_SEQUENCE,
            PartError::OutOfMemory => Error::OutOfMemory,
        },
    )?;
    is_last
        .then(|| staging.take(key, transfer).ok_or(OUT_OF_SEQUENCE))
        .transpose()
}

/// Returns the entry that RESTORE replaces.
///
/// # Errors
/// `BUSYKEY` if the key exists and REPLACE is missing.
fn find_replaced(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    options: RestoreOptions,
) -> Result<Option<Found>, Error> {
    let found = cx.data.find_and_use(key);
    if found.is_some() && !options.replace {
        Err(Error::BusyKey)
    } else {
        Ok(found)
    }
}

/// Validates and decodes a payload, and adds `offset_ms` to its times. Other commands may run in
/// between, so entries must be looked up again.
fn decode<'a>(
    cx: &mut Cx<'_>,
    payload: &'a [u8],
    offset_ms: i64,
) -> Result<(Value, Attributes<'a>), Error> {
    let thresholds = cx.thresholds();
    let read = || {
        let decoded = value_dump::read(payload, &thresholds);
        decoded.map(|(value, attributes)| (value.with_clock_offset(offset_ms), attributes))
    };
    let is_unlocked = payload.len() >= UNLOCKED_MIN_BYTES && !cx.data.keeps_locks;
    let value = if is_unlocked {
        locks::without_locks(cx, read)?
    } else {
        read()
    };
    value.map_err(|refused| match refused {
        InvalidDump::Footer => Error::Fixed("ERR DUMP payload version or checksum are wrong"),
        InvalidDump::Malformed => Error::Fixed(value_dump::MALFORMED_ERROR),
    })
}
