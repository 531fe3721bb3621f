//! PURGE: removes keys by prefix, pattern or cache tag, and replies when they are gone.
//!
//! The handler runs the first slice itself, which is enough for a small purge. Otherwise all
//! workers continue ([`larder_hub::cache::purge`]), and the connection repeats the request until
//! they are done.
//!
//! In a cluster, a client's request does not reach the handler. The node sends it to the owners of
//! all slots, as its gateway would, and each of them [covers](crate::core::cover) its share.

use std::sync::Arc;

use crate::admin::introspect::help_row;
use crate::core::context::Cx;
use crate::core::cover::Cover;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{NO_MULTI, NOSCRIPT, WRITE};
use crate::core::spec::handling::{AuditRule, GatewayRule};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder, category};
use crate::core::wait::Progress;
use crate::core::wait::RunningPurge;
use crate::data::elements::checked_pattern;
use crate::data::string::set_options::check_tags;
use crate::dispatch::{acks, route};
use larder_base::wait::Wait;
use larder_hub::cache::purge::{PURGES_MAX, Purge, PurgeProgress};
use larder_hub::events::Removal;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::index::purge::PurgeTarget;

/// Tags in one request.
const TAGS_PER_PURGE_MAX: usize = 1000;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::container("purge", SUBCOMMANDS)
    .group(CommandGroup::Generic)
    .since("1.0.0")
    .summary("Removes many keys, in a cluster on all nodes.")
    .finish()];

const SUBCOMMANDS: &[Spec] = &[
    row("prefix", prefix)
        .arity(3)
        .categories_exactly(category::KEYSPACE | category::DANGEROUS)
        .written_prefix(|args| args.get(2).unwrap_or_default())
        .complexity("O(N) where N is the number of keys in the database.")
        .summary("Removes all keys that start with a prefix.")
        .args(&[Arg::string("prefix")])
        .finish(),
    row("match", pattern)
        .arity(3)
        .categories_exactly(category::KEYSPACE | category::DANGEROUS)
        .written_prefix(|_| b"")
        .complexity("O(N) where N is the number of keys in the database.")
        .summary("Removes all keys that match a pattern.")
        .args(&[Arg::pattern("pattern")])
        .finish(),
    row("tag", tags)
        .arity(-3)
        .audit(AuditRule::Limited)
        .written_prefix(|_| b"")
        .complexity("O(N) where N is the number of keys with the tags.")
        .summary("Removes all keys that have one of the tags.")
        .args(&[Arg::string("tag").multiple()])
        .finish(),
    help_row("1.0.0", CommandGroup::Generic, category::KEYSPACE),
];

/// The row has no tips, so cluster clients send the command to one node.
const fn row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .flags(WRITE | NOSCRIPT | NO_MULTI)
        .group(CommandGroup::Generic)
        .since("1.0.0")
        .gateway(GatewayRule::WholeCluster)
        .whole_database()
        .reply(Schema::Integer)
}

fn prefix(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    purge(cx, args, || Ok(PurgeTarget::Prefix(args[2].into())))
}

fn pattern(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    purge(cx, args, || {
        Ok(PurgeTarget::Pattern(checked_pattern(&args[2])?.into()))
    })
}

fn tags(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    purge(cx, args, || {
        let names = args.from_index(2);
        if names.len() > TAGS_PER_PURGE_MAX {
            return Err(Error::err(format_args!(
                "a purge takes at most {TAGS_PER_PURGE_MAX} tags; send several"
            )));
        }
        check_tags(names)?;
        Ok(PurgeTarget::Tags(names.iter().map(Box::from).collect()))
    })
}

/// Starts a purge, or continues the one that this request has started before.
fn purge(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    parse: impl FnOnce() -> Result<PurgeTarget, Error>,
) -> Result<(), Error> {
    let is_new = cx.session.progress().is_none();
    let running = match cx.session.take_progress() {
        Some(Progress::Purge(running)) => running,
        _ => start(cx, parse)?,
    };
    cx.earlier_work_ns = running.purge.work_ns();
    if running.purge.run_slice(cx.hub) == PurgeProgress::Finished {
        return finish(cx, args, *running);
    }
    if is_new {
        cx.hub.purges.push(Arc::clone(&running.purge));
    }
    cx.session.waiting_mut().progress = Some(Progress::Purge(running));
    Err(Error::wait(Wait::Purge))
}

fn start(
    cx: &mut Cx<'_>,
    parse: impl FnOnce() -> Result<PurgeTarget, Error>,
) -> Result<Box<RunningPurge>, Error> {
    let cover = Cover::begin(cx);
    let target = parse()?;
    if !cx.hub.purges.has_room(&target) {
        return Err(Error::Custom(format!(
            "TRYAGAIN {PURGES_MAX} purges are running; try again later"
        )));
    }

    let table_version = cover.as_ref().map(|cover| cover.table_version);
    let slots = match (cover, cx.slot) {
        (Some(cover), _) => cover.slots,
        (None, Some(database_slot)) => [database_slot].into_iter().collect(),
        (None, None) => cx.hub.cluster.router.served(),
    };
    let purge = Purge::new(cx.hub, &cx.session.client, cx.session.db, slots, target);
    Ok(Box::new(RunningPurge {
        purge: Arc::new(purge),
        table_version,
        began: cx.unix_time(),
    }))
}

/// Replies with the number of removed keys. It includes those of slots that are not covered,
/// because no other node will find them.
fn finish(cx: &mut Cx<'_>, args: Args<'_>, running: RunningPurge) -> Result<(), Error> {
    let RunningPurge {
        purge,
        table_version,
        began,
        ..
    } = running;

    cx.data.dirty += purge.removed();
    // Another client may have removed a matching key, and a failover must not bring that back
    // either.
    let purged = purge.purged_slots();
    cx.hub.replication.note_writes(|slot| purged.contains(slot));
    acks::note_all_writes(cx.hub, &mut cx.session.replicated_writes);

    if cx.hub.clients.blocked.any() {
        cx.data
            .for_each_shard(|_, shard| shard.take_ready_keys(&mut cx.worker.ready_keys));
    }

    if let Some(table_version) = table_version {
        Cover {
            slots: purged,
            table_version,
        }
        .finish(cx);
    } else if purge.has_skipped_slots()
        || cx
            .slot
            .is_some_and(|slot| !cx.hub.cluster.router.serves(slot))
    {
        // The gateway repeats the purge, and no later request may overtake it.
        route::record_refusal(cx.session, cx.slot);
        return Err(Error::SlotNotServed);
    } else {
        let removal = Removal {
            request: args,
            db: cx.session.db,
            keys: purge.removed(),
            began,
        };
        cx.hub.record_removal(&cx.session.client, removal);
    }

    cx.reply.integer(purge.removed() as i64);
    Ok(())
}
