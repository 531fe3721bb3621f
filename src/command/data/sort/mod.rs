//! SORT and SORT_RO: the sorted elements of a list, a set or a sorted set, or the values of keys
//! derived from them.
//!
//! - `pattern`: the patterns of BY and GET
//! - `execution`: sorting, the reply, and STORE
//!
//! Key specs cannot describe the keys of BY and GET patterns, so a request with such a pattern
//! locks all shards (`follows_patterns`). In a cluster, the pattern must ensure that these keys are
//! in the slot of the sorted key. Lookups of these keys count as hits or misses, but not as
//! accesses.
//!
//! ALPHA compares all bytes in every locale. Redis stops at the first NUL byte unless the result is
//! stored.

use crate::core::context::Cx;
use crate::core::options::Options;
use crate::core::spec::arg::Arg;
use crate::core::spec::category::{DANGEROUS, LIST, SET, SORTEDSET};
use crate::core::spec::flags::{DENYOOM, READONLY, WRITE};
use crate::core::spec::key_spec::{ACCESS, KeyFlags, KeySpec, OW, RO, UPDATE};
use crate::core::spec::{CommandGroup, Spec};
use crate::data::elements::{ORDER, REPEATS_MAX};
use crate::data::parse::parse_integer;
use crate::data::sort::pattern::SortPattern;
use larder_base::slot::{Slot, slot_of};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use smallvec::SmallVec;

mod execution;
mod pattern;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec::new("sort", sort)
        .arity(-2)
        .flags(WRITE | DENYOOM)
        .keys(&[SORTED, BY_PATTERN, STORED])
        .key_finder(find_keys)
        .categories_exactly(SET | SORTEDSET | LIST | DANGEROUS)
        .group(CommandGroup::Generic)
        .since("1.0.0")
        .hidden_keys(follows_patterns)
        .complexity("O(N+M*log(M)) where N is the number of elements and M is the number returned.")
        .summary("Sorts the elements of a list, a set or a sorted set, and optionally stores the result.")
        .args(&[
            Arg::key("key", 0),
            BY,
            LIMIT,
            GET,
            ORDER,
            ALPHA,
            Arg::key("destination", 2).token("STORE").optional(),
        ])
        .reply(Schema::OneOf(&[Schema::Integer, ELEMENTS]))
        .finish(),
    Spec::new("sort_ro", sort_ro)
        .arity(-2)
        .flags(READONLY)
        .keys(&[SORTED, BY_PATTERN])
        .key_finder(find_keys)
        .categories_exactly(SET | SORTEDSET | LIST | DANGEROUS)
        .group(CommandGroup::Generic)
        .since("7.0.0")
        .hidden_keys(follows_patterns)
        .complexity("O(N+M*log(M)) where N is the number of elements and M is the number returned.")
        .summary("Returns the sorted elements of a list, a set or a sorted set.")
        .args(&[Arg::key("key", 0), BY, LIMIT, GET, ORDER, ALPHA])
        .reply(ELEMENTS)
        .finish(),
];

const SORTED: KeySpec = KeySpec::at(1).flags(RO | ACCESS);
const BY_PATTERN: KeySpec = KeySpec::unknown().flags(RO | ACCESS).notes(
    "The keys of BY and GET patterns depend on the elements, so they are unknown in advance.",
);
const STORED: KeySpec = KeySpec::unknown()
    .flags(OW | UPDATE)
    .notes("The key of STORE can follow any other option.");

const BY: Arg = Arg::pattern("pattern").token("BY").optional();
const GET: Arg = Arg::pattern("pattern")
    .token("GET")
    .optional()
    .multiple_token();
const LIMIT: Arg = Arg::block(
    "offset_count",
    &[Arg::integer("offset"), Arg::integer("count")],
)
.token("LIMIT")
.optional();
const ALPHA: Arg = Arg::flag("sorting", "ALPHA").optional();
const ELEMENTS: Schema = Schema::Array(&Schema::BulkOrNull);

/// Visits the sorted key and the last STORE key.
fn find_keys(args: Args<'_>, visit: &mut dyn FnMut(usize, KeyFlags)) -> bool {
    let is_sort = args
        .get(0)
        .is_some_and(|name| name.eq_ignore_ascii_case(b"sort"));
    visit(1, RO | ACCESS);
    let mut stored = None;
    let mut at = 2;
    while let Some(option) = args.get(at) {
        if option.eq_ignore_ascii_case(b"limit") {
            at += 2;
        } else if option.eq_ignore_ascii_case(b"by") || option.eq_ignore_ascii_case(b"get") {
            at += 1;
        } else if is_sort && option.eq_ignore_ascii_case(b"store") && at + 1 < args.len() {
            at += 1;
            stored = Some(at);
        }
        at += 1;
    }
    if let Some(at) = stored {
        visit(at, OW | UPDATE);
    }
    true
}

/// Whether a request reads keys of BY or GET patterns, which can be in any shard.
fn follows_patterns(args: Args<'_>) -> bool {
    args.iter()
        .zip(args.from_index(1).iter())
        .skip(2)
        .any(|(option, pattern)| {
            let has_pattern =
                option.eq_ignore_ascii_case(b"by") || option.eq_ignore_ascii_case(b"get");
            has_pattern && pattern.contains(&b'*')
        })
}

const BY_DENIED: Error = Error::Fixed(
    "ERR BY option of SORT denied in Cluster mode when keys formed by the pattern may be in different \
     slots.",
);
const GET_DENIED: Error = Error::Fixed(
    "ERR GET option of SORT denied in Cluster mode when keys formed by the pattern may be in \
     different slots.",
);

/// The arguments of LIMIT. A negative count means all elements.
#[derive(Clone, Copy, Debug)]
struct Limit {
    offset: i64,
    count: i64,
}

struct SortOptions<'a> {
    descending: bool,
    alpha: bool,
    /// Offset and count of LIMIT. A negative count returns all elements.
    limit: Limit,
    /// The pattern that determines the order, instead of the elements.
    by: Option<SortPattern<'a>>,
    /// BY without `*`: the elements stay in the order of the value.
    as_stored: bool,
    /// The patterns whose values are returned instead of each element.
    gets: SmallVec<SortPattern<'a>, 4>,
    store: Option<&'a [u8]>,
}

impl<'a> SortOptions<'a> {
    /// Parses the arguments after the key. `slot` is that of the key in the spread database of a
    /// cluster. `may_store` allows STORE.
    fn parse(words: Args<'a>, slot: Option<Slot>, may_store: bool) -> Result<Self, Error> {
        let mut options = Self {
            descending: false,
            alpha: false,
            limit: Limit {
                offset: 0,
                count: -1,
            },
            by: None,
            as_stored: false,
            gets: SmallVec::new(),
            store: None,
        };

        let mut words = Options::new(words);
        while let Some(name) = words.next_name() {
            match name.as_bytes() {
                b"asc" => options.descending = false,
                b"desc" => options.descending = true,
                b"alpha" => options.alpha = true,
                b"limit" => {
                    let values = words.values(2)?;
                    options.limit.offset = parse_integer(&values[0])?;
                    options.limit.count = parse_integer(&values[1])?;
                }
                b"store" if may_store => options.store = Some(words.value()?),
                b"by" => options.set_by(words.value()?, slot)?,
                b"get" => {
                    let pattern = words.value()?;
                    if pattern != b"#" && !is_of_slot(pattern, slot) {
                        return Err(GET_DENIED);
                    }
                    if options.gets.len() == REPEATS_MAX {
                        return Err(Error::err(format_args!(
                            "SORT has more than {REPEATS_MAX} GET options"
                        )));
                    }
                    options.gets.push(SortPattern::parse(pattern));
                }
                _ => return Err(Error::Syntax),
            }
        }
        Ok(options)
    }

    fn set_by(&mut self, pattern: &'a [u8], slot: Option<Slot>) -> Result<(), Error> {
        if !pattern.contains(&b'*') {
            self.as_stored = true;
        } else if !is_of_slot(pattern, slot) {
            return Err(BY_DENIED);
        }
        self.by = Some(SortPattern::parse(pattern));
        Ok(())
    }
}

/// Whether a pattern matches only keys of one slot. Always true without a slot.
fn is_of_slot(pattern: &[u8], slot: Option<Slot>) -> bool {
    slot.is_none_or(|slot| pattern_slot(pattern) == Some(slot))
}

/// Returns the slot of all keys that match a pattern, if its hash tag, or the whole pattern, has no
/// wildcard.
fn pattern_slot(pattern: &[u8]) -> Option<Slot> {
    let wildcard = pattern.iter().position(|byte| b"*?[\\".contains(byte));
    let open = pattern.iter().position(|&byte| byte == b'{');
    let fixed = &pattern[..wildcard.unwrap_or(pattern.len())];
    match open.and_then(|open| fixed.get(open + 1..)) {
        Some(tag)
            if tag
                .iter()
                .position(|&byte| byte == b'}')
                .is_some_and(|length| length > 0) =>
        {
            Some(slot_of(fixed))
        }
        _ if wildcard.is_none() => Some(slot_of(pattern)),
        _ => None,
    }
}

fn sort(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    parse_and_run(cx, args, true)
}

fn sort_ro(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    parse_and_run(cx, args, false)
}

fn parse_and_run(cx: &mut Cx<'_>, args: Args<'_>, may_store: bool) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let slot = (cx.hub.cluster.is_enabled() && key.slot.is_hash_slot()).then_some(key.slot);
    let options = SortOptions::parse(args.from_index(2), slot, may_store).map_err(|error| {
        let is_about_slots = error == BY_DENIED || error == GET_DENIED;
        if is_about_slots && cx.session.serves_gateway() {
            error.with_hash_tag_hint()
        } else {
            error
        }
    })?;
    execution::run(cx, &key, options)
}

#[cfg(test)]
mod tests {
    use super::{find_keys, pattern_slot};
    use larder_base::slot::slot_of;
    use larder_resp::args::OwnedArgs;

    #[test]
    fn patterns_with_a_fixed_tag_have_a_slot() {
        for (pattern, tag) in [
            ("{a}by*", Some("a")),
            ("x{tag}*->f", Some("tag")),
            ("whole", Some("whole")),
            ("{}*", None),
        ] {
            assert_eq!(
                pattern_slot(pattern.as_bytes()),
                tag.map(|tag| slot_of(tag.as_bytes())),
                "{pattern}"
            );
        }
        for pattern in ["by*", "*{a}", "{a*}", "{a", "?{a}*"] {
            let expected = (!pattern.contains(['*', '?'])).then(|| slot_of(pattern.as_bytes()));
            assert_eq!(pattern_slot(pattern.as_bytes()), expected, "{pattern}");
        }
    }

    #[test]
    fn the_last_store_counts() {
        for (line, expected) in [
            ("sort abc store def", &[1, 3][..]),
            ("sort abc store invalid store stillbad store def", &[1, 7]),
            ("SORT abc BY store LIMIT store store GET store", &[1]),
            ("sort abc store by store def", &[1, 5]),
            ("sort abc store", &[1]),
            ("sort_ro abc store def", &[1]),
        ] {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let args = OwnedArgs::from_slices(&words);
            let mut found = Vec::new();
            assert!(find_keys(args.as_args(), &mut |at, _| found.push(at)));
            assert_eq!(found, expected, "{line}");
        }
    }
}
