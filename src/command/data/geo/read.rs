//! GEODIST, GEOHASH and GEOPOS: distances and coordinates of members.

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::READONLY;
use crate::core::spec::key_spec::{ACCESS, RO};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::data::access::KEY;
use crate::data::geo::geohash;
use crate::data::geo::{UNITS, parse_unit, point_of, write_length, write_point};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::value::zset::SortedSet;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    reader("geodist", geodist)
        .arity(-4)
        .complexity("O(1).")
        .summary("Returns the distance between two members of a geospatial index.")
        .args(&[
            Arg::key("key", 0),
            Arg::string("member1"),
            Arg::string("member2"),
            Arg::one_of("unit", UNITS).optional(),
        ])
        .reply(Schema::BulkOrNull)
        .finish(),
    reader("geohash", geohash)
        .arity(-2)
        .complexity("O(N) where N is the number of members requested.")
        .summary("Returns members of a geospatial index as geohash strings.")
        .args(&[
            Arg::key("key", 0),
            Arg::string("member").optional().multiple(),
        ])
        .reply(Schema::Array(&Schema::BulkOrNull))
        .finish(),
    reader("geopos", geopos)
        .arity(-2)
        .complexity("O(N) where N is the number of members requested.")
        .summary("Returns the longitude and latitude of members of a geospatial index.")
        .args(&[
            Arg::key("key", 0),
            Arg::string("member").optional().multiple(),
        ])
        .reply(Schema::Array(&Schema::OneOf(&[
            Schema::Null,
            Schema::Tuple(&[Schema::Double, Schema::Double]),
        ])))
        .finish(),
];

/// Starts the row of a command that reads members.
const fn reader(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .flags(READONLY)
        .keys(const { &[KEY.flags(RO | ACCESS)] })
        .group(CommandGroup::Geo)
        .since("3.2.0")
}

fn geodist(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let unit = match args.len() {
        4 => 1.0,
        5 => parse_unit(&args[4])?,
        _ => return Err(Error::Syntax),
    };
    let key = cx.data.key(&args[1]);
    let set = cx.data.get_value::<SortedSet>(&key)?;
    let score = |member: &[u8]| set.and_then(|set| set.score(member));
    match (score(&args[2]), score(&args[3])) {
        (Some(from), Some(to)) => {
            let distance = geohash::distance(point_of(from), point_of(to));
            write_length(cx.reply, distance / unit);
        }
        _ => cx.reply.null(),
    }
    Ok(())
}

fn geohash(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let set = cx.data.get_value::<SortedSet>(&key)?;
    cx.reply.array(args.len() - 2);
    for member in args.from_index(2).iter() {
        match set.and_then(|set| set.score(member)) {
            Some(score) => cx.reply.bulk(&geohash::geohash_text(point_of(score))),
            None => cx.reply.null(),
        }
    }
    Ok(())
}

fn geopos(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let set = cx.data.get_value::<SortedSet>(&key)?;
    cx.reply.array(args.len() - 2);
    for member in args.from_index(2).iter() {
        match set.and_then(|set| set.score(member)) {
            Some(score) => write_point(cx.reply, point_of(score)),
            None => cx.reply.null_array(),
        }
    }
    Ok(())
}
