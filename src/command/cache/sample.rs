//! Samples the keys of requests, for HOTKEYS, PREFIX STATS and the
//! [curve](larder_store::hit_ratio_curve) of hit ratios.

use std::cell::Cell;

use crate::core::context::Cx;
use crate::core::key_positions;
use crate::core::spec::key_spec::{DELETE, OW, RO, UPDATE};
use crate::core::spec::{CommandGroup, Spec};
use larder_hub::stats::usage::{KeyUse, ReadSample};
use larder_resp::args::Args;
use larder_store::hit_ratio_curve::SampledKey;
use larder_store::key::Key;

/// Of a request with more arguments, only some keys are sampled, with a greater weight.
const SAMPLED_ARGS_MAX: usize = 32;

/// Records the keys of a sampled command that is about to run under its locks. Returns the recorder
/// of its reads.
pub(crate) fn begin<'a>(cx: &mut Cx<'a>, spec: &Spec, args: Args<'_>) -> Option<ReadSample<'a>> {
    let now = cx.worker.mono_time();
    let weight = cx.worker.sampler.restart(&mut cx.worker.rng, now);
    // The commands of a script or transaction are sampled on their own.
    if spec.script.is_some() || !spec.has_keys() || cx.session.is_internal() {
        return None;
    }

    let stride = args.len().div_ceil(SAMPLED_ARGS_MAX) as u64;
    let weight = weight * stride;
    // With a fixed start, the keys at some positions of a request would never be sampled.
    let first = cx.worker.rng.below(stride);
    let mut number = first;
    let hub = cx.hub;
    let shard_map = hub.keyspace.shard_map();

    // A command whose keys are unknown will fail.
    let _ = key_positions::for_each_key(spec, args, |at, flags| {
        number += 1;
        let Some(bytes) = args.get(at).filter(|_| number.is_multiple_of(stride)) else {
            return;
        };
        let key = cx.data.key(bytes);
        // Clients fill a key with SET and its relatives, which overwrite a string.
        let is_fill = spec.group == CommandGroup::String && flags == OW | UPDATE;
        let is_repeated_fill = is_fill
            && exists(cx, &key)
            && cx
                .data
                .db(&key)
                .recent_misses
                .take_repeats(key.hashed.hash, weight, cx.now_ms);

        let used = KeyUse {
            db: cx.data.db,
            key,
            weight,
            is_repeated_fill,
        };
        hub.stats.usage.record(used, shard_map, now);
    });

    Some(ReadSample {
        usage: &hub.stats.usage,
        shard_map,
        weight,
        stride,
        number: Cell::new(first),
    })
}

fn exists(cx: &Cx<'_>, key: &Key<'_>) -> bool {
    cx.data
        .existing_db(key)
        .is_some_and(|db| db.peek_live(key, cx.now_ms).is_some())
}

/// Reports the sampled keys of a write that has succeeded to the simulations. The write still has
/// its locks.
#[inline]
pub(crate) fn simulate_write(cx: &Cx<'_>, spec: &Spec, args: &Args<'_>) {
    // Most writes have one key, whose hash is known.
    if cx
        .data
        .only_hash()
        .is_none_or(|hash| cx.hub.keyspace.curve.samples(hash))
    {
        simulate_keys(cx, spec, *args);
    }
}

#[inline(never)]
fn simulate_keys(cx: &Cx<'_>, spec: &Spec, args: Args<'_>) {
    let curve = &cx.hub.keyspace.curve;
    // The keys of a write that has succeeded are well-formed.
    let _ = key_positions::for_each_key(spec, args, |at, flags| {
        let Some(bytes) = args.get(at).filter(|_| flags & RO == 0) else {
            return;
        };
        let hash = cx.data.shard_map().hash(bytes);
        if !curve.samples(hash) {
            return;
        }

        let key = cx.data.key(bytes);
        let sampled = SampledKey {
            db: cx.data.db,
            hash,
            now_ms: cx.now_ms,
        };
        match cx
            .data
            .existing_db(&key)
            .and_then(|db| Some((db, db.peek_live(&key, cx.now_ms)?)))
        {
            Some((db, found)) => curve.write(sampled, db, found),
            None if flags & DELETE != 0 => curve.delete(sampled),
            // A larger cache would have changed its entry, as for EXPIRE of an evicted key, and
            // kept it.
            None => {}
        }
    });
}
