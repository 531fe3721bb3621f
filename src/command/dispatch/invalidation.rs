//! Invalidation messages of client-side caching.
//!
//! `hub::tracking` stores which client has read which key. Reads and changes are recorded under the
//! shard locks ([`record_reads`], [`collect_invalidations`]). Messages are sent after the reply is
//! written and the locks are released ([`send_invalidations`]). A client's own messages thus follow
//! its reply, or that of EXEC.

use crate::core::context::Cx;
use crate::core::gateway_link::{RemoteReader, SCRIPT_READ};
use crate::core::key_positions;
use crate::core::registry::Command;
use crate::core::session::ReplyMode;
use crate::core::spec::CommandGroup;
use larder_base::clock::UnixTime;
use larder_config::Config;
use larder_hub::Hub;
use larder_hub::tracking::DeliveryContext;
use larder_resp::args::Args;
use larder_resp::reply::{Proto, Reply};

/// Records the keys that a read-only command has read, for a client that tracks keys in default
/// mode.
///
/// The caller must hold the locks of their shards. Scripts do not count, but the commands that they
/// run do.
pub(crate) fn record_reads(cx: &mut Cx<'_>, command: &Command, args: Args<'_>) {
    if !cx.session.caching.applies() || command.spec.group == CommandGroup::Scripting {
        return;
    }
    // Keys that expired during the command count as changed before it.
    collect_invalidations(cx);
    let Cx {
        hub, session, data, ..
    } = cx;
    // A gateway knows the keys of a request, but not those that its script has read.
    let link = session.link().filter(|_| session.in_script);
    let reader = link.and_then(|link| link.reader.as_ref());

    // A command whose keys are unknown has read none.
    let _ = key_positions::for_each_key(command.spec, args, |at, _| {
        let Some(bytes) = args.get(at) else { return };
        hub.tracking
            .record_read(session.caching.tracking_id, &data.key(bytes));
        if let Some(reader) = reader {
            report_read(hub, reader, data.db, bytes);
        }
    });
}

/// Names a key on the feed of its reader, where that comes before the key's next invalidation.
#[cold]
fn report_read(hub: &Hub, reader: &RemoteReader, db: usize, key: &[u8]) {
    let mut message = Reply::new(Proto::Resp3);
    message.push(4);
    message.bulk(SCRIPT_READ);
    message.integer(reader.client.cast_signed());
    message.integer(db as i64);
    message.bulk(key);

    let mut frame = Vec::new();
    message.take_into(&mut frame);
    let limits = hub.config.load().client_output_buffer_limit;
    let limit = reader.feed.output_limit(&limits);
    reader.feed.push(frame.into(), limit, hub.clock.unix_time());
}

/// Collects the changes in the locked shards, if any client tracks keys.
pub(crate) fn collect_invalidations(cx: &mut Cx<'_>) {
    let Cx {
        hub, worker, data, ..
    } = cx;
    let modified = &mut worker.modified_keys_buffer;
    let invalid = &mut worker.invalidations;
    data.for_each_locked(|number, shard| hub.tracking.collect(number, shard, modified, invalid));
}

/// Sends invalidations of keys that the command or the server has changed, or that a full table has
/// dropped.
///
/// Call it without locks if possible. The client's own invalidations follow its reply, unless
/// replies are off or `is_answered` is false, which means that the reply comes later.
pub(crate) fn send_invalidations(cx: &mut Cx<'_>, is_answered: bool) {
    let Cx {
        hub,
        worker,
        session,
        reply,
        now_ms,
        ..
    } = cx;
    if hub.keyspace.has_modified_keys() {
        hub.tracking
            .collect_pending(&hub.keyspace, &mut worker.invalidations);
    }
    hub.tracking
        .enforce_limit(max_keys(worker.config()), &mut worker.invalidations);
    if worker.invalidations.is_empty() {
        return;
    }
    let limits = worker.config().client_output_buffer_limit;
    let direct = is_answered && session.reply_mode == ReplyMode::On;
    let own = direct.then_some((session.client.id, &mut **reply));
    let mut delivery = DeliveryContext {
        clients: &hub.clients,
        users: &hub.security.users,
        limits,
        now: UnixTime::from_millis(*now_ms),
        current_client: own,
    };
    hub.tracking.send_invalidations(
        &mut worker.invalidations,
        Some(session.client.id),
        &mut delivery,
    );
}

/// Returns the maximum number of tracked keys, or 0 for no limit.
fn max_keys(config: &Config) -> usize {
    usize::try_from(config.tracking_table_max_keys).unwrap_or(usize::MAX)
}
