//! ZADD and ZINCRBY: members and their scores.

use smallvec::SmallVec;

use crate::core::context::Cx;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, FAST, WRITE};
use crate::core::spec::key_spec::{ACCESS, RW, UPDATE};
use crate::data::access::{CreateMissing, KEY};
use crate::data::zset::{parse_number, zset_row};
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::collections::EditOutcome;
use larder_store::value::zset::{AddOptions, SortedSet, ZaddOutcome};

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    zset_row("zadd", zadd)
        .arity(-4)
        .flags(WRITE | DENYOOM | FAST)
        .keys(&[KEY.flags(RW | UPDATE)])
        .since("1.2.0")
        .complexity("O(log(N)) for each member added, where N is the size of the sorted set.")
        .summary(
            "Adds members to a sorted set, or updates their scores. Creates the key if necessary.",
        )
        .history(&[
            ("2.4.0", "Added support for several members."),
            ("3.0.2", "Added the `XX`, `NX`, `CH` and `INCR` options."),
            ("6.2.0", "Added the `GT` and `LT` options."),
        ])
        .args(&[
            Arg::key("key", 0),
            Arg::one_of("condition", &[Arg::flag("nx", "NX"), Arg::flag("xx", "XX")])
                .optional()
                .since("3.0.2"),
            Arg::one_of(
                "comparison",
                &[Arg::flag("gt", "GT"), Arg::flag("lt", "LT")],
            )
            .optional()
            .since("6.2.0"),
            Arg::flag("change", "CH").optional().since("3.0.2"),
            Arg::flag("increment", "INCR").optional().since("3.0.2"),
            Arg::block("data", &[Arg::double("score"), Arg::string("member")]).multiple(),
        ])
        .reply(Schema::OneOf(&[Schema::Integer, Schema::DoubleOrNull]))
        .finish(),
    zset_row("zincrby", zincrby)
        .arity(4)
        .flags(WRITE | DENYOOM | FAST)
        .keys(&[KEY.flags(RW | ACCESS | UPDATE)])
        .since("1.2.0")
        .complexity("O(log(N)) where N is the size of the sorted set.")
        .summary("Increments the score of a member in a sorted set. A missing member counts as 0.")
        .args(&[
            Arg::key("key", 0),
            Arg::double("increment"),
            Arg::string("member"),
        ])
        .reply(Schema::DoubleOrNull)
        .finish(),
];

fn zadd(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    add(cx, args, AddOptions::default())
}

fn zincrby(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    add(
        cx,
        args,
        AddOptions {
            incr: true,
            ..AddOptions::default()
        },
    )
}

/// Parses the options before the first score. Returns them, whether CH is among them, and the index
/// of the score.
fn parse_options(args: Args<'_>, mut options: AddOptions) -> (AddOptions, bool, usize) {
    let mut at = 2;
    let mut counts_changes = false;
    while let Some(word) = args.get(at) {
        let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
        if is(b"nx") {
            options.nx = true;
        } else if is(b"xx") {
            options.xx = true;
        } else if is(b"ch") {
            counts_changes = true;
        } else if is(b"incr") {
            options.incr = true;
        } else if is(b"gt") {
            options.gt = true;
        } else if is(b"lt") {
            options.lt = true;
        } else {
            break;
        }
        at += 1;
    }
    (options, counts_changes, at)
}

fn add(cx: &mut Cx<'_>, args: Args<'_>, preset: AddOptions) -> Result<(), Error> {
    let (options, counts_changes, first) = parse_options(args, preset);
    let pairs = args.from_index(first);
    if pairs.is_empty() || !pairs.len().is_multiple_of(2) {
        return Err(Error::Syntax);
    }
    check(options, pairs.len() / 2)?;

    let scores = pairs
        .iter()
        .step_by(2)
        .map(|text| parse_number(text).ok_or(Error::NotAFloat));
    let scores = scores.collect::<Result<SmallVec<f64, 8>, Error>>()?;

    let members = pairs.iter().skip(1).step_by(2);
    let outcome = add_members(cx, &args[1], scores.iter().copied().zip(members), options)?;

    if options.incr {
        match outcome.last {
            ZaddOutcome::New(score)
            | ZaddOutcome::Updated(score)
            | ZaddOutcome::Unchanged(score) => cx.reply.double(score),
            ZaddOutcome::Skipped | ZaddOutcome::NotANumber => cx.reply.null(),
        }
    } else {
        cx.reply.integer(outcome.count(counts_changes));
    }
    Ok(())
}

fn check(options: AddOptions, pairs: usize) -> Result<(), Error> {
    let AddOptions {
        nx,
        xx,
        gt,
        lt,
        incr,
    } = options;
    if nx && xx {
        return Err(Error::Fixed(
            "ERR XX and NX options at the same time are not compatible",
        ));
    }
    if nx && (gt || lt) || gt && lt {
        return Err(Error::Fixed(
            "ERR GT, LT, and/or NX options at the same time are not compatible",
        ));
    }
    if incr && pairs > 1 {
        return Err(Error::Fixed(
            "ERR INCR option supports a single increment-element pair",
        ));
    }
    Ok(())
}

/// The result of adding members.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AddedMembers {
    /// Number of new members.
    added: i64,
    /// Number of members with a changed score.
    updated: i64,
    last: ZaddOutcome,
}

impl AddedMembers {
    const NONE: Self = Self {
        added: 0,
        updated: 0,
        last: ZaddOutcome::Skipped,
    };

    /// The number of new members. With `counts_changes`, as for CH, updated ones count too.
    pub(crate) fn count(self, counts_changes: bool) -> i64 {
        self.added + if counts_changes { self.updated } else { 0 }
    }
}

/// Adds members with their scores to a sorted set, which is created if necessary, and records the
/// event.
///
/// # Errors
/// `WRONGTYPE`, or the score that results from INCR is not a number.
pub(crate) fn add_members<'a>(
    cx: &mut Cx<'_>,
    key: &[u8],
    members: impl Iterator<Item = (f64, &'a [u8])>,
    options: AddOptions,
) -> Result<AddedMembers, Error> {
    let key = cx.data.key(key);
    let create = if options.xx {
        CreateMissing::No
    } else {
        CreateMissing::Yes
    };
    let edited = cx.edit::<SortedSet, _>(&key, create, |set, thresholds| {
        let mut outcome = AddedMembers::NONE;
        for (score, member) in members {
            outcome.last = set.add(member, score, options, thresholds);
            outcome.added += i64::from(matches!(outcome.last, ZaddOutcome::New(_)));
            outcome.updated += i64::from(matches!(outcome.last, ZaddOutcome::Updated(_)));
        }
        EditOutcome::changed_if(outcome.added + outcome.updated > 0, outcome)
    })?;

    let Some((outcome, _)) = edited else {
        return Ok(AddedMembers::NONE);
    };
    if outcome.last == ZaddOutcome::NotANumber {
        return Err(Error::Fixed("ERR resulting score is not a number (NaN)"));
    }

    let changed = outcome.added + outcome.updated;
    if changed > 0 {
        cx.data.dirty += changed.unsigned_abs();
        cx.data.notify(
            EventClass::Zset,
            if options.incr { "zincr" } else { "zadd" },
            key.bytes,
        );
    }
    Ok(outcome)
}
