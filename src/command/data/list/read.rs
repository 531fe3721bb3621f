//! LLEN, LRANGE, LINDEX and LPOS: read-only commands.

use crate::core::context::Cx;
use crate::core::options::Options;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{FAST, READONLY};
use crate::core::spec::key_spec::{ACCESS, RO};
use crate::data::access::KEY;
use crate::data::elements::{resolve_range, write_element, write_element_or_null};
use crate::data::list::list_row;
use crate::data::parse::{OUT_OF_SYMMETRIC_RANGE, parse_at_least, parse_integer};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_resp::reply_schema::Schema;
use larder_store::value::list::{List, ListRef};
use larder_store::value::listpack::{Element, Needle};

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    list_row("llen", llen)
        .arity(2)
        .flags(READONLY | FAST)
        .keys(&[KEY.flags(RO)])
        .shares_locks()
        .since("1.0.0")
        .complexity("O(1).")
        .summary("Returns the length of a list, or 0 without the key.")
        .args(&[Arg::key("key", 0)])
        .reply(Schema::Integer)
        .finish(),
    list_row("lrange", lrange)
        .arity(4)
        .flags(READONLY)
        .keys(&[KEY.flags(RO | ACCESS)])
        .shares_locks()
        .since("1.0.0")
        .complexity(
            "O(S+N) where S is the distance to the nearer end and N is the number of elements returned.",
        )
        .summary(
            "Returns a range of elements. Both ends are included, and negative indexes count from the tail.",
        )
        .args(&[Arg::key("key", 0), Arg::integer("start"), Arg::integer("stop")])
        .reply(Schema::Array(&Schema::Bulk))
        .finish(),
    list_row("lindex", lindex)
        .arity(3)
        .flags(READONLY)
        .keys(&[KEY.flags(RO | ACCESS)])
        .since("1.0.0")
        .complexity("O(N) where N is the distance to the nearer end of the list.")
        .summary(
            "Returns an element by its index, or null without one. Negative indexes count from the tail.",
        )
        .args(&[Arg::key("key", 0), Arg::integer("index")])
        .reply(Schema::BulkOrNull)
        .finish(),
    list_row("lpos", lpos)
        .arity(-3)
        .flags(READONLY)
        .keys(&[KEY.flags(RO | ACCESS)])
        .since("6.0.6")
        .complexity("O(N) where N is the number of elements compared.")
        .summary("Returns the index of an element, or the indexes of several matches.")
        .args(&[
            Arg::key("key", 0),
            Arg::string("element"),
            Arg::integer("rank").token("RANK").optional(),
            Arg::integer("num-matches").token("COUNT").optional(),
            Arg::integer("len").token("MAXLEN").optional(),
        ])
        .reply(Schema::OneOf(&[Schema::Integer, Schema::Null, Schema::Array(&Schema::Integer)]))
        .finish(),
];

fn llen(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let length = cx.data.get_value::<List>(&key)?.map_or(0, ListRef::len);
    cx.reply.integer(length as i64);
    Ok(())
}

fn lrange(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let start = parse_integer(&args[2])?;
    let stop = parse_integer(&args[3])?;
    let key = cx.data.key(&args[1]);
    let Some(list) = cx.data.get_value::<List>(&key)? else {
        cx.reply.array(0);
        return Ok(());
    };
    let range = resolve_range(start, stop, list.len());
    cx.reply.array(range.len());
    list.visit(range.start, range.len(), |element| {
        write_element(cx.reply, element)
    });
    Ok(())
}

fn lindex(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let element = match cx.data.get_value::<List>(&key)? {
        Some(list) => list.get(parse_integer(&args[2])?),
        None => None,
    };
    write_element_or_null(cx.reply, element);
    Ok(())
}

/// The arguments of LPOS.
struct LposSearch<'a> {
    target: Needle<'a>,
    /// Number of matches to skip.
    skip: usize,
    from_tail: bool,
    /// Maximum number of matches, 0 for all. Without it, the first match is a single reply.
    count: Option<usize>,
    /// Maximum number of elements to compare, 0 for all.
    maxlen: usize,
}

impl<'a> LposSearch<'a> {
    fn parse(args: Args<'a>) -> Result<Self, Error> {
        let element = args.get(2).unwrap_or_default();
        let mut search = Self {
            target: Needle::of(element),
            skip: 0,
            from_tail: false,
            count: None,
            maxlen: 0,
        };
        let mut options = Options::new(args.from_index(3));
        while let Some(name) = options.next_name() {
            let value = options.value()?;
            match name.as_bytes() {
                b"rank" => {
                    let rank = parse_rank(value)?;
                    search.from_tail = rank < 0;
                    search.skip = usize::try_from(rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
                }
                b"count" => {
                    let negative = Error::Fixed("ERR COUNT can't be negative");
                    search.count = Some(parse_at_least(value, 0, negative)?)
                }
                b"maxlen" => {
                    let negative = Error::Fixed("ERR MAXLEN can't be negative");
                    search.maxlen = parse_at_least(value, 0, negative)?
                }
                _ => return Err(Error::Syntax),
            }
        }
        Ok(search)
    }

    /// Calls `found` with the index of each match.
    fn run(&self, list: ListRef<'_>, found: impl FnMut(usize)) {
        if self.from_tail {
            let indexes = (0..list.len()).rev();
            self.scan(indexes.zip(list.iter().rev()), found);
        } else {
            self.scan(list.iter().enumerate(), found);
        }
    }

    fn scan<'e>(
        &self,
        elements: impl Iterator<Item = (usize, Element<'e>)>,
        mut found: impl FnMut(usize),
    ) {
        let or_all = |number: usize| if number == 0 { usize::MAX } else { number };
        for element in elements
            .take(or_all(self.maxlen))
            .filter(|(_, element)| self.target.matches(*element))
            .map(|(index, _)| index)
            .skip(self.skip)
            .take(or_all(self.count.unwrap_or(1)))
        {
            found(element);
        }
    }
}

fn parse_rank(text: &[u8]) -> Result<i64, Error> {
    match parse_integer(text)? {
        0 => Err(Error::Fixed(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to \
             start from the end of the list",
        )),
        i64::MIN => Err(OUT_OF_SYMMETRIC_RANGE),
        rank => Ok(rank),
    }
}

fn lpos(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let search = LposSearch::parse(args)?;
    let key = cx.data.key(&args[1]);
    let list = cx.data.get_value::<List>(&key)?;
    if search.count.is_none() {
        let mut first = None;
        if let Some(list) = list {
            search.run(list, |index| first = Some(index));
        }
        match first {
            Some(index) => cx.reply.integer(index as i64),
            None => cx.reply.null(),
        }
        return Ok(());
    }
    write_matches(cx.reply, &search, list);
    Ok(())
}

fn write_matches(reply: &mut Reply, search: &LposSearch<'_>, list: Option<ListRef<'_>>) {
    let mark = reply.deferred_array();
    let mut matches = 0;
    if let Some(list) = list {
        search.run(list, |index| {
            reply.integer(index as i64);
            matches += 1;
        });
    }
    reply.close_array(mark, matches);
}
