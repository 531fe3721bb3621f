//! ZRANDMEMBER and ZSCAN: random members, and iteration.

use std::collections::HashSet;

use crate::core::context::Cx;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::READONLY;
use crate::core::spec::key_spec::{ACCESS, RO};
use crate::data::access::KEY;
use crate::data::elements::{
    RandomCount, ScanOptions, scan_position, write_element, write_element_or_null, write_header,
    write_repeated, write_scan,
};
use crate::data::zset::{WITHSCORES, write_member, write_members, zset_row};
use larder_base::num::DoubleText;
use larder_base::rng::Rng;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::value::ValueType;
use larder_store::value::zset::SortedSet;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    zset_row("zrandmember", zrandmember)
        .arity(-2)
        .flags(READONLY)
        .keys(&[KEY.flags(RO | ACCESS)])
        .tips(&["nondeterministic_output"])
        .since("6.2.0")
        .complexity("O(N) where N is the number of members returned.")
        .summary("Returns random members of a sorted set. A negative count allows repetitions.")
        .args(&[
            Arg::key("key", 0),
            Arg::block("options", &[Arg::integer("count"), WITHSCORES]).optional(),
        ])
        .reply(Schema::OneOf(&[
            Schema::BulkOrNull,
            Schema::Array(&Schema::Bulk),
            Schema::Array(&Schema::Tuple(&[Schema::Bulk, Schema::Double])),
        ]))
        .finish(),
    zset_row("zscan", zscan)
        .arity(-3)
        .flags(READONLY)
        .keys(&[KEY.flags(RO | ACCESS)])
        .tips(&["nondeterministic_output"])
        .since("2.8.0")
        .complexity("O(1) for each call, and O(N) for a complete iteration over N members.")
        .summary("Iterates over the members and scores of a sorted set.")
        .args(&[
            Arg::key("key", 0),
            Arg::integer("cursor"),
            Arg::pattern("pattern").token("MATCH").optional(),
            Arg::integer("count").token("COUNT").optional(),
            Arg::flag("noscores", "NOSCORES").optional(),
        ])
        .reply(Schema::Tuple(&[Schema::Bulk, Schema::Array(&Schema::Bulk)]))
        .finish(),
];

fn zrandmember(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if args.len() == 2 {
        return random_member(cx, &args[1]);
    }
    let (count, with_scores) = RandomCount::parse_with_option(args, b"withscores")?;

    let key = cx.data.key(&args[1]);
    let Some(set) = cx.data.get_value::<SortedSet>(&key)? else {
        cx.reply.array(0);
        return Ok(());
    };

    let len = set.len();
    let rng = &mut cx.worker.rng;
    let start = cx.reply.mark();
    match count {
        RandomCount::Distinct(count) if count >= len => {
            write_members(cx.reply, set.iter(), with_scores)
        }
        RandomCount::Distinct(count) => {
            write_header(cx.reply, count, with_scores);
            for number in sample(rng, count, len) {
                if let Some((member, score)) = set.nth_unordered(number) {
                    write_member(cx.reply, member, score, with_scores);
                }
            }
        }
        RandomCount::Repeated(count) => {
            write_header(cx.reply, count, with_scores);
            write_repeated(cx.reply, start, count, |reply| {
                if let Some((member, score)) = set.nth_unordered(rng.below(len as u64) as usize) {
                    write_member(reply, member, score, with_scores);
                }
            })?;
        }
    }
    Ok(())
}

fn random_member(cx: &mut Cx<'_>, key: &[u8]) -> Result<(), Error> {
    let key = cx.data.key(key);
    let set = cx.data.get_value::<SortedSet>(&key)?;
    let chosen =
        set.and_then(|set| set.nth_unordered(cx.worker.rng.below(set.len() as u64) as usize));
    write_element_or_null(cx.reply, chosen.map(|(member, _)| member));
    Ok(())
}

/// Returns `count` different numbers below `len`, in no particular order, with equal probability.
///
/// `count` must not exceed `len`. Memory usage is proportional to `count`.
fn sample(rng: &mut Rng, count: usize, len: usize) -> Vec<usize> {
    let mut seen = HashSet::with_capacity(count);
    let mut chosen = Vec::with_capacity(count);
    // Floyd's algorithm: a repeated number is replaced by the newest one, which cannot have been
    // drawn before.
    for newest in len - count..len {
        let drawn = rng.below(newest as u64 + 1) as usize;
        let number = if seen.insert(drawn) { drawn } else { newest };
        seen.insert(number);
        chosen.push(number);
    }
    chosen
}

fn zscan(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let position = scan_position(cx, &args[2])?;
    let key = cx.data.key(&args[1]);
    let Some(set) = cx.data.get_value::<SortedSet>(&key)? else {
        write_scan(cx.reply, |_| (0, 0));
        return Ok(());
    };

    let options = ScanOptions::parse(args.from_index(3), ValueType::SortedSet)?;
    write_scan(cx.reply, |reply| {
        let mut written = 0;
        let next = set.scan(position, options.count, |member, score| {
            if !options.matches(member) {
                return;
            }
            write_element(reply, member);
            written += 1;
            if !options.no_values {
                reply.bulk(DoubleText::new().format(score));
                written += 1;
            }
        });
        (next, written)
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::sample;
    use larder_base::rng::Rng;
    use std::collections::HashSet;

    #[test]
    fn samples_are_different_and_even() {
        let mut rng = Rng::seeded(5);
        let mut times = [0u32; 10];
        for round in 0..4000 {
            let count = round % 11;
            let chosen = sample(&mut rng, count, 10);
            let different: HashSet<_> = chosen.iter().copied().collect();
            assert_eq!((chosen.len(), different.len()), (count, count));
            for number in &chosen {
                times[*number] += 1;
            }
        }
        let expected = 4000 / 2;
        assert!(
            times.iter().all(|time| time.abs_diff(expected) < 200),
            "{times:?}"
        );
    }
}
