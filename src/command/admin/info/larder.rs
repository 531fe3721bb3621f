//! The INFO section of Larder: load and memory of workers and shards, and the longest execution of
//! each command. INFO shows it on request, and with `everything`.
//!
//! A field name must not contain the name of a Redis field (see the parent module).

use std::sync::atomic::Ordering;

use crate::acl::check::shown_bytes;
use crate::admin::info::{InfoContext, InfoText};
use crate::core::registry;

pub(super) fn write(text: &mut InfoText, context: &mut InfoContext<'_, '_>) {
    let hub = context.cx.hub;
    let totals = hub.stats.totals();
    for (number, stats) in hub.stats.workers.iter().enumerate() {
        text.field(
            &format!("worker{number}"),
            format_args!(
                "connections={},commands={},busy_usec={},reads={},writes={}",
                stats.connections(),
                stats.commands_processed.get(),
                stats.busy_ns.get() / 1000,
                stats.reads_processed.get(),
                stats.writes_processed.get()
            ),
        );
    }
    text.field("connections_moved", totals.connections_moved_out);

    let shown = shown_bytes(context.cx.hub, context.cx.session);
    context.cx.data.for_each_shard(|number, shard| {
        // The shard of an unused database has nothing to show.
        if shard.dbs().next().is_none() {
            return;
        }

        let mut keys = 0;
        let mut bytes = 0;
        let mut free = 0;
        let mut ghost = 0;
        for (_, db) in shard.dbs() {
            keys += db.entries();
            bytes += shown(db.used_bytes() as u64);
            free += shown(db.reusable_bytes() as u64);
            ghost += db.ghost_bytes();
        }

        text.field(
            &format!("shard{number}"),
            format_args!("keys={keys},bytes={bytes},free_bytes={free},ghost_bytes={ghost}"),
        );
    });

    text.field("drops_pending", hub.keyspace.dropper.pending());
    text.field(
        "overview_reports",
        hub.overviews.reports_made.load(Ordering::Relaxed),
    );

    for (entry, row) in registry::table().all().iter().zip(&totals.commands) {
        if row.calls > 0 {
            let longest_us = row.longest_ns.div_ceil(1000);
            text.field(&format!("max_command_usec_{}", entry.full_name), longest_us);
        }
    }
}
