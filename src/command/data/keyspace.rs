//! Commands on keys of any type: DEL, UNLINK, EXISTS, TOUCH, TYPE, RENAME, RENAMENX, COPY and MOVE.
//!
//! DEL and UNLINK are equal: removed values are freed after the locks are released, and large ones
//! in the background.

use crate::cache::{refresh, rule_effects};
use crate::core::context::Cx;
use crate::core::options::Options;
use crate::core::session::Session;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, FAST, READONLY, WRITE};
use crate::core::spec::handling::{GatewayRule, SlotMerge, TransferRule};
use crate::core::spec::key_spec::{ACCESS, DELETE, INSERT, KeySpec, OW, RM, RO, RW, UPDATE};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::data::growth;
use crate::dispatch::locks::reserved_slots;
use larder_base::num::parse_i64;
use larder_config::Config;
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::Found;
use larder_store::key::Key;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    counter("del", del)
        .flags(WRITE)
        .keys(DELETED_KEYS)
        .idempotent()
        .since("1.0.0")
        .summary("Deletes keys and returns how many existed.")
        .finish(),
    counter("unlink", del)
        .flags(WRITE | FAST)
        .keys(DELETED_KEYS)
        .idempotent()
        .since("4.0.0")
        .summary("Deletes keys and frees their memory in the background.")
        .finish(),
    counter("exists", exists)
        .flags(READONLY | FAST)
        .keys(COUNTED_KEYS)
        .since("1.0.0")
        .summary("Returns how many of the given keys exist. A repeated key counts each time.")
        .finish(),
    counter("touch", touch)
        .flags(READONLY | FAST)
        .keys(COUNTED_KEYS)
        .since("3.2.1")
        .summary("Updates the last access time of keys and returns how many exist.")
        .finish(),
    Spec::new("type", type_of)
        .arity(2)
        .flags(READONLY | FAST)
        .keys(&[KeySpec::at(1).flags(RO)])
        .group(CommandGroup::Generic)
        .since("1.0.0")
        .complexity("O(1).")
        .summary("Returns the type of the value of a key.")
        .args(&[Arg::key("key", 0)])
        .reply(Schema::Simple)
        .finish(),
    Spec::new("rename", rename)
        .arity(3)
        .flags(WRITE)
        .keys(RENAME_KEYS)
        .gateway(GatewayRule::TwoSlots(TransferRule::Rename))
        .group(CommandGroup::Generic)
        .since("1.0.0")
        .complexity("O(1).")
        .summary("Renames a key, replacing the destination if it exists.")
        .args(&[Arg::key("key", 0), Arg::key("newkey", 1)])
        .reply(Schema::Ok)
        .finish(),
    Spec::new("renamenx", renamenx)
        .arity(3)
        .flags(WRITE | FAST)
        .keys(RENAME_NX_KEYS)
        .gateway(GatewayRule::TwoSlots(TransferRule::RenameNx))
        .group(CommandGroup::Generic)
        .since("1.0.0")
        .complexity("O(1).")
        .summary("Renames a key only if the destination does not exist.")
        .history(&[("3.2.0", "Equal names are no longer an error.")])
        .args(&[Arg::key("key", 0), Arg::key("newkey", 1)])
        .reply(Schema::Integer)
        .finish(),
    Spec::new("copy", copy)
        .arity(-3)
        .flags(WRITE | DENYOOM)
        .keys(COPY_KEYS)
        .gateway(GatewayRule::TwoSlots(TransferRule::Copy))
        .group(CommandGroup::Generic)
        .since("6.2.0")
        .complexity(
            "O(N) where N is the size of the value. Long strings are shared, which takes O(1).",
        )
        .summary("Copies the value and the expiration of a key to another key.")
        .args(&[
            Arg::key("source", 0),
            Arg::key("destination", 1),
            Arg::integer("destination-db").token("DB").optional(),
            Arg::flag("replace", "REPLACE").optional(),
        ])
        .reply(Schema::Integer)
        .finish(),
    Spec::new("move", move_to_db)
        .arity(3)
        .flags(WRITE | FAST)
        .keys(&[KeySpec::at(1).flags(RW | ACCESS | UPDATE)])
        .gateway(GatewayRule::TwoSlots(TransferRule::Move))
        .group(CommandGroup::Generic)
        .since("1.0.0")
        .complexity("O(1).")
        .summary("Moves a key to another database unless it exists there.")
        .args(&[Arg::key("key", 0), Arg::integer("db")])
        .reply(Schema::Integer)
        .finish(),
];

const RENAME_KEYS: &[KeySpec] = &[
    KeySpec::at(1).flags(RW | ACCESS | DELETE),
    KeySpec::at(2).flags(OW | UPDATE),
];
const RENAME_NX_KEYS: &[KeySpec] = &[
    KeySpec::at(1).flags(RW | ACCESS | DELETE),
    KeySpec::at(2).flags(OW | INSERT),
];
const COPY_KEYS: &[KeySpec] = &[
    KeySpec::at(1).flags(RO | ACCESS),
    KeySpec::at(2).flags(OW | UPDATE),
];
const DELETED_KEYS: &[KeySpec] = &[KeySpec::range(1, -1, 1).flags(RM | DELETE)];
const COUNTED_KEYS: &[KeySpec] = &[KeySpec::range(1, -1, 1).flags(RO)];

/// Starts the row of a command on keys of any slots that returns how many of them it has found.
const fn counter(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .arity(-2)
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .group(CommandGroup::Generic)
        .gateway(GatewayRule::EachSlot(SlotMerge::Sum))
        .complexity("O(N) where N is the number of keys.")
        .args(const { &[Arg::key("key", 0).multiple()] })
        .reply(Schema::Integer)
}

fn del(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let mut removed = 0;
    for bytes in args.from_index(1).iter() {
        let key = cx.data.key(bytes);
        removed += i64::from(cx.delete_key(&key));
    }
    cx.reply.integer(removed);
    Ok(())
}

fn exists(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reserved_slots::report_recent_write(cx);
    let mut present = 0;
    for bytes in args.from_index(1).iter() {
        let key = cx.data.key(bytes);
        present += i64::from(cx.data.get_untouched(&key).is_some() && !refresh::hides(cx, &key));
    }
    cx.reply.integer(present);
    Ok(())
}

fn touch(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    reserved_slots::report_recent_write(cx);
    let mut present = 0;
    for bytes in args.from_index(1).iter() {
        let key = cx.data.key(bytes);
        present += i64::from(cx.data.get_touching(&key).is_some());
    }
    cx.reply.integer(present);
    Ok(())
}

fn type_of(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let name = match cx.data.get_untouched(&key) {
        Some(found) => cx.data.db(&key).value_type(found).name(),
        None => "none",
    };
    cx.reply.simple(name);
    Ok(())
}

fn rename(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    move_value(cx, args, true)?;
    cx.reply.ok();
    Ok(())
}

fn renamenx(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let moved = move_value(cx, args, false)?;
    cx.reply.integer(i64::from(moved));
    Ok(())
}

/// Renames `args[1]` to `args[2]`. Returns false if the destination exists and must not be
/// replaced.
fn move_value(cx: &mut Cx<'_>, args: Args<'_>, replace: bool) -> Result<bool, Error> {
    let from = cx.data.key(&args[1]);
    let to = cx.data.key(&args[2]);
    if cx.data.find_and_use(&from).is_none() {
        // The client wants the key gone, and a fill would bring it back.
        cx.record_deletion(&from);
        return Err(Error::NoSuchKey);
    }

    if from.bytes == to.bytes {
        return Ok(replace);
    }
    if cx.data.find_and_use(&to).is_some() && !replace {
        return Ok(false);
    }

    // The lookup of `to` may have removed an expired entry, which invalidates earlier results for
    // `from`.
    let Some(found) = cx.data.find_for_update(&from) else {
        return Err(Error::NoSuchKey);
    };
    let may_grow = may_expand(cx, &from, found);
    let room = cx.data.db(&to).room().map_err(|_| Error::OutOfMemory)?;

    cx.record_deletion(&from);
    let detached = cx
        .data
        .db(&from)
        .detach_for(&from, found, &to, room)
        .ok_or(Error::NoSuchKey)?;
    let target = cx.data.find_for_update(&to);
    cx.data
        .db(&to)
        .attach(&to, target, detached, may_grow, cx.now_ms)
        .map_err(|_| Error::OutOfMemory)?;

    cx.data
        .notify(EventClass::Generic, "rename_from", from.bytes);
    cx.data.notify(EventClass::Generic, "rename_to", to.bytes);
    cx.data.dirty += 1;
    Ok(true)
}

/// Whether there is room for a compressed value to become plain, as its new key may demand.
fn may_expand(cx: &mut Cx<'_>, from: &Key<'_>, found: Found) -> bool {
    // A move runs in a full memory, so the allowance of a write would have no end.
    let room_bytes = cx.hub.keyspace.room_to_expand() - cx.worker.growth.bytes() as i64;
    let bytes = cx.data.db(from).expansion_bytes(found);
    bytes.is_some_and(|bytes| bytes as i64 <= room_bytes && growth::check(cx, bytes).is_ok())
}

fn copy(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let from_db = cx.session.db;
    let mut to_db = cx.session.db;
    let mut replace = false;
    let mut to_other_in_cluster = false;
    let mut options = Options::new(args.from_index(3));
    while let Some(name) = options.next_name() {
        match name.as_bytes() {
            b"replace" => replace = true,
            b"db" if cx.hub.cluster.is_enabled() => {
                let own_number = if cx.is_cluster_client() { 0 } else { from_db };
                to_other_in_cluster = parse_database_number(options.value()?)? != own_number as i64
            }
            b"db" => {
                to_db = existing_database(
                    cx.worker.config(),
                    cx.session,
                    parse_database_number(options.value()?)?,
                )?
            }
            _ => return Err(Error::Syntax),
        }
    }

    if to_other_in_cluster {
        return Err(if cx.is_cluster_client() {
            Error::Fixed("ERR Copying to another database is not allowed in cluster mode")
        } else {
            Error::KeyToOtherNode
        });
    }

    let from = cx.data.key(&args[1]);
    let to = cx.data.key(&args[2]);
    if from_db == to_db && from.bytes == to.bytes {
        return Err(Error::SameObject);
    }

    // Eviction releases the locks and may remove either key, so it precedes the lookups on which
    // the copy relies.
    let source_bytes = cx
        .data
        .find(&from)
        .map_or(0, |found| cx.data.db(&from).entry_bytes(found));
    if source_bytes > growth::room_bytes(cx) {
        // The use makes other keys the first victims.
        cx.data.find_and_use(&from);
        growth::evict_for(cx, &to, source_bytes)?;
    }

    if cx.data.get(&from).is_none() {
        cx.reply.integer(0);
        return Ok(());
    }

    let now_ms = cx.data.now_ms();
    let target = cx.data.db_by_number(&to, to_db).find(&to, now_ms);
    if target.is_some() && !replace {
        cx.reply.integer(0);
        return Ok(());
    }

    // The lookup of `to` may have removed an expired entry, which invalidates earlier results for
    // `from`.
    let Some(found) = cx.data.find_for_update(&from) else {
        return Err(Error::NoSuchKey);
    };

    let replaced_bytes = target.map_or(0, |target| {
        cx.data.db_by_number(&to, to_db).entry_bytes(target)
    });
    // The copy of a compressed string may stay plain.
    let source = cx.data.db(&from);
    let copy_bytes = source.entry_bytes(found) + source.expansion_bytes(found).unwrap_or(0);
    let added_bytes = copy_bytes.saturating_sub(replaced_bytes);
    growth::check(cx, added_bytes)?;

    // A large value is copied under the lock of its shard, so that the copy is consistent.
    let Some(detached) = cx.data.db(&from).copy_for(&from, found, &to) else {
        cx.reply.integer(0);
        return Ok(());
    };
    let db = cx.data.db_by_number(&to, to_db);
    db.attach(&to, target, detached, true, cx.now_ms)
        .map_err(|_| Error::OutOfMemory)?;

    cx.data
        .notify_in(to_db, EventClass::Generic, "copy_to", to.bytes);
    rule_effects::note_target_db(cx, to_db);
    cx.data.dirty += 1;
    cx.reply.integer(1);
    Ok(())
}

fn move_to_db(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if cx.is_cluster_client() {
        return Err(Error::Fixed("ERR MOVE is not allowed in cluster mode"));
    }

    let to_db = existing_database(
        cx.worker.config(),
        cx.session,
        parse_database_number(&args[2])?,
    )?;
    if to_db == cx.session.db {
        return Err(Error::SameObject);
    }
    if cx.hub.cluster.is_enabled() {
        // The gateway runs any other MOVE itself.
        return Err(Error::KeyToOtherNode);
    }

    let key = cx.data.key(&args[1]);
    let found = cx.data.find_for_update(&key);
    cx.record_deletion(&key);

    let now_ms = cx.data.now_ms();
    let exists_there = cx
        .data
        .db_by_number(&key, to_db)
        .find(&key, now_ms)
        .is_some();
    let Some(found) = found.filter(|_| !exists_there) else {
        cx.reply.integer(0);
        return Ok(());
    };

    let may_grow = may_expand(cx, &key, found);
    let room = cx
        .data
        .db_by_number(&key, to_db)
        .room()
        .map_err(|_| Error::OutOfMemory)?;
    let Some(detached) = cx.data.db(&key).detach(&key, found, room) else {
        cx.reply.integer(0);
        return Ok(());
    };
    let db = cx.data.db_by_number(&key, to_db);
    db.attach(&key, None, detached, may_grow, cx.now_ms)
        .map_err(|_| Error::OutOfMemory)?;

    cx.data.notify(EventClass::Generic, "move_from", key.bytes);
    cx.data
        .notify_in(to_db, EventClass::Generic, "move_to", key.bytes);
    rule_effects::note_target_db(cx, to_db);
    cx.data.dirty += 1;
    cx.reply.integer(1);
    Ok(())
}

/// Parses a database number of SELECT, COPY or MOVE, which may be out of range.
pub fn parse_database_number(text: &[u8]) -> Result<i64, Error> {
    let number = parse_i64(text).ok_or(Error::NotAnInteger)?;
    if i32::try_from(number).is_err() {
        return Err(Error::Fixed(
            "ERR value is out of range, value must between -2147483648 and 2147483647",
        ));
    }
    Ok(number)
}

/// Returns the index of the database that a session names with this number, or an error if there is
/// none.
pub fn existing_database(config: &Config, session: &Session, number: i64) -> Result<usize, Error> {
    match u64::try_from(number) {
        Ok(0) => Ok(session.default_database(config)),
        Ok(number) if number < config.databases => Ok(number as usize),
        _ => Err(Error::DbOutOfRange),
    }
}
