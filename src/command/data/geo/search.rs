//! GEOSEARCH and the older GEORADIUS family: members within a circle or a box, optionally sorted by
//! distance or stored.
//!
//! A search visits only the nine cells around the center. Matches borrow their members from the
//! store until the reply is written or the result is stored.

use std::cmp::Ordering;

use crate::core::context::Cx;
use crate::core::options::Options;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, READONLY, WRITE};
use crate::core::spec::key_spec::{ACCESS, KeyFlags, KeySpec, OW, RO, UPDATE};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::data::access::KEY;
use crate::data::elements::{ORDER, write_element};
use crate::data::geo::geohash::{self, GeoPoint};
use crate::data::geo::{
    UNIT, hash_of, parse_point, parse_unit, point_of, write_length, write_point,
};
use crate::data::zset::{parse_number, store_members, to_small_bytes};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_resp::reply_schema::Schema;
use larder_store::value::listpack::Element;
use larder_store::value::small_bytes::SmallBytes;
use larder_store::value::zset::{ScoreBound, ScoreRange, SortedSet, SortedSetRef};

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    reader("geosearch", geosearch)
        .arity(-7)
        .since("6.2.0")
        .summary("Returns the members of a geospatial index within a circle or a box.")
        .history(&[("7.0.0", "Unit names became case-insensitive.")])
        .args(&[Arg::key("key", 0), FROM, BY, ORDER, COUNT, WITHCOORD, WITHDIST, WITHHASH])
        .finish(),
    Spec::new("geosearchstore", geosearchstore)
        .arity(-8)
        .flags(WRITE | DENYOOM)
        .keys(&[KEY.flags(OW | UPDATE), KeySpec::at(2).flags(RO | ACCESS)])
        .group(CommandGroup::Geo)
        .since("6.2.0")
        .complexity(COMPLEXITY)
        .summary(
            "Stores the members of a geospatial index within a circle or a box, and returns their number.",
        )
        .history(&[("7.0.0", "Unit names became case-insensitive.")])
        .args(&[
            Arg::key("destination", 0),
            Arg::key("source", 1),
            FROM,
            BY,
            ORDER,
            COUNT,
            Arg::flag("storedist", "STOREDIST").optional(),
        ])
        .reply(Schema::Integer)
        .finish(),
    radius_writer("georadius", georadius)
        .arity(-6)
        .keys(&[KEY.flags(RO | ACCESS), destination_key("STORE", 6), destination_key("STOREDIST", 6)])
        .deprecated("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` argument")
        .summary("Returns or stores the members within a distance from a point.")
        .args(&[
            Arg::key("key", 0),
            Arg::double("longitude"),
            Arg::double("latitude"),
            Arg::double("radius"),
            UNIT,
            WITHCOORD,
            WITHDIST,
            WITHHASH,
            COUNT,
            ORDER,
            Arg::key("storekey", 1).display("key").token("STORE").optional(),
            Arg::key("storedistkey", 2).display("key").token("STOREDIST").optional(),
        ])
        .finish(),
    reader("georadius_ro", georadius_ro)
        .arity(-6)
        .since("3.2.10")
        .deprecated("6.2.0", "`GEOSEARCH` with the `BYRADIUS` argument")
        .summary("Returns the members within a distance from a point.")
        .history(&[("6.2.0", "Added the `ANY` option of `COUNT`.")])
        .args(&[
            Arg::key("key", 0),
            Arg::double("longitude"),
            Arg::double("latitude"),
            Arg::double("radius"),
            UNIT,
            WITHCOORD,
            WITHDIST,
            WITHHASH,
            COUNT,
            ORDER,
        ])
        .finish(),
    radius_writer("georadiusbymember", georadiusbymember)
        .arity(-5)
        .keys(&[KEY.flags(RO | ACCESS), destination_key("STORE", 5), destination_key("STOREDIST", 5)])
        .deprecated(
            "6.2.0",
            "`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` and `FROMMEMBER` arguments",
        )
        .summary("Returns or stores the members within a distance from another member.")
        .args(&[
            Arg::key("key", 0),
            Arg::string("member"),
            Arg::double("radius"),
            UNIT,
            WITHCOORD,
            WITHDIST,
            WITHHASH,
            COUNT,
            ORDER,
            Arg::key("storekey", 1).display("key").token("STORE").optional(),
            Arg::key("storedistkey", 2).display("key").token("STOREDIST").optional(),
        ])
        .finish(),
    reader("georadiusbymember_ro", georadiusbymember_ro)
        .arity(-5)
        .since("3.2.10")
        .deprecated("6.2.0", "`GEOSEARCH` with the `BYRADIUS` and `FROMMEMBER` arguments")
        .summary("Returns the members within a distance from another member.")
        .args(&[
            Arg::key("key", 0),
            Arg::string("member"),
            Arg::double("radius"),
            UNIT,
            WITHCOORD,
            WITHDIST,
            WITHHASH,
            COUNT,
            ORDER,
        ])
        .finish(),
];

const COMPLEXITY: &str = "O(N+log(M)) where N is the number of members in the cells around the center and M is the total.";
const FROM: Arg = Arg::one_of(
    "from",
    &[
        Arg::string("member").token("FROMMEMBER"),
        Arg::block(
            "fromlonlat",
            &[Arg::double("longitude"), Arg::double("latitude")],
        )
        .token("FROMLONLAT"),
    ],
);
const BY: Arg = Arg::one_of(
    "by",
    &[
        Arg::block("circle", &[Arg::double("radius").token("BYRADIUS"), UNIT]),
        Arg::block(
            "box",
            &[
                Arg::double("width").token("BYBOX"),
                Arg::double("height"),
                UNIT,
            ],
        ),
    ],
);
const COUNT: Arg = Arg::block(
    "count-block",
    &[
        Arg::integer("count").token("COUNT"),
        Arg::flag("any", "ANY").optional(),
    ],
)
.optional();
const WITHCOORD: Arg = Arg::flag("withcoord", "WITHCOORD").optional();
const WITHDIST: Arg = Arg::flag("withdist", "WITHDIST").optional();
const WITHHASH: Arg = Arg::flag("withhash", "WITHHASH").optional();
/// Members, or arrays of a member and the requested details.
const FOUND: Schema = Schema::OneOf(&[
    Schema::Array(&Schema::Bulk),
    Schema::Array(&Schema::Array(&Schema::OneOf(&[
        Schema::Bulk,
        Schema::Integer,
        Schema::Tuple(&[Schema::Double, Schema::Double]),
    ]))),
]);
const FOUND_OR_STORED: Schema = Schema::OneOf(&[FOUND, Schema::Integer]);

/// Starts the row of a search that cannot store its result.
const fn reader(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .flags(READONLY)
        .keys(const { &[KEY.flags(RO | ACCESS)] })
        .group(CommandGroup::Geo)
        .complexity(COMPLEXITY)
        .reply(FOUND)
}

/// Starts the row of a search by radius that may store its result.
const fn radius_writer(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .flags(WRITE | DENYOOM)
        .key_finder(radius_keys)
        .group(CommandGroup::Geo)
        .since("3.2.0")
        .complexity(COMPLEXITY)
        .history(&[
            ("6.2.0", "Added the `ANY` option of `COUNT`."),
            ("7.0.0", "Unit names became case-insensitive."),
        ])
        .reply(FOUND_OR_STORED)
}

const fn destination_key(word: &'static str, start_from: i32) -> KeySpec {
    KeySpec::keyword(word, start_from)
        .find_range(0, 1, 0)
        .flags(OW | UPDATE)
}

/// Visits the key of the index and each destination key. The last destination counts.
fn radius_keys(args: Args<'_>, visit: &mut dyn FnMut(usize, KeyFlags)) -> bool {
    visit(1, RO | ACCESS);
    let mut at = 5;
    while at + 1 < args.len() {
        if args[at].eq_ignore_ascii_case(b"store") || args[at].eq_ignore_ascii_case(b"storedist") {
            at += 1;
            visit(at, OW | UPDATE);
        }
        at += 1;
    }
    true
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GeoCommand {
    Radius { may_store: bool },
    RadiusByMember { may_store: bool },
    Search,
    SearchStore,
}

impl GeoCommand {
    fn is_search(self) -> bool {
        matches!(self, Self::Search | Self::SearchStore)
    }

    fn may_store(self) -> bool {
        matches!(
            self,
            Self::Radius { may_store: true } | Self::RadiusByMember { may_store: true }
        )
    }
}

/// The area of a search, with the unit of the request.
#[derive(Clone, Copy, Debug)]
struct SearchArea {
    region: geohash::GeoRegion,
    unit_metres: f64,
}

/// The option that has given the center of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CenterOption {
    FromMember,
    FromLonLat,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum DistanceOrder {
    #[default]
    None,
    Ascending,
    Descending,
}

/// The parsed arguments of a search.
#[derive(Default)]
struct GeoSearch<'a> {
    /// `None` if the center is a member and the index does not exist.
    center: Option<GeoPoint>,
    area: Option<SearchArea>,
    with_distance: bool,
    with_hash: bool,
    with_coordinates: bool,
    order: DistanceOrder,
    /// 0 returns all members.
    count: usize,
    any: bool,
    store: Option<&'a [u8]>,
    stores_distance: bool,
    center_option: Option<CenterOption>,
}

/// Parses a length, or returns `error`.
fn parse_length(text: &[u8], error: &'static str) -> Result<f64, Error> {
    parse_number(text).ok_or(Error::Fixed(error))
}

fn parse_circle(radius: &[u8], unit_text: &[u8]) -> Result<SearchArea, Error> {
    let radius = parse_length(radius, "ERR need numeric radius")?;
    if radius < 0.0 {
        return Err(Error::Fixed("ERR radius cannot be negative"));
    }
    let unit = parse_unit(unit_text)?;
    Ok(SearchArea {
        region: geohash::GeoRegion::Circle {
            radius: radius * unit,
        },
        unit_metres: unit,
    })
}

fn parse_rectangle(width: &[u8], height: &[u8], unit_text: &[u8]) -> Result<SearchArea, Error> {
    let width = parse_length(width, "ERR need numeric width")?;
    let height = parse_length(height, "ERR need numeric height")?;
    if width < 0.0 || height < 0.0 {
        return Err(Error::Fixed("ERR height or width cannot be negative"));
    }
    let unit = parse_unit(unit_text)?;
    Ok(SearchArea {
        region: geohash::GeoRegion::Box {
            width: width * unit,
            height: height * unit,
        },
        unit_metres: unit,
    })
}

fn member_point(set: SortedSetRef<'_>, member: &[u8]) -> Result<GeoPoint, Error> {
    let score = set
        .score(member)
        .ok_or(Error::Fixed("ERR could not decode requested zset member"))?;
    Ok(point_of(score))
}

impl<'a> GeoSearch<'a> {
    /// Parses a request. `set` is the index, if it exists.
    fn parse(
        args: Args<'a>,
        kind: GeoCommand,
        set: Option<SortedSetRef<'_>>,
    ) -> Result<Self, Error> {
        let mut request = Self::default();

        let options = match kind {
            GeoCommand::Radius { .. } => {
                request.center = Some(parse_point(&args[2], &args[3])?);
                request.area = Some(parse_circle(&args[4], &args[5])?);
                6
            }
            GeoCommand::RadiusByMember { .. } => {
                // If the key does not exist, only the options are checked.
                if let Some(set) = set {
                    request.center = Some(member_point(set, &args[2])?);
                    request.area = Some(parse_circle(&args[3], &args[4])?);
                }
                5
            }
            GeoCommand::Search => 2,
            GeoCommand::SearchStore => {
                request.store = args.get(1);
                3
            }
        };

        request.parse_options(args.from_index(options), kind, set)?;
        request.check(kind, &args[0])?;
        Ok(request)
    }

    fn parse_options(
        &mut self,
        words: Args<'a>,
        kind: GeoCommand,
        set: Option<SortedSetRef<'_>>,
    ) -> Result<(), Error> {
        let mut words = Options::new(words);
        while let Some(name) = words.next_name() {
            match name.as_bytes() {
                b"withdist" => self.with_distance = true,
                b"withhash" => self.with_hash = true,
                b"withcoord" => self.with_coordinates = true,
                b"any" => self.any = true,
                b"asc" => self.order = DistanceOrder::Ascending,
                b"desc" => self.order = DistanceOrder::Descending,
                b"count" => {
                    self.count = usize::try_from(words.integer()?)
                        .ok()
                        .filter(|count| *count > 0)
                        .ok_or(Error::Fixed("ERR COUNT must be > 0"))?;
                }
                name @ (b"store" | b"storedist") if kind.may_store() => {
                    self.store = Some(words.value()?);
                    self.stores_distance = name == b"storedist";
                }
                b"storedist" if kind == GeoCommand::SearchStore => self.stores_distance = true,
                name if kind.is_search() => self.parse_area_option(name, &mut words, set)?,
                _ => return Err(Error::Syntax),
            }
        }
        Ok(())
    }

    /// Parses an option for the center or the area, with its values.
    fn parse_area_option(
        &mut self,
        name: &[u8],
        words: &mut Options<'a>,
        set: Option<SortedSetRef<'_>>,
    ) -> Result<(), Error> {
        // A request has one kind of center and one kind of area. Of repeated options, the last one
        // counts.
        match name {
            b"frommember" if self.center_option != Some(CenterOption::FromLonLat) => {
                let member = words.value()?;
                self.center = set.map(|set| member_point(set, member)).transpose()?;
                self.center_option = Some(CenterOption::FromMember);
            }
            b"fromlonlat" if self.center_option != Some(CenterOption::FromMember) => {
                self.center = Some(parse_point(words.value()?, words.value()?)?);
                self.center_option = Some(CenterOption::FromLonLat);
            }
            b"byradius" if !self.is_box() => {
                self.area = Some(parse_circle(words.value()?, words.value()?)?);
            }
            b"bybox" if self.area.is_none() || self.is_box() => {
                let values = words.values(3)?;
                self.area = Some(parse_rectangle(&values[0], &values[1], &values[2])?);
            }
            _ => return Err(Error::Syntax),
        }
        Ok(())
    }

    fn is_box(&self) -> bool {
        self.area
            .is_some_and(|area| matches!(area.region, geohash::GeoRegion::Box { .. }))
    }

    fn check(&self, kind: GeoCommand, name: &[u8]) -> Result<(), Error> {
        let name = String::from_utf8_lossy(name);
        if self.store.is_some() && (self.with_distance || self.with_hash || self.with_coordinates) {
            let what = if kind.is_search() {
                "GEOSEARCHSTORE"
            } else {
                "STORE option in GEORADIUS"
            };
            return Err(Error::err(format_args!(
                "{what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }

        if kind.is_search() && self.center_option.is_none() {
            return Err(Error::err(format_args!(
                "exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}"
            )));
        }
        if kind.is_search() && self.area.is_none() {
            return Err(Error::err(format_args!(
                "exactly one of BYRADIUS and BYBOX can be specified for {name}"
            )));
        }
        if self.any && self.count == 0 {
            return Err(Error::Fixed("ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }

    /// Returns the matching members in the requested order.
    fn find<'s>(&self, set: Option<SortedSetRef<'s>>) -> Vec<GeoMatch<'s>> {
        let (Some(set), Some(center), Some(area)) = (set, self.center, self.area) else {
            return Vec::new();
        };
        let stop_at = if self.any { self.count } else { usize::MAX };
        let mut found = search(set, center, area, stop_at);
        let by_distance = |a: &GeoMatch<'_>, b: &GeoMatch<'_>| {
            a.distance
                .partial_cmp(&b.distance)
                .unwrap_or(Ordering::Equal)
        };
        match self.order {
            // COUNT without ANY means the nearest members, even if no order is given.
            DistanceOrder::None if self.count == 0 || self.any => {}
            DistanceOrder::None | DistanceOrder::Ascending => found.sort_by(by_distance),
            DistanceOrder::Descending => found.sort_by(|a, b| by_distance(b, a)),
        }
        if self.count > 0 {
            found.truncate(self.count);
        }
        found
    }

    fn write(&self, reply: &mut Reply, found: &[GeoMatch<'_>]) {
        let unit = self.area.map_or(1.0, |area| area.unit_metres);
        let extras = usize::from(self.with_distance)
            + usize::from(self.with_hash)
            + usize::from(self.with_coordinates);
        reply.array(found.len());
        for one in found {
            if extras > 0 {
                reply.array(1 + extras);
            }
            write_element(reply, one.member);
            if self.with_distance {
                write_length(reply, one.distance / unit);
            }
            if self.with_hash {
                reply.integer(hash_of(one.score).cast_signed());
            }
            if self.with_coordinates {
                write_point(reply, one.point);
            }
        }
    }
}

/// A member within the area.
#[derive(Clone, Copy)]
struct GeoMatch<'a> {
    member: Element<'a>,
    score: f64,
    point: GeoPoint,
    /// From the center, in metres.
    distance: f64,
}

/// Returns the members within an area, cell by cell. Stops once `stop_at` are found.
fn search(
    set: SortedSetRef<'_>,
    center: GeoPoint,
    area: SearchArea,
    stop_at: usize,
) -> Vec<GeoMatch<'_>> {
    let mut found = Vec::new();
    for cell in area.region.cells(center) {
        let (first, end) = cell.hashes();
        let range = ScoreRange {
            min: ScoreBound {
                score: first as f64,
                is_exclusive: false,
            },
            max: ScoreBound {
                score: end as f64,
                is_exclusive: true,
            },
        };

        for (member, score) in set.range_of_ranks(set.ranks_by_score(&range), false) {
            let place = point_of(score);
            if let Some(distance) = area.region.distance_inside(center, place) {
                found.push(GeoMatch {
                    member,
                    score,
                    point: place,
                    distance,
                });
                if found.len() >= stop_at {
                    return found;
                }
            }
        }
    }
    found
}

fn geosearch(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    run(cx, args, GeoCommand::Search)
}

fn geosearchstore(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    run(cx, args, GeoCommand::SearchStore)
}

fn georadius(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    run(cx, args, GeoCommand::Radius { may_store: true })
}

fn georadius_ro(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    run(cx, args, GeoCommand::Radius { may_store: false })
}

fn georadiusbymember(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    run(cx, args, GeoCommand::RadiusByMember { may_store: true })
}

fn georadiusbymember_ro(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    run(cx, args, GeoCommand::RadiusByMember { may_store: false })
}

fn run(cx: &mut Cx<'_>, args: Args<'_>, kind: GeoCommand) -> Result<(), Error> {
    let source_at = if kind == GeoCommand::SearchStore {
        2
    } else {
        1
    };
    let key = cx.data.key(&args[source_at]);
    let set = cx.data.get_value::<SortedSet>(&key)?;
    let request = GeoSearch::parse(args, kind, set)?;

    let found = request.find(set);
    let Some(to) = request.store else {
        request.write(cx.reply, &found);
        return Ok(());
    };

    let unit = request.area.map_or(1.0, |area| area.unit_metres);
    let member = |one: &GeoMatch<'_>| {
        let score = if request.stores_distance {
            one.distance / unit
        } else {
            one.score
        };
        (to_small_bytes(one.member), score)
    };
    let members: Vec<(SmallBytes, f64)> = found.iter().map(member).collect();

    // Redis counts every member as a change, and `store_members` counts only one.
    let further = members.len().saturating_sub(1) as u64;
    let to = cx.data.key(to);
    let event = if kind.is_search() {
        "geosearchstore"
    } else {
        "georadiusstore"
    };
    store_members(cx, &to, members, event)?;
    cx.data.dirty += further;
    Ok(())
}
