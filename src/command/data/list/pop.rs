//! LPOP, RPOP and LMPOP: remove and return elements from one end of a list.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{FAST, WRITE};
use crate::core::spec::key_spec::{ACCESS, DELETE, KeySpec, RW};
use crate::core::spec::{CommandGroup, Handler, Spec};
use crate::data::access::KEY;
use crate::data::elements::parse_pop_count;
use crate::data::list::{ENDS, parse_end, pop_elements};
use larder_base::num::parse_i64;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::value::list::ListEnd;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    row(
        "lpop",
        lpop,
        "Removes and returns the first elements of a list.",
    ),
    row(
        "rpop",
        rpop,
        "Removes and returns the last elements of a list.",
    ),
    Spec::new("lmpop", lmpop)
        .arity(-4)
        .flags(WRITE)
        .keys(&[KeySpec::key_num(1, 0, 1, 1).flags(RW | ACCESS | DELETE)])
        .group(CommandGroup::List)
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

const fn row(name: &'static str, handler: Handler, summary: &'static str) -> Spec {
    Spec::new(name, handler)
        .arity(-2)
        .flags(WRITE | FAST)
        .keys(KEYS)
        .group(CommandGroup::List)
        .since("1.0.0")
        .complexity("O(N) where N is the number of elements returned.")
        .summary(summary)
        .history(HISTORY)
        .args(ARGS)
        .reply(Schema::OneOf(&[
            Schema::BulkOrNull,
            Schema::ArrayOrNull(&Schema::Bulk),
        ]))
        .finish()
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
    let count = parse_i64(count)
        .and_then(|count| usize::try_from(count).ok())
        .ok_or(Error::MustBePositive)?;
    if !pop_elements(cx, &key, end, count, |reply, popped| reply.array(popped))? {
        cx.reply.null_array();
    }
    Ok(())
}

/// The arguments of LMPOP and BLMPOP.
pub(super) struct LmpopRequest<'a> {
    keys: Args<'a>,
    numkeys: usize,
    end: ListEnd,
    count: usize,
}

impl<'a> LmpopRequest<'a> {
    /// Parses `numkeys key … <LEFT | RIGHT> [COUNT count]`, which starts at index `at`.
    pub(super) fn parse(args: Args<'a>, at: usize) -> Result<Self, Error> {
        let numkeys = args
            .get(at)
            .and_then(parse_i64)
            .filter(|numkeys| *numkeys > 0);
        let numkeys =
            usize::try_from(numkeys.ok_or(Error::NumkeysNotPositive)?).unwrap_or(usize::MAX);
        let keys = args.from_index(at + 1);
        let end = parse_end(keys.get(numkeys).ok_or(Error::Syntax)?)?;
        Ok(Self {
            keys,
            numkeys,
            end,
            count: parse_pop_count(keys.from_index(numkeys + 1))?,
        })
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &'a [u8]> {
        self.keys.iter().take(self.numkeys)
    }

    /// Pops from the first non-empty list. Returns false if all are empty.
    pub(super) fn pop_first_available(&self, cx: &mut Cx<'_>) -> Result<bool, Error> {
        for bytes in self.keys() {
            let key = cx.data.key(bytes);
            let popped = pop_elements(cx, &key, self.end, self.count, |reply, popped| {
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
}

fn lmpop(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let request = LmpopRequest::parse(args, 1)?;
    if !request.pop_first_available(cx)? {
        cx.reply.null_array();
    }
    Ok(())
}
