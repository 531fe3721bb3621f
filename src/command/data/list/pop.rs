//! LPOP, RPOP and LMPOP: remove and return elements from one end of a list.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{FAST, WRITE};
use crate::core::spec::key_spec::{ACCESS, DELETE, KeySpec, RW};
use crate::core::spec::{Handler, Spec, SpecBuilder};
use crate::data::access::KEY;
use crate::data::elements::MultiPop;
use crate::data::list::{END_NAMES, ENDS, list_row, pop_elements};
use crate::data::parse::parse_at_least;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::value::list::ListEnd;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    pop_row("lpop", lpop)
        .summary("Removes and returns the first elements of a list.")
        .finish(),
    pop_row("rpop", rpop)
        .summary("Removes and returns the last elements of a list.")
        .finish(),
    list_row("lmpop", lmpop)
        .arity(-4)
        .flags(WRITE)
        .keys(&[KeySpec::key_num(1, 0, 1, 1).flags(RW | ACCESS | DELETE)])
        .since("7.0.0")
        .complexity(
            "O(N+M) where N is the number of keys and M is the number of elements returned.",
        )
        .summary("Pops elements from the first non-empty list.")
        .args(&[
            Arg::integer("numkeys"),
            Arg::key("key", 0).multiple(),
            Arg::one_of("where", ENDS),
            Arg::integer("count").token("COUNT").optional(),
        ])
        .reply(KEY_AND_ELEMENTS)
        .finish(),
];

const KEYS: &[KeySpec] = &[KEY.flags(RW | ACCESS | DELETE)];
const HISTORY: &[(&str, &str)] = &[("6.2.0", "Added the `count` argument.")];
const ARGS: &[Arg] = &[
    Arg::key("key", 0),
    Arg::integer("count").since("6.2.0").optional(),
];
/// A key and the elements popped from it, or null.
pub(super) const KEY_AND_ELEMENTS: Schema = Schema::OneOf(&[
    Schema::Null,
    Schema::Tuple(&[Schema::Bulk, Schema::Array(&Schema::Bulk)]),
]);

/// Starts the row of LPOP or RPOP.
const fn pop_row(name: &'static str, handler: Handler) -> SpecBuilder {
    list_row(name, handler)
        .arity(-2)
        .flags(WRITE | FAST)
        .keys(KEYS)
        .since("1.0.0")
        .complexity("O(N) where N is the number of elements returned.")
        .history(HISTORY)
        .args(ARGS)
        .reply(Schema::OneOf(&[
            Schema::BulkOrNull,
            Schema::ArrayOrNull(&Schema::Bulk),
        ]))
}

fn lpop(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    pop(cx, args, ListEnd::Left, "lpop")
}

fn rpop(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    pop(cx, args, ListEnd::Right, "rpop")
}

fn pop(cx: &mut Cx<'_>, args: Args<'_>, end: ListEnd, name: &'static str) -> Result<(), Error> {
    if args.len() > 3 {
        return Err(Error::wrong_arity(name));
    }
    let key = cx.data.key(&args[1]);
    let Some(count) = args.get(2) else {
        if !pop_elements(cx, &key, end, 1, |_, _| {})? {
            cx.reply.null();
        }
        return Ok(());
    };
    let count = parse_at_least(count, 0, Error::MustBePositive)?;
    if !pop_elements(cx, &key, end, count, |reply, popped| reply.array(popped))? {
        cx.reply.null_array();
    }
    Ok(())
}

/// Pops from the first non-empty list of LMPOP or BLMPOP. Returns false if all are empty.
pub(super) fn pop_first_available(
    cx: &mut Cx<'_>,
    request: &MultiPop<'_, ListEnd>,
) -> Result<bool, Error> {
    for bytes in request.keys.iter() {
        let key = cx.data.key(bytes);
        let popped = pop_elements(cx, &key, request.end, request.count, |reply, popped| {
            reply.array(2);
            reply.bulk(bytes);
            reply.array(popped);
        })?;
        if popped {
            return Ok(true);
        }
    }
    Ok(false)
}

fn lmpop(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let request = MultiPop::parse(args.from_index(1), END_NAMES)?;
    if !pop_first_available(cx, &request)? {
        cx.reply.null_array();
    }
    Ok(())
}
