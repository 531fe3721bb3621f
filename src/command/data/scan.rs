//! SCAN, KEYS, RANDOMKEY and DBSIZE: commands on the whole keyspace.
//!
//! They lock one shard at a time and visit a bounded number of entries under each lock. Within
//! EXEC, all shards are locked already. The handler of KEYS is in [`listing`].
//!
//! With MATCH or TYPE, COUNT bounds the keys that a SCAN call returns, and a time slice bounds the
//! keys that it visits. Frameworks clear a cache with the default COUNT, and would otherwise need a
//! round trip for every ten keys.
//!
//! A SCAN cursor is a position in an order that depends on the keys alone: the hash slot, then the
//! hash. Every number is a valid cursor, 0 is the start, and nothing is remembered between two
//! calls.
//! ```text
//! bits   content
//!   14   hash slot
//!   10   epoch: changes when another process serves the slot; modulo 1024
//!   29   position in the slot, see `store/index/position.rs`; 0 at its start, and then the epoch is 0 too
//! ```
//! These are 53 bits, the most that clients keep which store numbers as doubles. Proxies may add
//! ten of their own.
//!
//! The gateway uses the same cursors: it sends each call to the owner of the cursor's slot. Hashes
//! differ between processes, so a slot whose epoch has changed starts over. Neither a migration nor
//! a restart therefore costs a key.
//!
//! In a cluster, the whole databases have one slot each, which is slot 0 in their cursors. Their
//! only shard is locked for the whole command, or for a slice of KEYS.

use crate::core::context::Cx;
use crate::core::cover::Cover;
use crate::core::options::Options;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{FAST, READONLY};
use crate::core::spec::handling::{CoverMerge, GatewayRule, NodeMerge};
use crate::core::spec::{CommandGroup, Spec, category};
use crate::data::elements::{checked_pattern, parse_scan_cursor};
use crate::data::listing;
use larder_base::glob;
use larder_base::limits::{SHARDS_MAX, YIELD_AFTER_NS};
use larder_base::slot::{SLOT_COUNT, Slot};
use larder_cluster_rules::routing::RoutingView;
use larder_cluster_rules::slot_table::TableVersion;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_resp::reply_schema::Schema;
use larder_store::index::ScanPosition;
use larder_store::index::scan::ScanCursor;
use larder_store::local_slot::LocalSlot;
use larder_store::value::ValueType;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec::new("scan", scan)
        .arity(-2)
        .flags(READONLY)
        .tips(&[
            "nondeterministic_output",
            "request_policy:special",
            "response_policy:special",
        ])
        .group(CommandGroup::Generic)
        .since("2.8.0")
        .gateway(GatewayRule::AllNodes(NodeMerge::Scan))
        .whole_database()
        .complexity("O(1) for each call, and O(N) for a complete iteration over N keys.")
        .summary("Iterates over the keys of the database.")
        .history(&[("6.0.0", "Added the `TYPE` option.")])
        .args(&[
            Arg::integer("cursor"),
            Arg::pattern("pattern").token("MATCH").optional(),
            Arg::integer("count").token("COUNT").optional(),
            Arg::string("type").token("TYPE").optional().since("6.0.0"),
        ])
        .reply(Schema::Tuple(&[Schema::Bulk, Schema::Array(&Schema::Bulk)]))
        .finish(),
    Spec::new("keys", listing::keys)
        .arity(2)
        .flags(READONLY)
        .categories(category::DANGEROUS)
        .tips(&["request_policy:all_shards", "nondeterministic_output_order"])
        .group(CommandGroup::Generic)
        .since("1.0.0")
        .gateway(GatewayRule::AllSlots(CoverMerge::Concat))
        .whole_database()
        .complexity("O(N) where N is the number of keys.")
        .summary("Returns all keys that match a pattern.")
        .args(&[Arg::pattern("pattern")])
        .reply(Schema::Array(&Schema::Bulk))
        .finish(),
    Spec::new("randomkey", randomkey)
        .arity(1)
        .flags(READONLY)
        .tips(&[
            "request_policy:all_shards",
            "response_policy:special",
            "nondeterministic_output",
        ])
        .group(CommandGroup::Generic)
        .since("1.0.0")
        .gateway(GatewayRule::AllNodes(NodeMerge::RandomKey))
        .whole_database()
        .complexity("O(1).")
        .summary("Returns a random key.")
        .reply(Schema::BulkOrNull)
        .finish(),
    Spec::new("dbsize", dbsize)
        .arity(1)
        .flags(READONLY | FAST)
        .categories_exactly(category::KEYSPACE)
        .tips(&["request_policy:all_shards", "response_policy:agg_sum"])
        .group(CommandGroup::Server)
        .since("1.0.0")
        .gateway(GatewayRule::AllSlots(CoverMerge::Sum))
        .whole_database()
        .complexity("O(1).")
        .summary("Returns the number of keys in the database.")
        .reply(Schema::Integer)
        .finish(),
];

/// Entries that a SCAN call visits without COUNT, as in Redis.
const COUNT_DEFAULT: usize = 10;
/// Maximum number of entries visited under one lock of a shard.
const ENTRIES_PER_LOCK_MAX: usize = 1024;

const POSITION_BITS: u32 = ScanPosition::BITS;
const EPOCH_BITS: u32 = 10;
/// Step in which a single server's start time counts as its epoch. Two starts within 16 s differ.
const EPOCH_STEP_MS: u64 = 16;
const SLOT_BITS: u32 = SLOT_COUNT.ilog2();
/// Clients that store cursors as doubles keep this many bits.
const _: () = assert!(SLOT_BITS + EPOCH_BITS + POSITION_BITS <= f64::MANTISSA_DIGITS);
/// The slot number at the end of a scan.
const END: u32 = SLOT_COUNT as u32;

/// First option of a SCAN from a gateway. The call covers the cursor's slot and those that follow
/// it, up to the first that this node does not own. It fails if this node does not own the cursor's
/// slot.
pub const OWNED: &[u8] = b"OWNED";

/// A position in the order of SCAN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct KeyspaceCursor {
    /// A hash slot, or [`END`].
    slot: u32,
    position: ScanPosition,
}

impl KeyspaceCursor {
    /// Returns the cursor as a number. `epoch` is that of the slot.
    fn encode(self, epoch: u64) -> u64 {
        let slot = u64::from(self.slot % END);
        let within = match self.position.to_bits() {
            0 => 0,
            position => (epoch % (1 << EPOCH_BITS)) << POSITION_BITS | position,
        };
        slot << (EPOCH_BITS + POSITION_BITS) | within
    }

    /// Returns the position for a number. Every number gives a valid one.
    fn decode(cursor: u64, epoch: u64) -> Self {
        let is_current = (cursor >> POSITION_BITS ^ epoch).is_multiple_of(1 << EPOCH_BITS);
        let position = if is_current {
            ScanPosition::from_bits(cursor)
        } else {
            ScanPosition::default()
        };
        Self {
            slot: slot_of_cursor(cursor).number().into(),
            position,
        }
    }
}

/// The hash slot at which a cursor continues.
pub fn slot_of_cursor(cursor: u64) -> Slot {
    let number = (cursor >> (EPOCH_BITS + POSITION_BITS)) % SLOT_COUNT as u64;
    Slot::new(number as u16).expect("a remainder of SLOT_COUNT")
}

/// The table version since which the present process of its owner has a slot; `None` outside a
/// cluster.
fn epoch_of(view: &RoutingView, slot: u32) -> Option<TableVersion> {
    let range = view.table.range_containing(slot as u16)?;
    Some(
        range
            .epoch
            .max(view.table.members.get(usize::from(range.owner))?.joined_at),
    )
}

/// The first slot from `slot` on that this node does not own, or [`END`].
fn owned_until(view: &RoutingView, slot: u32) -> u32 {
    let mut end = slot;
    for range in view.table.owned_ranges(view.node_id) {
        if (u32::from(range.start)..=u32::from(range.end)).contains(&end) {
            end = u32::from(range.end) + 1;
        }
    }
    end.min(END)
}

/// Collects keys from `next` on, in all visible slots or in owned ones up to `owned_end`. Returns
/// the next position.
fn walk(
    cx: &mut Cx<'_>,
    mut next: KeyspaceCursor,
    owned_end: Option<u32>,
    options: &KeyOptions<'_>,
    found: &mut KeyList,
) -> Result<KeyspaceCursor, Error> {
    let wanted_type = if let TypeFilter::One(wanted) = options.type_filter {
        Some(wanted)
    } else {
        None
    };
    // A transaction or script saves no round trips, and would hold all locks for longer.
    let has_time_slice = options.has_filter() && !cx.data.keeps_locks;
    let end_ns = has_time_slice.then(|| cx.worker.clock.mono_ns() + YIELD_AFTER_NS);
    let mut visited = 0;

    let number = cx.session.db;
    let now_ms = cx.now_ms;
    let shard_map = cx.data.shard_map();
    let first_shard = shard_map.database_shards().start;
    let shards = shard_map.database_shards().len();
    let slots = (shards * shard_map.slots_per_shard()) as u32;
    let end = owned_end.unwrap_or(slots);

    // The first slot of each shard that was not visited. Neighbouring slots lie in different
    // shards.
    let mut ahead = [END; SHARDS_MAX];
    for slot in (next.slot..slots).take(shards) {
        ahead[slot as usize % shards] = slot;
    }

    while next.slot < end
        && found.ends.len() < options.count
        && (visited < options.count
            || end_ns.is_some_and(|end_ns| cx.worker.clock.mono_ns() < end_ns))
    {
        let shard = next.slot as usize % shards;
        let from = ScanCursor {
            slot: LocalSlot::from_index(next.slot as usize / shards),
            position: next.position,
        };
        let counted = if has_time_slice {
            found.ends.len()
        } else {
            visited
        };
        let wanted = (options.count - counted).min(ENTRIES_PER_LOCK_MAX);
        let visit = |key: &[u8]| {
            if options.matches(key) {
                found.push(key);
            }
        };

        let (step, seen, is_hiding) = cx.data.with_shard(first_shard + shard, |locked| {
            let Some(db) = locked.existing_db_mut(number) else {
                return (None, 0, false);
            };
            let (step, seen) = db
                .scanner()
                .scan_slot(from, wanted, now_ms, wanted_type, visit);
            let owned =
                LocalSlot::from_index((end as usize).saturating_sub(shard).div_ceil(shards));
            let passed = from.slot..step.map_or(owned, |step| step.slot.min(owned));
            (
                step,
                seen,
                owned_end.is_some() && db.observers().hides_any(passed),
            )
        });
        if is_hiding {
            // The slot has just changed its owner.
            return Err(Error::SlotNotServed);
        }

        visited += seen;
        ahead[shard] = step.map_or(END, |step| (step.slot.index() * shards + shard) as u32);
        next = KeyspaceCursor {
            slot: ahead[..shards].iter().copied().fold(end, u32::min),
            position: step.map_or_else(ScanPosition::default, |step| step.position),
        };
    }

    Ok(KeyspaceCursor {
        slot: if next.slot < slots { next.slot } else { END },
        ..next
    })
}

struct KeyOptions<'a> {
    count: usize,
    pattern: Option<&'a [u8]>,
    type_filter: TypeFilter,
}

/// The filter TYPE of SCAN.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TypeFilter {
    Any,
    One(ValueType),
    /// A type that does not exist, so that no key matches.
    Unknown,
}

impl<'a> KeyOptions<'a> {
    fn parse(words: Args<'a>) -> Result<Self, Error> {
        let mut options = Self {
            count: COUNT_DEFAULT,
            pattern: None,
            type_filter: TypeFilter::Any,
        };

        let mut words = Options::new(words);
        while let Some(name) = words.next_name() {
            match name.as_bytes() {
                b"match" => {
                    options.pattern =
                        Some(checked_pattern(words.value()?)?).filter(|&pattern| pattern != b"*")
                }
                b"count" => {
                    let count = usize::try_from(words.integer()?).ok();
                    options.count = count.filter(|&count| count > 0).ok_or(Error::Syntax)?;
                }
                b"type" => {
                    let wanted = ValueType::from_name(words.value()?);
                    options.type_filter = wanted.map_or(TypeFilter::Unknown, TypeFilter::One);
                }
                _ => return Err(Error::Syntax),
            }
        }
        Ok(options)
    }

    fn has_filter(&self) -> bool {
        self.pattern.is_some() || self.type_filter != TypeFilter::Any
    }

    fn matches(&self, key: &[u8]) -> bool {
        self.type_filter != TypeFilter::Unknown
            && self
                .pattern
                .is_none_or(|pattern| glob::matches(pattern, key, false))
    }
}

fn scan(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let cursor = parse_scan_cursor(&args[1])?;
    let router = &cx.hub.cluster.router;
    let view = router.view();
    let is_from_gateway = cx.session.link().is_some() && args.get(2) == Some(OWNED);
    let options = KeyOptions::parse(args.from_index(if is_from_gateway { 3 } else { 2 }))?;

    let database_slot = cx.data.shard_map().database_slot();
    let own_epoch = cx.hub.process.started_at.as_millis() / EPOCH_STEP_MS;
    let epoch = |slot| {
        epoch_of(
            &view,
            database_slot.map_or(slot, |slot| slot.number().into()),
        )
        .map_or(own_epoch, |epoch| epoch.0)
    };
    let from = KeyspaceCursor::decode(cursor, epoch(slot_of_cursor(cursor).number().into()));
    let owned_end = is_from_gateway.then(|| owned_until(&view, from.slot));
    if owned_end == Some(from.slot) {
        return Err(Error::SlotNotServed);
    }

    let mut found = KeyList::for_reply(cx.reply);
    let next = walk(cx, from, owned_end, &options, &mut found)?;
    // Slots that left during the call may have been emptied before the call visited them.
    if owned_end.is_some_and(|end| owned_until(&cx.hub.cluster.router.view(), from.slot) < end) {
        return Err(Error::SlotNotServed);
    }

    cx.reply.array(2);
    cx.reply.bulk_display(next.encode(epoch(next.slot)));
    found.write(cx.reply);
    Ok(())
}

/// Concatenated keys, because the cursor precedes them in the reply.
struct KeyList {
    bytes: Vec<u8>,
    ends: Vec<usize>,
    reply_max_bytes: usize,
}

impl KeyList {
    fn for_reply(reply: &Reply) -> Self {
        Self {
            bytes: Vec::new(),
            ends: Vec::new(),
            reply_max_bytes: reply.limit_bytes().unwrap_or(usize::MAX),
        }
    }

    /// Whether the keys exceed the limit of the reply. That fails anyway, so further keys are left
    /// out.
    fn is_too_long(&self) -> bool {
        self.bytes.len() + self.ends.len() * b"$1\r\n\r\n".len() > self.reply_max_bytes
    }

    fn push(&mut self, key: &[u8]) {
        if !self.is_too_long() {
            self.bytes.extend_from_slice(key);
            self.ends.push(self.bytes.len());
        }
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let starts = [0].iter().chain(&self.ends);
        starts
            .zip(&self.ends)
            .map(|(&start, &end)| &self.bytes[start..end])
    }

    /// Writes the keys as an array.
    fn write(&self, reply: &mut Reply) {
        reply.array(self.ends.len());
        for key in self.iter() {
            reply.bulk(key);
        }
    }
}

fn randomkey(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let number = cx.session.db;
    let now_ms = cx.now_ms;
    let mut weights = Vec::new();
    cx.data
        .for_each_part(|shard, db| weights.push((shard, db.entries() as u64)));

    // Picks a shard in proportion to its number of keys. The following shards are tried if all its
    // keys have expired.
    let first = cx
        .worker
        .rng
        .weighted_index(weights.iter().map(|(_, weight)| *weight));
    let key = (0..weights.len()).find_map(|offset| {
        let (shard, _) = weights[(first + offset) % weights.len()];
        let rng = &mut cx.worker.rng;
        cx.data.with_shard(shard, |shard| {
            Some(
                shard
                    .existing_db_mut(number)?
                    .sampler()
                    .random_key(rng, now_ms)?
                    .to_vec(),
            )
        })
    });

    match key {
        Some(key) => cx.reply.bulk(&key),
        None => cx.reply.null(),
    }
    Ok(())
}

fn dbsize(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    if let Some(cover) = Cover::begin(cx) {
        count_covered(cx, cover);
        return Ok(());
    }
    let mut entries = 0;
    cx.data.for_each_part(|_, db| entries += db.entries());
    cx.reply.integer(entries as i64);
    Ok(())
}

/// Replies to DBSIZE from a gateway.
fn count_covered(cx: &mut Cx<'_>, cover: Cover) {
    let shard_map = cx.data.shard_map();
    let mut counts = Vec::new();
    cx.data.for_each_part(|shard, db| {
        for local in shard_map.local_slots() {
            let slot = shard_map
                .slot_at(shard, local)
                .filter(|slot| cover.slots.contains(*slot));
            counts.extend(slot.map(|slot| (slot, db.slot_entries(local))));
        }
    });
    let covered = cover.finish(cx);
    let counts = counts.iter().filter(|(slot, _)| covered.contains(*slot));
    cx.reply
        .integer(counts.map(|(_, entries)| *entries as i64).sum());
}

#[cfg(test)]
mod tests {
    use super::{END, KeyspaceCursor};
    use larder_base::rng::Rng;
    use larder_store::index::ScanPosition;

    #[test]
    fn cursors_survive_doubles_and_proxies() {
        let mut rng = Rng::seeded(5);
        for round in 0..10_000 {
            let position = ScanPosition::from_bits(rng.next_u64());
            let slot = rng.below(END.into()) as u32;
            let epoch = rng.next_u64();
            let cursor = KeyspaceCursor { slot, position };
            let bits = cursor.encode(epoch);
            assert_eq!((bits as f64) as u64, bits);
            // predixy puts the number of the server below the cursor, and phpredis reads signed
            // numbers.
            assert!(i64::try_from(u128::from(bits) << 10 | 1023).is_ok());
            assert_eq!(KeyspaceCursor::decode(bits, epoch), cursor);
            // A new owner has other hashes, so the slot starts over.
            let start = KeyspaceCursor {
                slot,
                position: ScanPosition::default(),
            };
            assert_eq!(
                KeyspaceCursor::decode(bits, epoch.wrapping_add(1 + round % 1023)),
                start
            );
        }
        let at = |slot| {
            KeyspaceCursor {
                slot,
                position: ScanPosition::default(),
            }
            .encode(7)
        };
        assert_eq!((at(0), at(END)), (0, 0));
    }
}
