//! Applies the [messages](LinkMessage) that a gateway sends over its link.

use super::reservations;
use crate::admin::tracking;
use crate::core::context::WorkerLocal;
use crate::core::cover::parse_ranges;
use crate::core::gateway_link::LinkMessage;
use crate::core::session::{Closing, Origin, Session};
use crate::dispatch::route::{self, AdmitError};
use crate::dispatch::run::CommandOutcome;
use larder_base::wait::RetryReason;
use larder_hub::security::user::user_id;
use larder_resp::args::Args;
use larder_resp::reply::Reply;

/// Applies and answers a request if it is a message on a link. Returns `None` for any other
/// request.
#[inline]
pub fn handle_message(
    worker: &mut WorkerLocal,
    session: &mut Session,
    reply: &mut Reply,
    args: Args<'_>,
) -> Option<CommandOutcome> {
    let Origin::Link(link) = &mut session.origin else {
        return None;
    };
    let message = LinkMessage::decode(args)?;
    let hub = &worker.hub;

    match message {
        LinkMessage::Open { node } => {
            if node != hub.cluster.router.view().node_id
                && let Some(prefix) = node.0.first_chunk()
            {
                link.gateway_node = u64::from_le_bytes(*prefix);
            }
        }
        LinkMessage::Share => link.is_shared = true,
        LinkMessage::AcknowledgeRefusals => link.clear_refusals(),
        LinkMessage::Caller {
            user,
            address,
            is_restricted,
        } => {
            link.user_id = user_id(user);
            let script_user = is_restricted.then_some(user);
            if link.script_user.as_deref() != script_user {
                link.script_user = script_user.map(Box::from);
            }
            session.client.update_labels(|labels| {
                let caller = labels.caller.get_or_insert_default();
                user.clone_into(&mut caller.user);
                address.clone_into(&mut caller.address);
            });
        }
        LinkMessage::Client(client) => link.client = Some(client),
        LinkMessage::Clocks(clocks) => link.clocks = Some(clocks),
        LinkMessage::Take => {
            match link.popped.take() {
                Some(popped) => reply.relay_owned(popped.reply),
                None => reply.null_array(),
            }
            return Some(CommandOutcome::Done);
        }
        LinkMessage::Reserve(request) => {
            match reservations::reserve(worker, session, request) {
                Ok(is_granted) => reply.integer(is_granted.into()),
                Err(AdmitError::Wait(wait)) => {
                    return Some(CommandOutcome::Retry(RetryReason::Wait(wait)));
                }
                Err(AdmitError::Rejected(error)) => {
                    route::write_error(&worker.hub, session, reply, &error);
                }
                Err(AdmitError::Remote(_)) => unreachable!("a link forwards nothing"),
            }
            session.end_request();
            return Some(CommandOutcome::Done);
        }
        LinkMessage::Enter { id, stage, writes } => {
            // The parts that follow must not run without their reservation.
            if !reservations::enter(link, id, stage, writes) {
                session.closing = Some(Closing::AfterReply);
            }
        }
        LinkMessage::Leave => reservations::leave(link),
        LinkMessage::Release(id) => drop(link.reservations.remove(&id)),
        LinkMessage::TrackFor { feed, client } => {
            tracking::track_next_for(hub, session, feed, client);
        }
        LinkMessage::Cover(ranges) => {
            // A command with invalid ranges covers no slot, which the gateway reports.
            link.slots_to_cover =
                ranges.map(|text| Box::new(parse_ranges(text.as_bytes()).unwrap_or_default()));
        }
    }

    reply.ok();
    Some(CommandOutcome::Done)
}
