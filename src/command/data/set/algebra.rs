//! SINTER, SUNION, SDIFF, their STORE variants, and SINTERCARD: set operations.
//!
//! All keys are looked up and their types checked first, even if a missing key already decides the
//! result. An intersection is written to the reply member by member. A union or difference is
//! computed before it is written.

use smallvec::SmallVec;

use crate::core::context::Cx;
use crate::core::database::Data;
use crate::core::options::Options;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, READONLY, WRITE};
use crate::core::spec::key_spec::{ACCESS, KeySpec, OW, RO, UPDATE};
use crate::core::spec::{Handler, Spec, SpecBuilder};
use crate::data::elements::{check_repeats, write_element};
use crate::data::parse::parse_at_least;
use crate::data::set::set_row;
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::key::Key;
use larder_store::value::listpack::Element;
use larder_store::value::set::{Set, SetRef};
use larder_store::value::{Collection, Thresholds, Typed};

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    read_spec("sinter", sinter)
        .complexity(INTER_COMPLEXITY)
        .summary("Returns the intersection of sets.")
        .finish(),
    storing("sinterstore", sinterstore)
        .complexity(INTER_COMPLEXITY)
        .summary("Stores the intersection of sets in a key and returns its size.")
        .finish(),
    set_row("sintercard", sintercard)
        .arity(-3)
        .flags(READONLY)
        .keys(&[KeySpec::key_num(1, 0, 1, 1).flags(RO | ACCESS)])
        .since("7.0.0")
        .complexity(INTER_COMPLEXITY)
        .summary("Returns the size of the intersection of sets, up to a limit.")
        .args(&[
            Arg::integer("numkeys"),
            Arg::key("key", 0).multiple(),
            Arg::integer("limit").token("LIMIT").optional(),
        ])
        .reply(Schema::Integer)
        .finish(),
    read_spec("sunion", sunion)
        .complexity("O(N) where N is the number of members in all sets.")
        .summary("Returns the union of sets.")
        .finish(),
    storing("sunionstore", sunionstore)
        .complexity("O(N) where N is the number of members in all sets.")
        .summary("Stores the union of sets in a key and returns its size.")
        .finish(),
    read_spec("sdiff", sdiff)
        .complexity("O(N) where N is the number of members in all sets.")
        .summary("Returns the difference of the first set and the others.")
        .finish(),
    storing("sdiffstore", sdiffstore)
        .complexity("O(N) where N is the number of members in all sets.")
        .summary(
            "Stores the difference of the first set and the others in a key, and returns its size.",
        )
        .finish(),
];

const INTER_COMPLEXITY: &str =
    "O(N*M) where N is the number of members of the smallest set and M is the number of sets.";
const SOURCES: KeySpec = KeySpec::range(2, -1, 1).flags(RO | ACCESS);
const READ_KEYS: &[KeySpec] = &[KeySpec::range(1, -1, 1).flags(RO | ACCESS)];
const STORE_KEYS: &[KeySpec] = &[KeySpec::at(1).flags(OW | UPDATE), SOURCES];
const READ_ARGS: &[Arg] = &[Arg::key("key", 0).multiple()];
const STORE_ARGS: &[Arg] = &[Arg::key("destination", 0), Arg::key("key", 1).multiple()];

const fn read_spec(name: &'static str, handler: Handler) -> SpecBuilder {
    set_row(name, handler)
        .arity(-2)
        .flags(READONLY)
        .keys(READ_KEYS)
        .tips(&["nondeterministic_output_order"])
        .since("1.0.0")
        .args(READ_ARGS)
        .reply(Schema::Set(&Schema::Bulk))
}

const fn storing(name: &'static str, handler: Handler) -> SpecBuilder {
    set_row(name, handler)
        .arity(-3)
        .flags(WRITE | DENYOOM)
        .keys(STORE_KEYS)
        .since("1.0.0")
        .args(STORE_ARGS)
        .reply(Schema::Integer)
}

/// Sets of a request that need no allocation.
const SETS_INLINE: usize = 8;

type SetKeys<'k> = SmallVec<Key<'k>, SETS_INLINE>;
/// The sets of a request in its order, `None` for a missing key.
type SetRefs<'a> = SmallVec<Option<SetRef<'a>>, SETS_INLINE>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SetOperation {
    Intersect,
    Unite,
    Subtract,
}

/// Looks up all keys, which may remove expired ones. Each lookup counts as a hit or miss.
fn look_up<'k>(
    cx: &mut Cx<'_>,
    names: impl Iterator<Item = &'k [u8]>,
) -> Result<SetKeys<'k>, Error> {
    let mut keys = SetKeys::new();
    for name in names {
        let key = cx.data.key(name);
        cx.data.get_value::<Set>(&key)?;
        keys.push(key);
    }
    check_repeats(keys.iter().map(|key| key.bytes))?;
    Ok(keys)
}

fn peek_sets<'a>(data: &'a Data<'_>, keys: &[Key<'_>]) -> Result<SetRefs<'a>, Error> {
    keys.iter().map(|key| data.peek_value::<Set>(key)).collect()
}

/// Passes the members of the intersection to `emit`, until it returns false.
fn intersect<'a>(sets: &SetRefs<'a>, mut emit: impl FnMut(Element<'a>) -> bool) {
    let mut all: SmallVec<SetRef<'a>, SETS_INLINE> = SmallVec::new();
    for set in sets {
        let Some(set) = set else { return };
        all.push(*set);
    }
    // Iterates over the smallest set and tests the next smallest first, because it excludes most
    // members.
    all.sort_by_key(|set| set.len());
    let Some((first, others)) = all.split_first() else {
        return;
    };
    for member in first.iter() {
        if others.iter().all(|set| set.contains_element(member)) && !emit(member) {
            return;
        }
    }
}

fn unite(sets: &SetRefs<'_>, thresholds: &Thresholds) -> Set {
    let mut result = Set::new();
    for set in sets.iter().flatten() {
        for member in set.iter() {
            result.add_element(member, thresholds);
        }
    }
    result
}

/// Returns the members of the first set that are in no other set. Chooses the method that visits
/// fewer members.
fn subtract(sets: &SetRefs<'_>, thresholds: &Thresholds) -> Set {
    let mut result = Set::new();
    let Some((Some(first), others)) = sets.split_first() else {
        return result;
    };
    let others = || others.iter().flatten();
    let looked_up = first.len() * (others().count() + 1) / 2;
    let copied = first.len() + others().map(|set| set.len()).sum::<usize>();
    if looked_up <= copied {
        for member in first
            .iter()
            .filter(|member| !others().any(|set| set.contains_element(*member)))
        {
            result.add_element(member, thresholds);
        }
        return result;
    }
    for member in first.iter() {
        result.add_element(member, thresholds);
    }
    for set in others() {
        for member in set.iter() {
            member.with_bytes(|member| result.remove(member));
        }
        if result.is_empty() {
            break;
        }
    }
    result
}

fn sinter(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let keys = look_up(cx, args.from_index(1).iter())?;
    let sets = peek_sets(&cx.data, &keys)?;
    let mark = cx.reply.mark();
    let mut count = 0;
    intersect(&sets, |member| {
        write_element(cx.reply, member);
        count += 1;
        true
    });
    cx.reply.close_set(mark, count);
    Ok(())
}

fn sunion(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_with(cx, args, SetOperation::Unite)
}

fn sdiff(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_with(cx, args, SetOperation::Subtract)
}

fn sinterstore(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    store(cx, args, SetOperation::Intersect, "sinterstore")
}

fn sunionstore(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    store(cx, args, SetOperation::Unite, "sunionstore")
}

fn sdiffstore(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    store(cx, args, SetOperation::Subtract, "sdiffstore")
}

fn compute(sets: &SetRefs<'_>, operation: SetOperation, thresholds: &Thresholds) -> Set {
    match operation {
        SetOperation::Unite => unite(sets, thresholds),
        SetOperation::Subtract => subtract(sets, thresholds),
        SetOperation::Intersect => {
            let mut result = Set::new();
            intersect(sets, |member| {
                result.add_element(member, thresholds);
                true
            });
            result
        }
    }
}

fn reply_with(cx: &mut Cx<'_>, args: Args<'_>, operation: SetOperation) -> Result<(), Error> {
    let keys = look_up(cx, args.from_index(1).iter())?;
    let thresholds = cx.thresholds();
    let sets = peek_sets(&cx.data, &keys)?;
    let result = compute(&sets, operation, &thresholds);
    let result = result.as_ref();
    cx.reply.set(result.len());
    for member in result.iter() {
        write_element(cx.reply, member);
    }
    Ok(())
}

fn store(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    operation: SetOperation,
    event: &'static str,
) -> Result<(), Error> {
    let keys = look_up(cx, args.from_index(2).iter())?;
    let thresholds = cx.thresholds();
    let mut result = compute(&peek_sets(&cx.data, &keys)?, operation, &thresholds);
    let key = cx.data.key(&args[1]);
    let count = result.as_ref().len();
    result.restore_intset(&thresholds);
    cx.store_result(
        &key,
        (count > 0).then(|| result.into_value()),
        EventClass::Set,
        event,
    )?;
    cx.reply.integer(count as i64);
    Ok(())
}

fn sintercard(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let numkeys = parse_at_least(&args[1], 1, Error::NumkeysNotPositive)?;
    if numkeys > args.len() - 2 {
        return Err(Error::Fixed(
            "ERR Number of keys can't be greater than number of args",
        ));
    }
    let mut limit = 0;
    let mut options = Options::new(args.from_index(2 + numkeys));
    while let Some(name) = options.next_name() {
        if name.as_bytes() != b"limit" {
            return Err(Error::Syntax);
        }
        let negative = Error::Fixed("ERR LIMIT can't be negative");
        limit = parse_at_least(options.value()?, 0, negative)?;
    }
    let keys = look_up(cx, args.from_index(2).iter().take(numkeys))?;
    let sets = peek_sets(&cx.data, &keys)?;
    let mut count = 0;
    intersect(&sets, |_| {
        count += 1;
        count != limit
    });
    cx.reply.integer(count as i64);
    Ok(())
}
