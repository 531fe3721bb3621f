//! Samples the keys of requests, for HOTKEYS and PREFIX STATS.

use crate::command::core::context::Cx;
use crate::command::core::keys;
use crate::command::core::spec::Spec;
use crate::command::core::spec::flags::DENYOOM;
use crate::command::core::spec::key_spec::ACCESS;
use crate::hub::stats::usage::KeyUse;
use crate::resp::args::Args;

/// Of a request with more arguments, only some keys are sampled, with a greater weight.
const SAMPLED_ARGS_MAX: usize = 32;

/// Counts a command that is about to run under its locks, and now and then records its keys.
#[inline]
pub fn count(cx: &mut Cx<'_>, spec: &Spec, args: Args<'_>) {
    if cx.worker.sampler.count_request() {
        record(cx, spec, args);
    }
}

#[cold]
fn record(cx: &mut Cx<'_>, spec: &Spec, args: Args<'_>) {
    let now_ns = cx.worker.last_end_ns;
    let weight = cx.worker.sampler.restart(&mut cx.worker.rng, now_ns);
    // The commands of a script count, not the keys that it declares.
    if spec.script.is_some() || cx.session.is_internal() {
        return;
    }
    let stride = args.len().div_ceil(SAMPLED_ARGS_MAX) as u64;
    let mut number = cx.worker.rng.below(stride);
    // A command whose keys are unknown will fail.
    let _ = keys::for_each_key(spec, args, |at, flags| {
        number += 1;
        let Some(bytes) = args.get(at).filter(|_| number.is_multiple_of(stride)) else { return };
        let key = cx.data.key(bytes);
        // INCR returns the value too, but is no lookup in a cache.
        let is_read = flags & ACCESS != 0 && !spec.has(DENYOOM);
        let exists = || cx.data.existing_db(&key).is_some_and(|db| db.peek_live(&key, cx.now_ms).is_some());
        let used = KeyUse { db: cx.data.db, key, weight: weight * stride, is_hit: is_read.then(exists) };
        cx.hub.stats.usage.record(used, cx.hub.keyspace.shard_map(), now_ns / 1_000_000);
    });
}
