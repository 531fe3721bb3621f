//! Parts of a forwarded request that run on this node.

use std::sync::Arc;

use crate::account::PartReply;
use crate::call::{CallOutcome, ReplyNotifier};
use crate::context::GatewayContext;
use crate::pending::RequestPart;
use larder_base::limits::REQUEST_MAX_BYTES;
use larder_base::wait::{RetryReason, Wait};
use larder_command::cluster::gateway::handle_message;
use larder_command::core::context::WorkerLocal;
use larder_command::core::gateway_link::{REPLY_TOO_LARGE, Refusal};
use larder_command::core::session::Session;
use larder_command::dispatch::execute::{CommandOutcome, execute};
use larder_command::transaction;
use larder_hub::clients::{Client, flag};
use larder_resp::reply::{Proto, Reply};
use larder_resp::reply_framing::ReplyFramer;
use larder_resp::request::{RequestLimits, Scan, Scanner};

/// Runs a part as a link to this node would.
///
/// # Errors
/// The slot is not served here now.
pub(crate) fn run_locally(
    context: &mut GatewayContext<'_>,
    proto: Proto,
    part: &RequestPart,
    notifier: &ReplyNotifier,
) -> Result<PartReply, CallOutcome> {
    // `execute` would count an attempt that cannot succeed as a rejected command, so the slot is
    // checked first.
    let router = &context.worker.hub.cluster.router;
    let has_lease = context.worker.state.has_lease;
    if part
        .slot()
        .is_some_and(|slot| !has_lease || !router.serves(slot))
    {
        if !has_lease || router.is_stopped() {
            context.order().meet_outage();
        }
        return Err(CallOutcome::Unsent);
    }

    let mut session = Session::for_link(Arc::clone(&context.session.client));
    session.db = part.target.database(context.worker.hub.keyspace.spread());
    session.no_touch = context.session.no_touch;
    if let Some(link) = session.link_mut() {
        link.client = part.client;
        link.user_id = context.session.user_id();
        // The reply of a command for the whole node may depend on its user, so a part with a caller
        // names that user.
        let user = context
            .session
            .login
            .user
            .as_ref()
            .filter(|_| part.caller.is_some());
        link.script_user = user.map(|user| user.name.as_str().into());
    }

    let mut reply = Reply::new(proto);
    reply.set_limit(notifier.account.reply_limit_bytes());
    let mut scanner = Scanner::new();
    let limits = RequestLimits::new(REQUEST_MAX_BYTES, true);
    let mut at = 0;
    let mut is_refused = false;
    let mut last = Vec::new();

    while at < part.bytes.len() {
        let Scan::Request { consumed_bytes } = scanner.scan(&part.bytes[at..], &limits) else {
            return Err(CallOutcome::Unsent);
        };
        let args = scanner.args(&part.bytes[at..]);
        let outcome = handle_message(context.worker, &mut session, &mut reply, args)
            .unwrap_or_else(|| execute(context.worker, &mut session, &mut reply, args));

        // The link's session ends with this function, so the client's session takes over the writes
        // for which the reply must wait.
        if let Some(writes) = session.replicated_writes.take() {
            context
                .session
                .replicated_writes
                .get_or_insert_default()
                .append(*writes);
        }

        if outcome != CommandOutcome::Done {
            transaction::discard(&context.worker.hub, &mut session);
            // The retry takes a link to this node, on which it can wait for the slot.
            let is_busy = outcome == CommandOutcome::Retry(RetryReason::Wait(Wait::Reservation))
                || context.worker.hub.keyspace.has_reservations();
            return Err(if is_busy {
                CallOutcome::Refused(Refusal::SlotBusy)
            } else {
                CallOutcome::Unsent
            });
        }
        at += consumed_bytes;
        // CLIENT KILL may have named its own client.
        context.session.closing = context.session.closing.or(session.closing);

        let may_have_messages = session.client.has(flag::TRACKING | flag::PUBSUB);
        // The values that the reply shares with the store are copied below, so the client needs
        // room for all of it.
        if reply.exceeds_limit() || !notifier.make_room(reply.pending_bytes()) {
            if may_have_messages {
                // Messages behind the reply are discarded with it. The client must not miss them
                // without notice, so it is disconnected.
                context
                    .worker
                    .hub
                    .evict_client(&session.client, reply.pending_bytes());
            }
            reply.discard();
            reply.error(&REPLY_TOO_LARGE);
        }

        last.clear();
        reply.take_into(&mut last);
        if may_have_messages {
            queue_messages(context.worker, &session.client, &mut last);
        }

        let refusal = Refusal::decode(&last);
        is_refused |= refusal.is_some();
        if refusal == Some(Refusal::ClusterDown) {
            context.order().meet_outage();
        }
    }

    if is_refused {
        return Err(CallOutcome::Unsent);
    }
    Ok(PartReply::new(&notifier.account, last))
}

/// Queues the messages behind the reply for the client, because the reply may become a part of
/// another one.
fn queue_messages(worker: &mut WorkerLocal, client: &Client, output: &mut Vec<u8>) {
    if let Ok(Some(length)) = ReplyFramer::default().find_end(output)
        && length < output.len()
    {
        let limit = client.output_limit(&worker.state.config().client_output_buffer_limit);
        client.push(
            output.split_off(length).into(),
            limit,
            worker.state.unix_time(),
        );
    }
}
