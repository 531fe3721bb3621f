//! GEOADD: adds members with their coordinates.

use smallvec::SmallVec;

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, WRITE};
use crate::core::spec::key_spec::{RW, UPDATE};
use crate::core::spec::{CommandGroup, Spec};
use crate::data::access::KEY;
use crate::data::geo::geohash;
use crate::data::geo::parse_point;
use crate::data::zset::add::add_members;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::value::zset::AddOptions;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::new("geoadd", geoadd)
    .arity(-5)
    .flags(WRITE | DENYOOM)
    .keys(&[KEY.flags(RW | UPDATE)])
    .group(CommandGroup::Geo)
    .since("3.2.0")
    .complexity("O(log(N)) for each member added, where N is the size of the sorted set.")
    .summary("Adds members with their coordinates to a geospatial index, or moves existing ones.")
    .history(&[("6.2.0", "Added the `CH`, `NX` and `XX` options.")])
    .args(&[
        Arg::key("key", 0),
        Arg::one_of("condition", &[Arg::flag("nx", "NX"), Arg::flag("xx", "XX")])
            .optional()
            .since("6.2.0"),
        Arg::flag("change", "CH").optional().since("6.2.0"),
        Arg::block(
            "data",
            &[
                Arg::double("longitude"),
                Arg::double("latitude"),
                Arg::string("member"),
            ],
        )
        .multiple(),
    ])
    .reply(Schema::Integer)
    .finish()];

fn geoadd(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let mut options = AddOptions::default();
    let mut counts_changes = false;
    let mut first = 2;
    while let Some(word) = args.get(first) {
        if word.eq_ignore_ascii_case(b"nx") {
            options.nx = true;
        } else if word.eq_ignore_ascii_case(b"xx") {
            options.xx = true;
        } else if word.eq_ignore_ascii_case(b"ch") {
            counts_changes = true;
        } else {
            break;
        }
        first += 1;
    }
    let places = args.from_index(first);
    if places.is_empty() || !places.len().is_multiple_of(3) || options.nx && options.xx {
        return Err(Error::Syntax);
    }
    let mut members: SmallVec<(f64, &[u8]), 8> = SmallVec::new();
    for at in (0..places.len()).step_by(3) {
        let place = parse_point(&places[at], &places[at + 1])?;
        members.push((
            geohash::hash(place) as f64,
            places.get(at + 2).unwrap_or_default(),
        ));
    }
    let outcome = add_members(cx, &args[1], members.into_iter(), options)?;
    cx.reply.integer(outcome.count(counts_changes));
    Ok(())
}
