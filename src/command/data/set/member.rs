//! SADD, SREM, SMOVE, SISMEMBER, SMISMEMBER, SCARD, SMEMBERS and SSCAN: commands on the members of
//! one set.

use crate::core::context::Cx;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, FAST, READONLY, WRITE};
use crate::core::spec::key_spec::{ACCESS, DELETE, INSERT, KeySpec, RO, RW};
use crate::data::access::{CreateMissing, KEY};
use crate::data::elements::{ScanOptions, scan_position, write_element, write_scan};
use crate::data::set::set_row;
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::collections::{EditOutcome, KeyOutcome};
use larder_store::value::ValueType;
use larder_store::value::set::Set;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    set_row("sadd", sadd)
        .arity(-3)
        .flags(WRITE | DENYOOM | FAST)
        .keys(&[KEY.flags(RW | INSERT)])
        .since("1.0.0")
        .complexity("O(1) for each member.")
        .summary("Adds members to a set and returns the number of new ones. Creates the key if necessary.")
        .history(&[("2.4.0", "Added support for several members.")])
        .args(&[Arg::key("key", 0), Arg::string("member").multiple()])
        .reply(Schema::Integer)
        .finish(),
    set_row("srem", srem)
        .arity(-3)
        .flags(WRITE | FAST)
        .keys(&[KEY.flags(RW | DELETE)])
        .since("1.0.0")
        .complexity("O(1) for each member.")
        .summary(
            "Removes members from a set and returns how many existed. Deletes the set with its last member.",
        )
        .history(&[("2.4.0", "Added support for several members.")])
        .args(&[Arg::key("key", 0), Arg::string("member").multiple()])
        .reply(Schema::Integer)
        .finish(),
    set_row("smove", smove)
        .arity(4)
        .flags(WRITE | FAST)
        .keys(&[KEY.flags(RW | ACCESS | DELETE), KeySpec::at(2).flags(RW | INSERT)])
        .since("1.0.0")
        .complexity("O(1).")
        .summary("Moves a member from one set to another. Returns 0 if the source does not contain it.")
        .args(&[Arg::key("source", 0), Arg::key("destination", 1), Arg::string("member")])
        .reply(Schema::Integer)
        .finish(),
    set_row("sismember", sismember)
        .arity(3)
        .flags(READONLY | FAST)
        .keys(&[KEY.flags(RO)])
        .shares_locks()
        .since("1.0.0")
        .complexity("O(1).")
        .summary("Returns whether a value is a member of a set.")
        .args(&[Arg::key("key", 0), Arg::string("member")])
        .reply(Schema::Integer)
        .finish(),
    set_row("smismember", smismember)
        .arity(-3)
        .flags(READONLY | FAST)
        .keys(&[KEY.flags(RO | ACCESS)])
        .since("6.2.0")
        .complexity("O(1) for each member.")
        .summary("Returns for each of several values whether it is a member of a set.")
        .args(&[Arg::key("key", 0), Arg::string("member").multiple()])
        .reply(Schema::Array(&Schema::Integer))
        .finish(),
    set_row("scard", scard)
        .arity(2)
        .flags(READONLY | FAST)
        .keys(&[KEY.flags(RO)])
        .shares_locks()
        .since("1.0.0")
        .complexity("O(1).")
        .summary("Returns the number of members in a set.")
        .args(&[Arg::key("key", 0)])
        .reply(Schema::Integer)
        .finish(),
    set_row("smembers", smembers)
        .arity(2)
        .flags(READONLY)
        .keys(&[KEY.flags(RO | ACCESS)])
        .tips(&["nondeterministic_output_order"])
        .shares_locks()
        .since("1.0.0")
        .complexity("O(N) where N is the number of members.")
        .summary("Returns all members of a set.")
        .args(&[Arg::key("key", 0)])
        .reply(Schema::Set(&Schema::Bulk))
        .finish(),
    set_row("sscan", sscan)
        .arity(-3)
        .flags(READONLY)
        .keys(&[KEY.flags(RO | ACCESS)])
        .tips(&["nondeterministic_output"])
        .since("2.8.0")
        .complexity("O(1) for each call, and O(N) for a complete iteration over N members.")
        .summary("Iterates over the members of a set.")
        .args(&[
            Arg::key("key", 0),
            Arg::integer("cursor"),
            Arg::pattern("pattern").token("MATCH").optional(),
            Arg::integer("count").token("COUNT").optional(),
        ])
        .reply(Schema::Tuple(&[Schema::Bulk, Schema::Array(&Schema::Bulk)]))
        .finish(),
];

fn sadd(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let members = args.from_index(2);
    let edited = cx.edit::<Set, _>(&key, CreateMissing::Yes, |set, thresholds| {
        set.prepare_for(members.len(), &members[0], thresholds);
        let mut added = 0;
        for member in members.iter() {
            added += usize::from(set.add(member, thresholds));
        }
        EditOutcome::changed_if(added > 0, added)
    })?;
    let added = edited.map_or(0, |(added, _)| added);
    if added > 0 {
        cx.data.dirty += added as u64;
        cx.data.notify(EventClass::Set, "sadd", key.bytes);
    }
    cx.reply.integer(added as i64);
    Ok(())
}

fn srem(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let edited = cx.edit::<Set, _>(&key, CreateMissing::No, |set, _| {
        let mut removed = 0;
        for member in args.from_index(2).iter() {
            removed += usize::from(set.remove(member));
        }
        EditOutcome::changed_if(removed > 0, removed)
    })?;
    let (removed, key_outcome) = edited.unwrap_or((0, KeyOutcome::Untouched));
    if removed > 0 {
        cx.data.dirty += removed as u64;
        cx.data
            .notify_edit(EventClass::Set, "srem", &key, key_outcome);
    }
    cx.reply.integer(removed as i64);
    Ok(())
}

fn smove(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let source = cx.data.key(&args[1]);
    let destination = cx.data.key(&args[2]);
    let member = &args[3];
    cx.data.find_and_use(&destination);
    if cx.data.find_and_use(&source).is_none() {
        cx.reply.integer(0);
        return Ok(());
    }
    let is_member = cx
        .data
        .peek_value::<Set>(&source)?
        .is_some_and(|set| set.contains(member));
    cx.data.peek_value::<Set>(&destination)?;
    if !is_member || source.bytes == destination.bytes {
        cx.reply.integer(i64::from(is_member));
        return Ok(());
    }
    let edited = cx.edit::<Set, _>(&destination, CreateMissing::Yes, |set, thresholds| {
        set.prepare_for(1, member, thresholds);
        let added = set.add(member, thresholds);
        EditOutcome::changed_if(added, added)
    })?;
    let left = cx.edit::<Set, _>(&source, CreateMissing::No, |set, _| {
        EditOutcome::changed_if(set.remove(member), ())
    })?;
    cx.data.dirty += 1;
    let key_outcome = left.map_or(KeyOutcome::Untouched, |((), key_outcome)| key_outcome);
    cx.data
        .notify_edit(EventClass::Set, "srem", &source, key_outcome);
    if edited.is_some_and(|(added, _)| added) {
        cx.data.dirty += 1;
        cx.data.notify(EventClass::Set, "sadd", destination.bytes);
    }
    cx.reply.integer(1);
    Ok(())
}

fn sismember(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let is_member = cx
        .data
        .get_value::<Set>(&key)?
        .is_some_and(|set| set.contains(&args[2]));
    cx.reply.integer(i64::from(is_member));
    Ok(())
}

fn smismember(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let set = cx.data.get_value::<Set>(&key)?;
    let members = args.from_index(2);
    cx.reply.array(members.len());
    for member in members.iter() {
        cx.reply
            .integer(i64::from(set.is_some_and(|set| set.contains(member))));
    }
    Ok(())
}

fn scard(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let count = cx.data.get_value::<Set>(&key)?.map_or(0, |set| set.len());
    cx.reply.integer(count as i64);
    Ok(())
}

fn smembers(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let Some(set) = cx.data.get_value::<Set>(&key)? else {
        cx.reply.set(0);
        return Ok(());
    };
    cx.reply.set(set.len());
    for member in set.iter() {
        write_element(cx.reply, member);
    }
    Ok(())
}

fn sscan(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let position = scan_position(cx, &args[2])?;
    let key = cx.data.key(&args[1]);
    let Some(set) = cx.data.get_value::<Set>(&key)? else {
        write_scan(cx.reply, |_| (0, 0));
        return Ok(());
    };
    let options = ScanOptions::parse(args.from_index(3), ValueType::Set)?;
    write_scan(cx.reply, |reply| {
        let mut written = 0;
        let next = set.scan(position, options.count, |member| {
            if options.matches(member) {
                write_element(reply, member);
                written += 1;
            }
        });
        (next, written)
    });
    Ok(())
}
