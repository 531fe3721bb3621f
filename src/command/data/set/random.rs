//! SPOP and SRANDMEMBER: random members.

use smallvec::SmallVec;

use crate::core::context::Cx;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{FAST, READONLY, WRITE};
use crate::core::spec::key_spec::{ACCESS, DELETE, RO, RW};
use crate::data::access::{KEY, edit_error};
use crate::data::elements::{RandomCount, write_element, write_element_or_null, write_repeated};
use crate::data::parse::parse_at_least;
use crate::data::set::set_row;
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::collections::{EditOutcome, KeyOutcome};
use larder_store::key::Key;
use larder_store::value::edit::Editor;
use larder_store::value::set::Set;
use larder_store::value::small_bytes::SmallBytes;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    set_row("spop", spop)
        .arity(-2)
        .flags(WRITE | FAST)
        .keys(&[KEY.flags(RW | ACCESS | DELETE)])
        .tips(&["nondeterministic_output"])
        .since("1.0.0")
        .complexity("O(N) where N is the number of members returned.")
        .summary(
            "Removes and returns random members of a set. Deletes the set with its last member.",
        )
        .history(&[("3.2.0", "Added the `count` argument.")])
        .args(&[
            Arg::key("key", 0),
            Arg::integer("count").optional().since("3.2.0"),
        ])
        .reply(Schema::OneOf(&[
            Schema::BulkOrNull,
            Schema::Set(&Schema::Bulk),
        ]))
        .finish(),
    set_row("srandmember", srandmember)
        .arity(-2)
        .flags(READONLY)
        .keys(&[KEY.flags(RO | ACCESS)])
        .tips(&["nondeterministic_output"])
        .since("1.0.0")
        .complexity("O(N) where N is the number of members returned.")
        .summary("Returns random members of a set. A negative count allows repetitions.")
        .history(&[("2.6.0", "Added the `count` argument.")])
        .args(&[
            Arg::key("key", 0),
            Arg::integer("count").optional().since("2.6.0"),
        ])
        .reply(Schema::OneOf(&[
            Schema::BulkOrNull,
            Schema::Array(&Schema::Bulk),
        ]))
        .finish(),
];

fn spop(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let count = match args.get(2) {
        Some(_) if args.len() > 3 => return Err(Error::Syntax),
        Some(text) => Some(parse_at_least(text, 0, Error::MustBePositive)?),
        None => None,
    };

    let key = cx.data.key(&args[1]);
    let mark = cx.reply.mark();
    let popped = pop(cx, &key, count).inspect_err(|_| cx.reply.truncate_to(mark));
    let Some((popped, key_outcome)) = popped? else {
        match count {
            None => cx.reply.null(),
            Some(_) => cx.reply.set(0),
        }
        return Ok(());
    };

    if popped > 0 {
        cx.data.dirty += popped as u64;
        cx.data
            .notify_edit(EventClass::Set, "spop", &key, key_outcome);
    }
    Ok(())
}

/// Removes random members and writes them. Returns their number and what became of the key, or
/// `None` without the key. Nothing is removed if the reply does not fit.
fn pop(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    count: Option<usize>,
) -> Result<Option<(usize, KeyOutcome)>, Error> {
    let Some(found) = cx.data.find_for_update(key) else {
        return Ok(None);
    };

    let mark = cx.begin_removal();
    let thresholds = cx.thresholds();
    let reply = &mut *cx.reply;
    let rng = &mut cx.worker.rng;
    let edited = cx
        .data
        .db(key)
        .edit_value(key, Some(found), cx.now_ms, |set: &mut Editor<'_, Set>| {
            let len = set.as_ref().len();
            let popped = count.unwrap_or(1).min(len);
            if count.is_some() {
                reply.set(popped);
            }

            if popped == len {
                for member in set.as_ref().iter() {
                    write_element(reply, member);
                }
                if !reply.enforce_limit(mark) {
                    return EditOutcome::unchanged(0);
                }
                set.clear();
                return EditOutcome::changed(popped);
            }

            // The set chooses a member only as it removes it, so the members are kept for an undo.
            let mut members: SmallVec<SmallBytes, 1> = SmallVec::new();
            for _ in 0..popped {
                set.pop(rng, |member| {
                    write_element(reply, member);
                    members.push(member.with_bytes(|bytes| SmallBytes::from(bytes)));
                });
            }

            if !reply.enforce_limit(mark) {
                for member in members {
                    set.add(&member, &thresholds);
                }
                return EditOutcome::changed(0);
            }
            EditOutcome::changed_if(popped > 0, popped)
        })
        .map_err(edit_error)?;
    Ok(Some(edited))
}

fn srandmember(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let count = match args.get(2) {
        Some(_) if args.len() > 3 => return Err(Error::Syntax),
        Some(text) => Some(RandomCount::parse(text)?),
        None => None,
    };

    let key = cx.data.key(&args[1]);
    let Some(set) = cx.data.get_value::<Set>(&key)? else {
        match count {
            None => cx.reply.null(),
            Some(_) => cx.reply.array(0),
        }
        return Ok(());
    };

    let reply = &mut *cx.reply;
    let rng = &mut cx.worker.rng;
    match count {
        None => write_element_or_null(reply, set.random(rng)),
        Some(RandomCount::Distinct(count)) => {
            reply.array(count.min(set.len()));
            set.sample(count, rng, |member| write_element(reply, member));
        }
        Some(RandomCount::Repeated(count)) => {
            let start = reply.mark();
            reply.array(count);
            return write_repeated(reply, start, count, |reply| {
                if let Some(member) = set.random(rng) {
                    write_element(reply, member);
                }
            });
        }
    }
    Ok(())
}
