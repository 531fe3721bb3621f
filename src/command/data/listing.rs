//! The handler of KEYS.
//!
//! Outside of transactions and scripts it works in slices. After each one, the connection lets the
//! other clients of its worker run, and repeats the request. So permissions, the lease and the
//! owner of a database are checked for each slice. A key that exists throughout is listed, and no
//! key is listed twice.
//!
//! The names wait in the session, where they count as memory of the client. They are encoded
//! already, so the last slice need not copy a long reply.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use crate::core::context::Cx;
use crate::core::cover::Cover;
use crate::core::database::Data;
use crate::core::gateway_link::REPLY_TOO_LARGE;
use crate::core::reply_memory::NO_ROOM;
use crate::core::wait::KeyListing;
use crate::core::wait::Progress;
use crate::data::elements::checked_pattern;
use larder_base::glob;
use larder_base::num::parse_i64;
use larder_base::wait::RetryReason;
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::TableVersion;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_store::index::scan::BucketCursor;

/// A slice ends with the buckets in which it reaches this many entries.
const SLICE_ENTRIES: usize = 4096;
/// The same for the bytes of its matching names.
const SLICE_BYTES: usize = 128 << 10;
/// The most that a slice takes beyond the memory that its connection has reserved.
const UNRESERVED_MAX_BYTES: usize = 2 * SLICE_BYTES;

pub(super) fn keys(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let cover = Cover::begin(cx);
    let pattern = checked_pattern(&args[1])?;
    let is_resumed = cx.session.progress().is_some();
    if let Some(Progress::Listing(listing)) = cx.session.progress() {
        cx.earlier_work_ns = listing.work_ns;
    }

    let mut listing = match cx.session.take_progress() {
        Some(_) if cx.session.lacks_reply_memory() => return Err(NO_ROOM),
        Some(Progress::Listing(listing)) => listing,
        _ => Box::new(KeyListing {
            client: Arc::clone(&cx.session.client),
            table_version: cover
                .as_ref()
                .map_or(TableVersion::NONE, |cover| cover.table_version),
            slots: cover.map(|cover| cover.slots),
            shards: cx.data.shard_map().database_shards(),
            next: BucketCursor::default(),
            chunks: Vec::new(),
            count: 0,
            listed_slots: SlotSet::default(),
            work_ns: 0,
        }),
    };

    // A transaction or script must be seen whole, so no other client may run between its slices.
    if cx.data.keeps_locks || cx.session.in_script {
        let array = cx.reply.deferred_array();
        while !listing.shards.is_empty() {
            list_slice(&mut cx.data, &mut listing, pattern, cx.now_ms, cx.reply);
        }
        cx.reply.close_array(array, listing.count);
        return Ok(());
    }

    let needed_bytes = collect_slice(cx, &mut listing, pattern)?;
    if !listing.shards.is_empty() {
        // The slice counts as time of the command, and as busy time of the worker.
        let ended_ns = cx.worker.clock.mono_ns();
        listing.work_ns += ended_ns.saturating_sub(cx.worker.last_end_ns);
        cx.worker.last_end_ns = ended_ns;

        cx.session.waiting_mut().progress = Some(Progress::Listing(listing));
        // Each wait between two slices has a time limit of its own.
        cx.session.waiting_mut().since = None;
        return Err(Error::Retry(RetryReason::NextSlice { needed_bytes }));
    }

    // The client has the memory for these names already, so they must not be measured and repeated.
    if is_resumed && let Some(limit_bytes) = cx.reply.limit_bytes() {
        cx.reply.set_is_read(false);
        cx.reply
            .set_limit(limit_bytes + listing.client.listed_bytes.load(Relaxed));
    }
    write_reply(cx, &mut listing);
    Ok(())
}

/// Adds the next slice to the listing, if it fits. Returns the bytes that the connection must
/// reserve before the next attempt.
fn collect_slice(
    cx: &mut Cx<'_>,
    listing: &mut KeyListing,
    pattern: &[u8],
) -> Result<Option<usize>, Error> {
    let held_bytes = listing.client.listed_bytes.load(Relaxed);
    let room_bytes = room_bytes(cx, held_bytes);
    let mut names = Reply::default();
    if let Some(mut limit_bytes) = room_bytes {
        if cx.reply.is_repeatable() {
            let reserved_bytes = listing.client.reserved_bytes.load(Relaxed);
            limit_bytes = limit_bytes.min(reserved_bytes + UNRESERVED_MAX_BYTES);
        }
        // A limit of 0 would be none.
        names.set_limit(limit_bytes.max(1));
    }

    let start = names.mark();
    let before = (listing.shards.start, listing.next, listing.count);
    list_slice(&mut cx.data, listing, pattern, cx.now_ms, &mut names);

    if names.exceeds_limit() {
        if cx.session.link().is_some() {
            return Err(REPLY_TOO_LARGE);
        }
        if names.limit_bytes() >= room_bytes {
            return Err(NO_ROOM);
        }

        // Very long names were only measured. Many clients may run their first slices before an
        // evicted one has freed its memory.
        let bytes = names.take_back(start);
        if Some(bytes) > room_bytes {
            return Err(NO_ROOM);
        }
        (listing.shards.start, listing.next, listing.count) = before;
        return Ok(Some(bytes));
    }

    if !names.is_empty() {
        let bytes = held_bytes + names.pending_bytes() + size_of::<Bytes>();
        listing.client.listed_bytes.store(bytes, Relaxed);
        listing.chunks.push(into_chunk(names));
        if bytes > SLICE_BYTES && !listing.shards.is_empty() {
            return Ok(Some(SLICE_BYTES));
        }
    }
    Ok(None)
}

/// The most bytes that a listing may add to those that it holds, if replies have a limit.
fn room_bytes(cx: &Cx<'_>, held_bytes: usize) -> Option<usize> {
    let limit_bytes = cx.reply.limit_bytes()?;
    let request_max = cx.hub.client_bounds(cx.worker.config()).request_max.max(0) as usize;
    let room_bytes = request_max.max(limit_bytes).saturating_sub(held_bytes);
    // A link is never refused memory. Its limit is what the replies of all links have left.
    Some(match cx.session.link() {
        Some(_) => room_bytes.min(limit_bytes),
        None => room_bytes,
    })
}

/// Writes the matching names of the next slice to `out`.
fn list_slice(
    data: &mut Data<'_>,
    listing: &mut KeyListing,
    pattern: &[u8],
    now_ms: u64,
    out: &mut Reply,
) {
    let number = data.db;
    let shard_map = data.shard_map();
    let end_bytes = out.pending_bytes() + SLICE_BYTES;
    let mut entries = 0;

    // Most patterns are a prefix and a star.
    let literal_bytes = pattern
        .iter()
        .take_while(|byte| !b"*?[\\".contains(byte))
        .count();
    let (prefix, wildcards) = pattern.split_at(literal_bytes);
    let is_prefix_enough = wildcards == b"*";

    while !listing.shards.is_empty() && entries < SLICE_ENTRIES && out.pending_bytes() < end_bytes {
        let from = listing.next;
        let step = data.with_shard(listing.shards.start, |shard| {
            let db = shard.existing_db_mut(number)?;
            let is_match = |key: &[u8]| {
                key.starts_with(prefix) && (is_prefix_enough || glob::matches(pattern, key, false))
            };
            db.scanner()
                .scan_buckets(from, now_ms, is_match, |key, lowest_hash| {
                    if lowest_hash == 0 || shard_map.hash(key) >= lowest_hash {
                        listing.listed_slots.insert(shard_map.slot_of(key));
                        out.bulk(key);
                        listing.count += 1;
                    }
                })
        });

        if let Some((next, seen)) = step {
            listing.next = next;
            entries += seen;
        } else {
            listing.next = BucketCursor::default();
            listing.shards.start += 1;
        }
    }
}

fn into_chunk(mut names: Reply) -> Bytes {
    let mut chunk = Vec::new();
    names.take_into(&mut chunk);
    chunk.into_boxed_slice().into()
}

fn write_reply(cx: &mut Cx<'_>, listing: &mut KeyListing) {
    if let Some(slots) = listing.slots.take() {
        let table_version = listing.table_version;
        let covered = Cover {
            slots,
            table_version,
        }
        .finish(cx);
        if !listing.listed_slots.is_subset(&covered) {
            let shard_map = cx.data.shard_map();
            retain(listing, |key| covered.contains(shard_map.slot_of(key)));
        }
    }

    cx.reply.array(listing.count);
    for chunk in listing.chunks.drain(..) {
        cx.reply.raw_shared(chunk);
    }
}

/// Removes the names that `is_kept` rejects.
fn retain(listing: &mut KeyListing, is_kept: impl Fn(&[u8]) -> bool) {
    for chunk in &mut listing.chunks {
        let mut kept = Reply::default();
        let mut rest = &chunk[..];
        while let Some(key) = take_bulk(&mut rest) {
            if is_kept(key) {
                kept.bulk(key);
            } else {
                listing.count -= 1;
            }
        }
        *chunk = into_chunk(kept);
    }
}

/// Takes the first of some encoded bulk strings.
fn take_bulk<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let encoded = *rest;
    let header_end = encoded.iter().position(|&byte| byte == b'\r')?;
    let length = parse_i64(&encoded[1..header_end])? as usize;
    let (bulk, after) = encoded[header_end + 2..].split_at(length);
    *rest = &after[2..];
    Some(bulk)
}
