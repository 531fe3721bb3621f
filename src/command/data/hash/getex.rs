//! HGETEX and HSETEX: read or set hash fields together with their expiration.

use crate::core::context::Cx;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, FAST, WRITE};
use crate::core::spec::key_spec::{ACCESS, RW, UPDATE};
use crate::data::access::{CreateMissing, KEY};
use crate::data::elements::write_element_or_null;
use crate::data::expire::{ExpiryUnit, GETEX_EXPIRATION};
use crate::data::hash::options::{FieldList, FieldOptions, unknown_option};
use crate::data::hash::write::take_fields;
use crate::data::hash::{
    FIELDS, edit_hash, edit_replying, hash_row, parse_expires_at_ms, require_hash, write_nulls,
};
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::ExpiryUpdate;
use larder_store::db::collections::{EditOutcome, KeyOutcome};
use larder_store::value::Thresholds;
use larder_store::value::edit::Editor;
use larder_store::value::hash::Hash;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    hash_row("hgetex", hgetex)
        .arity(-5)
        .flags(WRITE | FAST)
        .keys(&[KEY.flags(RW | ACCESS | UPDATE).notes("The command may change the expiration of fields.")])
        .since("8.0.0")
        .complexity("O(N) where N is the number of fields.")
        .summary("Returns the values of hash fields, and optionally sets or removes their expiration.")
        .args(&[Arg::key("key", 0), Arg::one_of("expiration", GETEX_EXPIRATION).optional(), FIELDS])
        .reply(Schema::Array(&Schema::BulkOrNull))
        .finish(),
    hash_row("hsetex", hsetex)
        .arity(-6)
        .flags(WRITE | DENYOOM | FAST)
        .keys(&[KEY.flags(RW | UPDATE)])
        .since("8.0.0")
        .complexity("O(N) where N is the number of fields.")
        .summary(
            "Sets hash fields, with optional conditions and expiration. Returns 1 if they were set, else 0.",
        )
        .args(&[
            Arg::key("key", 0),
            Arg::one_of("key-condition", &[Arg::flag("nx", "NX"), Arg::flag("xx", "XX")]).optional(),
            Arg::one_of("condition", &[Arg::flag("fnx", "FNX"), Arg::flag("fxx", "FXX")]).optional(),
            Arg::one_of(
                "expiration",
                &[
                    Arg::integer("seconds").token("EX"),
                    Arg::integer("milliseconds").token("PX"),
                    Arg::unix_time("unix-time-seconds").token("EXAT"),
                    Arg::unix_time("unix-time-milliseconds").token("PXAT"),
                    Arg::flag("keepttl", "KEEPTTL"),
                ],
            )
            .optional(),
            Arg::block(
                "fields",
                &[
                    Arg::integer("numfields"),
                    Arg::block("data", &[Arg::string("field"), Arg::string("value")]).multiple(),
                ],
            )
            .token("FIELDS"),
        ])
        .reply(Schema::Integer)
        .finish(),
];

const INVALID_COUNT: &str = "ERR invalid number of fields";

/// Parses the arguments of HGETEX after the key.
fn parse_change_and_fields(
    words: Args<'_>,
    now_ms: u64,
) -> Result<(ExpiryUpdate, Args<'_>), Error> {
    let mut options = FieldOptions::new(
        words,
        FieldList {
            words_per_field: 1,
            invalid_count: INVALID_COUNT,
        },
    );

    let mut change = ExpiryUpdate::Keep;
    while let Some(name) = options.next_name()? {
        let unit = ExpiryUnit::of_option(name);
        if unit.is_none() && !name.eq_ignore_ascii_case(b"persist") {
            return Err(unknown_option(name));
        }
        if !matches!(change, ExpiryUpdate::Keep) {
            return Err(Error::Fixed(
                "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified",
            ));
        }

        change = match unit {
            Some(unit) => ExpiryUpdate::At(parse_expires_at_ms(
                unit,
                options.expire_time()?,
                now_ms,
                "hgetex",
            )?),
            None => ExpiryUpdate::Clear,
        };
    }

    Ok((change, options.fields()?))
}

fn hgetex(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let now_ms = cx.data.now_ms();
    require_hash(cx, &key)?;
    let (change, fields) = parse_change_and_fields(args.from_index(2), cx.now_ms)?;
    if matches!(change, ExpiryUpdate::At(expires_at_ms) if expires_at_ms <= now_ms) {
        return take_fields(cx, &key, fields);
    }

    let edited = edit_replying(cx, &key, |hash, reply| {
        let mut updated = 0u64;
        reply.array(fields.len());
        for field in fields.iter() {
            write_element_or_null(reply, hash.as_ref().get(field, now_ms));

            match (hash.as_ref().expires_at_ms(field, now_ms), change) {
                (None, _) | (_, ExpiryUpdate::Keep) | (Some(None), ExpiryUpdate::Clear) => {}
                (Some(_), change) => {
                    hash.set_expiry(field, change.resolve(|| None));
                    updated += 1;
                }
            }
        }
        EditOutcome::changed_if(updated > 0, updated)
    })?;

    let Some((updated, _)) = edited else {
        write_nulls(cx.reply, fields);
        return Ok(());
    };

    cx.data.dirty += updated;
    if updated > 0 {
        let event = if matches!(change, ExpiryUpdate::Clear) {
            "hpersist"
        } else {
            "hexpire"
        };
        cx.data.notify(EventClass::Hash, event, key.bytes);
    }
    Ok(())
}

/// The parsed arguments of HSETEX.
struct HsetexRequest<'a> {
    /// XX or NX: whether the key must exist or must not.
    key_exists: Option<bool>,
    /// FXX or FNX: whether all of the fields must exist or none.
    fields_exist: Option<bool>,
    expiry: Option<ExpiryUpdate>,
    /// Alternating fields and values.
    pairs: Args<'a>,
}

impl<'a> HsetexRequest<'a> {
    /// Parses the arguments after the key.
    fn parse(words: Args<'a>, now_ms: u64) -> Result<Self, Error> {
        let mut options = FieldOptions::new(
            words,
            FieldList {
                words_per_field: 2,
                invalid_count: INVALID_COUNT,
            },
        );

        let mut key_exists = None;
        let mut fields_exist = None;
        let mut expiry = None;
        // The expiration option that was given. Only the same one may follow.
        let mut previous: Option<&[u8]> = None;

        while let Some(word) = options.next_name()? {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            let unit = ExpiryUnit::of_option(word);
            if unit.is_some() || is(b"keepttl") {
                if previous.is_some_and(|before| !is(before)) {
                    let text =
                        "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified";
                    return Err(Error::Fixed(text));
                }

                previous = Some(word);
                expiry = Some(match unit {
                    Some(unit) => ExpiryUpdate::At(parse_expires_at_ms(
                        unit,
                        options.expire_time()?,
                        now_ms,
                        "hsetex",
                    )?),
                    None => ExpiryUpdate::Keep,
                });
            } else if is(b"fnx") || is(b"fxx") {
                if *fields_exist.get_or_insert(is(b"fxx")) != is(b"fxx") {
                    return Err(Error::Fixed(
                        "ERR Only one of FXX or FNX arguments can be specified",
                    ));
                }
            } else if is(b"nx") || is(b"xx") {
                if *key_exists.get_or_insert(is(b"xx")) != is(b"xx") {
                    return Err(Error::Syntax);
                }
            } else {
                return Err(unknown_option(word));
            }
        }

        Ok(Self {
            key_exists,
            fields_exist,
            expiry,
            pairs: options.fields()?,
        })
    }

    fn fields(&self) -> impl Iterator<Item = &'a [u8]> {
        self.pairs.iter().step_by(2)
    }

    /// Sets the fields if the conditions hold, and returns whether it did.
    fn apply(
        &self,
        hash: &mut Editor<'_, Hash>,
        thresholds: &Thresholds,
        now_ms: u64,
    ) -> EditOutcome<bool> {
        let exists = |field: &[u8]| hash.as_ref().get(field, now_ms).is_some();
        // A missing key arrives as an empty hash.
        let key_holds = self
            .key_exists
            .is_none_or(|wanted| hash.as_ref().is_empty(now_ms) != wanted);
        let fields_hold = self
            .fields_exist
            .is_none_or(|wanted| self.fields().all(|field| exists(field) == wanted));
        if !key_holds || !fields_hold {
            return EditOutcome::unchanged(false);
        }

        let mut words = self.pairs.iter();
        while let (Some(field), Some(value)) = (words.next(), words.next()) {
            if self.is_past(now_ms) {
                hash.remove(field, now_ms);
            } else {
                hash.set(
                    field,
                    value,
                    self.expiry.unwrap_or(ExpiryUpdate::Clear),
                    thresholds,
                    now_ms,
                );
            }
        }
        EditOutcome::changed(true)
    }

    /// Whether the expiration time has passed, so that the fields are deleted instead of set.
    fn is_past(&self, now_ms: u64) -> bool {
        matches!(self.expiry, Some(ExpiryUpdate::At(expires_at_ms)) if expires_at_ms <= now_ms)
    }
}

fn hsetex(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let now_ms = cx.data.now_ms();
    let request = HsetexRequest::parse(args.from_index(2), cx.now_ms)?;

    let edited = edit_hash(cx, &key, CreateMissing::Yes, |hash, thresholds| {
        request.apply(hash, thresholds, now_ms)
    })?;
    let Some((true, key_outcome)) = edited else {
        cx.reply.integer(0);
        return Ok(());
    };

    cx.data.dirty += request.pairs.len() as u64 / 2;
    cx.data.notify(EventClass::Hash, "hset", key.bytes);
    if request.is_past(now_ms) {
        // A new hash that loses all its fields at once was never stored.
        let key_outcome = if key_outcome == KeyOutcome::Untouched {
            KeyOutcome::Removed
        } else {
            key_outcome
        };
        cx.data
            .notify_edit(EventClass::Hash, "hdel", &key, key_outcome);
    } else if matches!(request.expiry, Some(ExpiryUpdate::At(_))) {
        cx.data.notify(EventClass::Hash, "hexpire", key.bytes);
    }

    cx.reply.integer(1);
    Ok(())
}
