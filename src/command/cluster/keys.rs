//! CLUSTER KEYSLOT, COUNTKEYSINSLOT, GETKEYSINSLOT and SLOT-STATS.
//!
//! They show only slots that this node owns. Keys of a slot that is arriving stay hidden until the
//! slot table changes.

use std::cmp::Reverse;
use std::ops::RangeInclusive;

use super::{require_cluster, require_lease};
use crate::core::context::Cx;
use crate::core::options::Options;
use larder_base::num::parse_i64;
use larder_base::slot::{SLOT_COUNT, Slot, slot_of};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_store::index::ScanPosition;
use larder_store::index::scan::ScanCursor;
use larder_store::shard::ONLY_DB;

/// Entries visited per lock of a shard.
const ENTRIES_PER_LOCK_MAX: usize = 1024;

pub(super) fn slot_of_key(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    require_cluster(cx)?;
    cx.reply.integer(slot_of(&args[2]).number().into());
    Ok(())
}

pub(super) fn count(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    require_lease(cx)?;
    let number = parse_i64(&args[2]).ok_or(Error::NotAnInteger)?;
    let slot = slot_from_number(number).ok_or(Error::Fixed("ERR Invalid slot"))?;
    let count = if is_served_here(cx, slot) {
        count_entries(cx, slot.number()..=slot.number())
    } else {
        0
    };
    cx.reply.integer(count as i64);
    Ok(())
}

pub(super) fn list(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    require_lease(cx)?;
    let number = parse_i64(&args[2]).ok_or(Error::NotAnInteger)?;
    let wanted = parse_i64(&args[3]).ok_or(Error::NotAnInteger)?;
    let slot = slot_from_number(number).zip(usize::try_from(wanted).ok());
    let (slot, wanted) = slot.ok_or(Error::Fixed("ERR Invalid slot or number of keys"))?;

    if !is_served_here(cx, slot) {
        cx.reply.array(0);
        return Ok(());
    }

    let Cx {
        hub,
        data,
        reply,
        now_ms,
        ..
    } = cx;
    let shard_map = hub.keyspace.shard_map();
    let shard = shard_map.shard_of(slot);
    let local = shard_map.slot_in_shard(slot);

    let mark = reply.deferred_array();
    let mut found = 0;
    let mut next = Some(ScanCursor {
        slot: local,
        position: ScanPosition::default(),
    });
    while let Some(step) = next.filter(|step| step.slot == local && found < wanted) {
        next = data.with_shard(shard, |shard| {
            let db = shard.existing_db_mut(ONLY_DB)?;
            let count = (wanted - found).min(ENTRIES_PER_LOCK_MAX);
            // The scan may continue with later slots, whose keys are skipped.
            let (next, _) = db.scanner().scan(step, count, *now_ms, None, |key| {
                if found < wanted && slot_of(key) == slot {
                    reply.bulk(key);
                    found += 1;
                }
            });
            next
        });
    }

    reply.close_array(mark, found);
    Ok(())
}

fn slot_from_number(number: i64) -> Option<Slot> {
    Slot::new(u16::try_from(number).ok()?).filter(|slot| slot.is_hash_slot())
}

fn is_served_here(cx: &Cx<'_>, slot: Slot) -> bool {
    cx.hub.cluster.router.view().is_local(slot)
}

/// Counts the keys in these slots, regardless of their owner. Expired keys count until they are
/// removed.
pub(super) fn count_entries(cx: &mut Cx<'_>, slots: RangeInclusive<u16>) -> u64 {
    count_by_slot(cx, slots.filter_map(Slot::new))
        .iter()
        .map(|(_, keys)| keys)
        .sum()
}

/// Counts the keys per slot. Each shard is locked once.
fn count_by_slot(cx: &mut Cx<'_>, slots: impl Iterator<Item = Slot>) -> Vec<(Slot, u64)> {
    let shard_map = cx.hub.keyspace.shard_map();
    let mut by_shard: Vec<Vec<Slot>> = vec![Vec::new(); shard_map.shards()];
    for slot in slots {
        by_shard[shard_map.shard_of(slot)].push(slot);
    }
    let mut counts = Vec::new();
    for (number, slots) in by_shard
        .iter()
        .enumerate()
        .filter(|(_, slots)| !slots.is_empty())
    {
        cx.data.with_shard(number, |shard| {
            let db = shard.existing_db_mut(ONLY_DB);
            let keys_in = |slot| {
                db.as_ref()
                    .map_or(0, |db| db.slot_entries(shard_map.slot_in_shard(slot)))
            };
            counts.extend(slots.iter().map(|&slot| (slot, keys_in(slot) as u64)));
        });
    }
    counts
}

/// Parsed arguments of SLOT-STATS.
struct SlotStatsQuery {
    slots: RangeInclusive<u16>,
    limit: usize,
    order: SlotStatsOrder,
}

#[derive(Clone, Copy)]
enum SlotStatsOrder {
    BySlot,
    FewestFirst,
    MostFirst,
}

pub(super) fn stats(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    require_lease(cx)?;
    let SlotStatsQuery {
        slots,
        limit,
        order,
    } = parse_slot_stats(args)?;

    let view = cx.hub.cluster.router.view();
    let mut counts = count_by_slot(
        cx,
        slots
            .filter_map(Slot::new)
            .filter(|slot| view.is_local(*slot)),
    );

    match order {
        SlotStatsOrder::BySlot => counts.sort_unstable_by_key(|(slot, _)| *slot),
        SlotStatsOrder::FewestFirst => counts.sort_unstable_by_key(|(slot, keys)| (*keys, *slot)),
        SlotStatsOrder::MostFirst => {
            counts.sort_unstable_by_key(|(slot, keys)| (Reverse(*keys), *slot))
        }
    }
    counts.truncate(limit);

    cx.reply.array(counts.len());
    for (slot, keys) in counts {
        cx.reply.array(2);
        cx.reply.integer(slot.number().into());
        cx.reply.map(1);
        cx.reply.bulk_str("key-count");
        cx.reply.integer(keys as i64);
    }
    Ok(())
}

fn parse_slot_stats(args: Args<'_>) -> Result<SlotStatsQuery, Error> {
    if args.len() == 5 && args[2].eq_ignore_ascii_case(b"slotsrange") {
        const OUT: Error = Error::Fixed("ERR Invalid or out of range slot");
        let slot = |at: usize| {
            parse_i64(&args[at])
                .and_then(slot_from_number)
                .map(Slot::number)
                .ok_or(OUT)
        };
        let start = slot(3)?;
        let end = slot(4)?;
        if start > end {
            return Err(Error::err(format_args!(
                "Start slot number {start} is greater than end slot number {end}"
            )));
        }
        return Ok(SlotStatsQuery {
            slots: start..=end,
            limit: SLOT_COUNT,
            order: SlotStatsOrder::BySlot,
        });
    }

    if !args[2].eq_ignore_ascii_case(b"orderby") {
        return Err(Error::bad_subcommand("cluster", &args[1]));
    }
    if !args[3].eq_ignore_ascii_case(b"key-count") {
        return Err(Error::Fixed(
            "ERR Unrecognized sort metric for ORDERBY: only key-count is known.",
        ));
    }

    let mut limit = None;
    let mut order = None;
    let mut options = Options::new(args.from_index(4));
    while let Some(name) = options.next_name() {
        let is_repeated = match name.as_bytes() {
            b"limit" => limit.replace(parse_limit(options.value()?)?).is_some(),
            b"asc" => order.replace(SlotStatsOrder::FewestFirst).is_some(),
            b"desc" => order.replace(SlotStatsOrder::MostFirst).is_some(),
            _ => return Err(Error::Syntax),
        };
        if is_repeated {
            return Err(Error::Fixed(
                "ERR Multiple filters of the same type are disallowed.",
            ));
        }
    }

    Ok(SlotStatsQuery {
        slots: 0..=SLOT_COUNT as u16 - 1,
        limit: limit.unwrap_or(SLOT_COUNT),
        order: order.unwrap_or(SlotStatsOrder::MostFirst),
    })
}

fn parse_limit(text: &[u8]) -> Result<usize, Error> {
    let limit = parse_i64(text).and_then(|limit| usize::try_from(limit).ok());
    limit
        .filter(|limit| (1..=SLOT_COUNT).contains(limit))
        .ok_or(Error::Fixed(
            "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).",
        ))
}
