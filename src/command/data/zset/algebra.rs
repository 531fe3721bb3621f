//! ZUNION, ZINTER, ZDIFF, their STORE variants, and ZINTERCARD: set operations. Unsorted sets can
//! take part, with a score of 1 for each member.
//!
//! The inputs are borrowed from the store, and only the result is copied. The work consists of
//! looking up each member of one input (for a union, of all inputs) in the others.

use std::collections::HashSet;

use hashbrown::HashTable;

use crate::core::context::Cx;
use crate::core::database::Data;
use crate::core::options::Options;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, READONLY, WRITE};
use crate::core::spec::key_spec::{ACCESS, KeySpec, OW, RO, UPDATE};
use crate::core::spec::{Handler, Spec, SpecBuilder};
use crate::data::elements::{check_repeats, write_header};
use crate::data::growth;
use crate::data::parse::{parse_at_least, parse_choice};
use crate::data::zset::{
    MEMBERS, WITHSCORES, parse_number, store_members, to_small_bytes, write_member, zset_row,
};
use larder_base::num::parse_i64;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::value::ValueRef;
use larder_store::value::hash_table::element_hash;
use larder_store::value::listpack::Element;
use larder_store::value::set::SetRef;
use larder_store::value::small_bytes::SmallBytes;
use larder_store::value::zset::{SortedSetRef, sort};

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    returning("zunion", zunion)
        .complexity(UNION_COMPLEXITY)
        .summary("Returns the union of sorted sets.")
        .args(&[NUMKEYS, Arg::key("key", 0).multiple(), WEIGHTS, AGGREGATE, WITHSCORES])
        .finish(),
    storing("zunionstore", zunionstore)
        .since("2.0.0")
        .complexity(UNION_COMPLEXITY)
        .summary("Stores the union of sorted sets in a key and returns its size.")
        .args(&[Arg::key("destination", 0), NUMKEYS, Arg::key("key", 1).multiple(), WEIGHTS, AGGREGATE])
        .finish(),
    returning("zinter", zinter)
        .complexity(INTER_COMPLEXITY)
        .summary("Returns the intersection of sorted sets.")
        .args(&[NUMKEYS, Arg::key("key", 0).multiple(), WEIGHTS, AGGREGATE, WITHSCORES])
        .finish(),
    storing("zinterstore", zinterstore)
        .since("2.0.0")
        .complexity(INTER_COMPLEXITY)
        .summary("Stores the intersection of sorted sets in a key and returns its size.")
        .args(&[Arg::key("destination", 0), NUMKEYS, Arg::key("key", 1).multiple(), WEIGHTS, AGGREGATE])
        .finish(),
    zset_row("zintercard", zintercard)
        .arity(-3)
        .flags(READONLY)
        .keys(&[SOURCES])
        .since("7.0.0")
        .complexity("O(N*K) where N is the size of the smallest set and K is the number of sets.")
        .summary("Returns the size of the intersection of sorted sets, up to a limit.")
        .args(&[NUMKEYS, Arg::key("key", 0).multiple(), Arg::integer("limit").token("LIMIT").optional()])
        .reply(Schema::Integer)
        .finish(),
    returning("zdiff", zdiff)
        .complexity(DIFF_COMPLEXITY)
        .summary("Returns the difference of the first sorted set and the others.")
        .args(&[NUMKEYS, Arg::key("key", 0).multiple(), WITHSCORES])
        .finish(),
    storing("zdiffstore", zdiffstore)
        .since("6.2.0")
        .complexity(DIFF_COMPLEXITY)
        .summary(
            "Stores the difference of the first sorted set and the others in a key, and returns its size.",
        )
        .args(&[Arg::key("destination", 0), NUMKEYS, Arg::key("key", 1).multiple()])
        .finish(),
];

const SOURCES: KeySpec = KeySpec::key_num(1, 0, 1, 1).flags(RO | ACCESS);
const STORED_SOURCES: KeySpec = KeySpec::key_num(2, 0, 1, 1).flags(RO | ACCESS);
const DESTINATION: KeySpec = KeySpec::at(1).flags(OW | UPDATE);
const UNION_COMPLEXITY: &str =
    "O(N+M*log(M)) where N is the total size of the sets and M is the size of the result.";
const INTER_COMPLEXITY: &str =
    "O(N*K+M*log(M)) with N members in the smallest of K sets and M in the result.";
const DIFF_COMPLEXITY: &str =
    "O(N*K+M*log(M)) with N members in the first of K sets and M in the result.";
const NUMKEYS: Arg = Arg::integer("numkeys");
const WEIGHTS: Arg = Arg::double("weight").token("WEIGHTS").multiple().optional();
const AGGREGATE: Arg = Arg::one_of(
    "aggregate",
    &[
        Arg::flag("sum", "SUM"),
        Arg::flag("min", "MIN"),
        Arg::flag("max", "MAX"),
    ],
)
.token("AGGREGATE")
.optional();

/// Starts the row of an operation that returns its result.
const fn returning(name: &'static str, handler: Handler) -> SpecBuilder {
    zset_row(name, handler)
        .arity(-3)
        .flags(READONLY)
        .keys(&[SOURCES])
        .since("6.2.0")
        .reply(MEMBERS)
}

/// Starts the row of an operation that stores its result.
const fn storing(name: &'static str, handler: Handler) -> SpecBuilder {
    zset_row(name, handler)
        .arity(-4)
        .flags(WRITE | DENYOOM)
        .keys(&[DESTINATION, STORED_SOURCES])
        .reply(Schema::Integer)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ZsetOperation {
    Union,
    Inter,
    Diff,
}

/// How the scores of a member in several sets are combined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Aggregate {
    #[default]
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn parse(word: &[u8]) -> Result<Self, Error> {
        let names = [("sum", Self::Sum), ("min", Self::Min), ("max", Self::Max)];
        parse_choice(word, &names).ok_or(Error::Syntax)
    }

    fn combine(self, score: f64, other: f64) -> f64 {
        match self {
            Self::Sum => nan_to_zero(score + other),
            Self::Min if other < score => other,
            Self::Max if other > score => other,
            Self::Min | Self::Max => score,
        }
    }
}

/// As in Redis, a sum of opposite infinities counts as 0, and so does an infinity with the
/// weight 0.
fn nan_to_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// The use of the result, which determines the valid options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResultKind {
    Returns,
    Stores,
    Counts,
}

/// The options after the keys.
#[derive(Clone, Debug, Default, PartialEq)]
struct AlgebraOptions {
    weights: Option<Vec<f64>>,
    aggregate: Aggregate,
    with_scores: bool,
    /// 0 for no limit.
    limit: usize,
}

impl AlgebraOptions {
    fn parse(
        words: Args<'_>,
        key_count: usize,
        operation: ZsetOperation,
        kind: ResultKind,
    ) -> Result<Self, Error> {
        let mut options = Self::default();
        let joins = operation != ZsetOperation::Diff && kind != ResultKind::Counts;

        let mut words = Options::new(words);
        while let Some(name) = words.next_name() {
            match name.as_bytes() {
                b"weights" if joins => {
                    let weights = words.values(key_count)?.iter().map(parse_number);
                    let weights: Option<Vec<f64>> = weights.collect();
                    options.weights =
                        Some(weights.ok_or(Error::Fixed("ERR weight value is not a float"))?);
                }
                b"aggregate" if joins => options.aggregate = Aggregate::parse(words.value()?)?,
                b"withscores" if kind == ResultKind::Returns => options.with_scores = true,
                b"limit" if kind == ResultKind::Counts => {
                    let negative = Error::Fixed("ERR LIMIT can't be negative");
                    options.limit = parse_at_least(words.value()?, 0, negative)?;
                }
                _ => return Err(Error::Syntax),
            }
        }
        Ok(options)
    }
}

/// An input of the operation.
#[derive(Clone, Copy)]
struct WeightedInput<'a> {
    members: InputMembers<'a>,
    weight: f64,
}

#[derive(Clone, Copy)]
enum InputMembers<'a> {
    None,
    Sorted(SortedSetRef<'a>),
    Unsorted(SetRef<'a>),
}

impl InputMembers<'_> {
    fn len(&self) -> usize {
        match self {
            Self::None => 0,
            Self::Sorted(set) => set.len(),
            Self::Unsorted(set) => set.len(),
        }
    }

    fn score(&self, member: Element<'_>) -> Option<f64> {
        member.with_bytes(|bytes| match self {
            Self::None => None,
            Self::Sorted(set) => set.score(bytes),
            Self::Unsorted(set) => set.contains(bytes).then_some(1.0),
        })
    }

    /// Calls `visit` with members and scores until it returns false.
    fn visit(&self, mut visit: impl FnMut(Element<'_>, f64) -> bool) {
        match self {
            Self::None => {}
            Self::Sorted(set) => {
                for (member, score) in set.iter() {
                    if !visit(member, score) {
                        break;
                    }
                }
            }
            Self::Unsorted(set) => {
                for member in set.iter() {
                    if !visit(member, 1.0) {
                        break;
                    }
                }
            }
        }
    }
}

/// Looks up the keys, which counts as an access. A value of another type is an error before any
/// other.
fn look_up(cx: &mut Cx<'_>, keys: &[&[u8]]) -> Result<(), Error> {
    check_repeats(keys.iter().copied())?;
    for name in keys {
        let key = cx.data.key(name);
        if let Some(found) = cx.data.get(&key) {
            match cx.data.db(&key).collection(found) {
                Some(ValueRef::SortedSet(_) | ValueRef::Set(_)) => {}
                _ => return Err(Error::WrongType),
            }
        }
    }
    Ok(())
}

/// Borrows the sets of keys that were looked up before.
fn inputs<'d>(
    data: &'d Data<'_>,
    keys: &[&[u8]],
    weights: Option<&[f64]>,
) -> Vec<WeightedInput<'d>> {
    let members = |name: &[u8]| {
        let key = data.key(name);
        let db = data.existing_db(&key)?;
        let found = db.peek_live(&key, data.now_ms())?;
        match db.collection(found)? {
            ValueRef::SortedSet(set) => Some(InputMembers::Sorted(set)),
            ValueRef::Set(set) => Some(InputMembers::Unsorted(set)),
            _ => None,
        }
    };

    let weight = |position| {
        weights
            .and_then(|weights| weights.get(position))
            .copied()
            .unwrap_or(1.0)
    };

    let inputs = keys
        .iter()
        .enumerate()
        .map(|(position, name)| WeightedInput {
            members: members(name).unwrap_or(InputMembers::None),
            weight: weight(position),
        });
    inputs.collect()
}

/// Memory of a member of the result while it is built, beside a long text.
const MEMBER_BYTES: usize = 96;

/// Returns the members of all inputs, or more than `max` of them. Scores are combined in the order
/// of the inputs.
fn union(inputs: &[WeightedInput<'_>], aggregate: Aggregate, max: usize) -> Vec<(SmallBytes, f64)> {
    let mut result: Vec<(SmallBytes, f64)> = Vec::new();
    let mut index: HashTable<usize> = HashTable::new();
    for input in inputs {
        input.members.visit(|member, score| {
            let score = nan_to_zero(input.weight * score);
            let text = to_small_bytes(member);
            let hash = element_hash(&text);
            match index.find(hash, |at| result[*at].0 == text) {
                Some(at) => result[*at].1 = aggregate.combine(result[*at].1, score),
                None => {
                    index.insert_unique(hash, result.len(), |at| element_hash(&result[*at].0));
                    result.push((text, score));
                }
            }
            result.len() <= max
        });
    }
    result
}

/// Calls `visit` with the members of the intersection until it returns false. The first input must
/// be the smallest.
fn inter(
    inputs: &[WeightedInput<'_>],
    aggregate: Aggregate,
    mut visit: impl FnMut(Element<'_>, f64) -> bool,
) {
    let Some((first, others)) = inputs.split_first() else {
        return;
    };
    first.members.visit(|member, score| {
        let mut joined = nan_to_zero(first.weight * score);
        for other in others {
            let Some(score) = other.members.score(member) else {
                return true;
            };
            joined = aggregate.combine(joined, other.weight * score);
        }
        visit(member, joined)
    });
}

/// ZDIFF copies an input that is this many times smaller than the first one.
const SMALL_INPUT_DIVISOR: usize = 8;

/// Returns the members of the first input that are in no other input, or more than `max` of them.
fn diff(inputs: &[WeightedInput<'_>], max: usize) -> Vec<(SmallBytes, f64)> {
    let mut result = Vec::new();
    let Some((first, others)) = inputs.split_first() else {
        return result;
    };

    // Asking a small input about each member of a large one would be quadratic in all.
    let (small, large): (Vec<&WeightedInput<'_>>, Vec<_>) = others
        .iter()
        .partition(|other| other.members.len() < first.members.len() / SMALL_INPUT_DIVISOR);
    let mut excluded: HashSet<Vec<u8>> = HashSet::new();
    for input in small {
        input.members.visit(|member, _| {
            excluded.insert(member.with_bytes(|bytes| bytes.to_vec()));
            true
        });
    }

    first.members.visit(|member, score| {
        let is_excluded = member.with_bytes(|bytes| excluded.contains(bytes));
        if !is_excluded
            && large
                .iter()
                .all(|other| other.members.score(member).is_none())
        {
            result.push((to_small_bytes(member), score));
        }
        result.len() <= max
    });
    result
}

/// Parses the number of keys at index `at`. Returns the keys and the arguments after them.
fn parse_keys<'a>(
    args: Args<'a>,
    at: usize,
    command: &str,
) -> Result<(Vec<&'a [u8]>, Args<'a>), Error> {
    let count = parse_i64(args.get(at).unwrap_or_default()).ok_or(Error::NotAnInteger)?;
    if count < 1 {
        return Err(Error::Custom(format!(
            "ERR at least 1 input key is needed for '{command}' command"
        )));
    }
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let remaining = args.from_index(at + 1);
    if count > remaining.len() {
        return Err(Error::Syntax);
    }
    Ok((
        remaining.iter().take(count).collect(),
        remaining.from_index(count),
    ))
}

/// Computes the result for the keys from index `at` on.
fn combine(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    at: usize,
    operation: ZsetOperation,
    kind: ResultKind,
) -> Result<(Vec<(SmallBytes, f64)>, AlgebraOptions), Error> {
    let (keys, words) = parse_keys(args, at, &cx.command.full_name)?;
    look_up(cx, &keys)?;
    let options = AlgebraOptions::parse(words, keys.len(), operation, kind)?;

    let mut inputs = inputs(&cx.data, &keys, options.weights.as_deref());
    if operation != ZsetOperation::Diff {
        inputs.sort_by_key(|input| input.members.len());
    }

    let max = growth::room_bytes(cx) / MEMBER_BYTES;
    let members = match operation {
        ZsetOperation::Diff => diff(&inputs, max),
        ZsetOperation::Union => union(&inputs, options.aggregate, max),
        _ => {
            let mut members = Vec::new();
            inter(&inputs, options.aggregate, |member, score| {
                members.push((to_small_bytes(member), score));
                members.len() <= max
            });
            members
        }
    };

    if members.len() > max {
        return Err(growth::NO_ROOM_TO_WORK);
    }
    Ok((members, options))
}

fn zunion(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_members(cx, args, ZsetOperation::Union)
}

fn zinter(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_members(cx, args, ZsetOperation::Inter)
}

fn zdiff(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reply_members(cx, args, ZsetOperation::Diff)
}

fn reply_members(cx: &mut Cx<'_>, args: Args<'_>, operation: ZsetOperation) -> Result<(), Error> {
    let (mut members, options) = combine(cx, args, 1, operation, ResultKind::Returns)?;
    sort(&mut members);
    write_header(cx.reply, members.len(), options.with_scores);
    for (member, score) in &members {
        write_member(
            cx.reply,
            Element::Bytes(member),
            *score,
            options.with_scores,
        );
    }
    Ok(())
}

fn zunionstore(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    store(cx, args, ZsetOperation::Union, "zunionstore")
}

fn zinterstore(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    store(cx, args, ZsetOperation::Inter, "zinterstore")
}

fn zdiffstore(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    store(cx, args, ZsetOperation::Diff, "zdiffstore")
}

fn store(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    operation: ZsetOperation,
    event: &'static str,
) -> Result<(), Error> {
    let (members, _) = combine(cx, args, 2, operation, ResultKind::Stores)?;
    let to = cx.data.key(&args[1]);
    store_members(cx, &to, members, event)
}

fn zintercard(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let (keys, words) = parse_keys(args, 1, &cx.command.full_name)?;
    look_up(cx, &keys)?;
    let options =
        AlgebraOptions::parse(words, keys.len(), ZsetOperation::Inter, ResultKind::Counts)?;
    let mut inputs = inputs(&cx.data, &keys, None);
    inputs.sort_by_key(|input| input.members.len());
    let mut count = 0;
    inter(&inputs, options.aggregate, |_, _| {
        count += 1;
        count != options.limit
    });
    cx.reply.integer(count as i64);
    Ok(())
}
