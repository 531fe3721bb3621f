//! HRANDFIELD and HSCAN: random fields, and iteration.

use crate::core::context::Cx;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::READONLY;
use crate::data::elements::{
    RandomCount, ScanOptions, scan_position, write_element, write_element_or_null, write_header,
    write_repeated, write_scan,
};
use crate::data::hash::{READ_KEY, hash_row};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::{Proto, Reply};
use larder_resp::reply_schema::Schema;
use larder_store::db::PlainHash;
use larder_store::value::ValueType;
use larder_store::value::listpack::Element;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    hash_row("hrandfield", hrandfield)
        .arity(-2)
        .flags(READONLY)
        .keys(READ_KEY)
        .tips(&["nondeterministic_output"])
        .since("6.2.0")
        .complexity("O(N) where N is the number of fields returned.")
        .summary("Returns random fields of a hash, optionally with their values.")
        .args(&[
            Arg::key("key", 0),
            Arg::block(
                "options",
                &[
                    Arg::integer("count"),
                    Arg::flag("withvalues", "WITHVALUES").optional(),
                ],
            )
            .optional(),
        ])
        .reply(Schema::OneOf(&[
            Schema::BulkOrNull,
            Schema::Array(&Schema::Bulk),
            Schema::Array(&Schema::Tuple(&[Schema::Bulk, Schema::Bulk])),
        ]))
        .finish(),
    hash_row("hscan", hscan)
        .arity(-3)
        .flags(READONLY)
        .keys(READ_KEY)
        .tips(&["nondeterministic_output"])
        .since("2.8.0")
        .complexity("O(1) for each call, and O(N) for a complete iteration over N fields.")
        .summary("Iterates over the fields and values of a hash.")
        .args(&[
            Arg::key("key", 0),
            Arg::integer("cursor"),
            Arg::pattern("pattern").token("MATCH").optional(),
            Arg::integer("count").token("COUNT").optional(),
            Arg::flag("novalues", "NOVALUES").optional(),
        ])
        .reply(Schema::Tuple(&[Schema::Bulk, Schema::Array(&Schema::Bulk)]))
        .finish(),
];

fn hrandfield(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let now_ms = cx.now_ms;
    if args.len() > 2 {
        return random_fields(cx, args);
    }
    let stored = cx.data.get_hash(&key)?;
    let field = stored
        .as_ref()
        .map(PlainHash::fields)
        .and_then(|hash| hash.random(&mut cx.worker.rng, now_ms));
    write_element_or_null(cx.reply, field.map(|(field, _)| field));
    Ok(())
}

fn random_fields(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let (count, with_values) = RandomCount::parse_with_option(args, b"withvalues")?;

    let key = cx.data.key(&args[1]);
    let now_ms = cx.now_ms;
    let nested = with_values && cx.reply.proto() == Proto::Resp3;
    let write = |reply: &mut Reply, field: Element<'_>, value: Element<'_>| {
        if nested {
            reply.array(2);
        }
        write_element(reply, field);
        if with_values {
            write_element(reply, value);
        }
    };

    let stored = cx.data.get_hash(&key)?;
    let hash = stored
        .as_ref()
        .map(PlainHash::fields)
        .filter(|hash| !hash.is_empty(now_ms));

    let rng = &mut cx.worker.rng;
    match (hash, count) {
        (None, _) => cx.reply.array(0),
        (Some(hash), RandomCount::Distinct(count)) => {
            write_header(cx.reply, count.min(hash.len(now_ms)), with_values);
            hash.sample(count, rng, now_ms, |field, value| {
                write(cx.reply, field, value)
            });
        }
        (Some(hash), RandomCount::Repeated(count)) => {
            let start = cx.reply.mark();
            write_header(cx.reply, count, with_values);
            write_repeated(cx.reply, start, count, |reply| {
                if let Some((field, value)) = hash.random(rng, now_ms) {
                    write(reply, field, value);
                }
            })?;
        }
    }
    Ok(())
}

fn hscan(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let position = scan_position(cx, &args[2])?;
    let key = cx.data.key(&args[1]);
    let now_ms = cx.now_ms;
    let stored = cx.data.get_hash(&key)?;
    let Some(hash) = stored.as_ref().map(PlainHash::fields) else {
        write_scan(cx.reply, |_| (0, 0));
        return Ok(());
    };

    let options = ScanOptions::parse(args.from_index(3), ValueType::Hash)?;
    write_scan(cx.reply, |reply| {
        let mut written = 0;
        let next = hash.scan(position, options.count, now_ms, |field, value| {
            if !options.matches(field) {
                return;
            }
            write_element(reply, field);
            written += 1;
            if !options.no_values {
                write_element(reply, value);
                written += 1;
            }
        });
        (next, written)
    });
    Ok(())
}
