//! Applies the [messages](LinkMessage) that a gateway sends over its link.

use crate::admin::tracking;
use crate::core::cover::parse_ranges;
use crate::core::gateway_link::LinkMessage;
use crate::core::session::{Origin, Session};
use larder_hub::Hub;
use larder_hub::security::user::user_id;
use larder_resp::args::Args;
use larder_resp::reply::Reply;

/// Applies and answers a request if it is a message on a link. Returns false for any other request.
#[inline]
pub fn handle_message(hub: &Hub, session: &mut Session, reply: &mut Reply, args: Args<'_>) -> bool {
    let Origin::Link(link) = &mut session.origin else {
        return false;
    };
    let Some(message) = LinkMessage::decode(args) else {
        return false;
    };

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
        LinkMessage::Clocks(clocks) => link.clocks = clocks,
        LinkMessage::Take => {
            match link.reservation.take() {
                Some(reservation) => reply.relay_owned(reservation.reply),
                None => reply.null_array(),
            }
            return true;
        }
        LinkMessage::TrackFor(id) => tracking::track_next_for(hub, session, id),
        LinkMessage::Cover(ranges) => {
            // A command with invalid ranges covers no slot, which the gateway reports.
            link.slots_to_cover =
                ranges.map(|text| Box::new(parse_ranges(text.as_bytes()).unwrap_or_default()));
        }
    }

    reply.ok();
    true
}
