//! XLEN, XRANGE and XREVRANGE: the length of a stream, and ranges of entries.

use crate::core::context::Cx;
use crate::core::options::Options;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{FAST, READONLY};
use crate::core::spec::key_spec::{ACCESS, RO};
use crate::core::spec::{Handler, Spec, SpecBuilder};
use crate::data::access::KEY;
use crate::data::elements::COUNT;
use crate::data::stream::{
    BoxedStream, ENTRY, parse_count, parse_end, parse_start, stream_row, write_entries,
};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::value::stream::Direction;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    stream_row("xlen", xlen)
        .arity(2)
        .flags(READONLY | FAST)
        .keys(&[KEY.flags(RO)])
        .since("5.0.0")
        .complexity("O(1).")
        .summary("Returns the number of entries in a stream.")
        .args(&[Arg::key("key", 0)])
        .reply(Schema::Integer)
        .finish(),
    range_row("xrange", xrange)
        .summary("Returns the entries of a stream within a range of IDs.")
        .args(&[
            Arg::key("key", 0),
            Arg::string("start"),
            Arg::string("end"),
            COUNT,
        ])
        .finish(),
    range_row("xrevrange", xrevrange)
        .summary("Returns the entries of a stream within a range of IDs, in reverse order.")
        .args(&[
            Arg::key("key", 0),
            Arg::string("end"),
            Arg::string("start"),
            COUNT,
        ])
        .finish(),
];

/// Starts the row of XRANGE or XREVRANGE.
const fn range_row(name: &'static str, handler: Handler) -> SpecBuilder {
    stream_row(name, handler)
        .arity(-4)
        .flags(READONLY)
        .keys(const { &[KEY.flags(RO | ACCESS)] })
        .since("5.0.0")
        .complexity("O(N) where N is the number of entries returned.")
        .history(&[("6.2.0", "Added exclusive ranges.")])
        .reply(Schema::ArrayOrNull(&ENTRY))
}

fn xlen(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let length = cx
        .data
        .get_value::<BoxedStream>(&key)?
        .map_or(0, |stream| stream.entries().length());
    cx.reply.integer(length as i64);
    Ok(())
}

fn xrange(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    range(cx, args, Direction::Forward)
}

fn xrevrange(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    range(cx, args, Direction::Backward)
}

fn range(cx: &mut Cx<'_>, args: Args<'_>, direction: Direction) -> Result<(), Error> {
    let (start_at, end_at) = match direction {
        Direction::Forward => (2, 3),
        Direction::Backward => (3, 2),
    };
    let start = parse_start(&args[start_at])?;
    let end = parse_end(&args[end_at])?;
    let mut count = None;
    let mut options = Options::new(args.from_index(4));
    while let Some(name) = options.next_name() {
        if name.as_bytes() != b"count" {
            return Err(Error::Syntax);
        }
        count = Some(parse_count(options.value()?)?);
    }
    let key = cx.data.key(&args[1]);
    match cx.data.get_value::<BoxedStream>(&key)? {
        None => cx.reply.array(0),
        Some(_) if count == Some(0) => cx.reply.null_array(),
        Some(stream) => {
            let cursor = stream.entries().cursor(start, end, direction);
            write_entries(cx.reply, cursor, count.unwrap_or(0));
        }
    }
    Ok(())
}
