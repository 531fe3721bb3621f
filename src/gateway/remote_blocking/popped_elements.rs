//! The owner's side of a pop that has blocked: its elements must not go into the link of a gateway
//! that is suspended or cut off.
//!
//! The owner pops at once, so other clients see the same as in Redis. But it only tells the gateway
//! that the elements are [`RESERVED`], and the gateway asks for them. If the link ends before that,
//! no client can have them, and they return.

use std::rc::Rc;

use bytes::Bytes;
use tokio::task::spawn_local;
use tokio::time::sleep;
use tracing::warn;

use crate::account::Account;
use crate::call::{CallOutcome, ReplyNotifier};
use crate::limits::GATEWAY_TICK;
use crate::link::encode_request;
use crate::plan::read_bulk;
use crate::pool::UpstreamPool;
use crate::upstream::{Purpose, UpstreamKey};
use larder_base::clock::UnixTime;
use larder_base::slot::Slot;
use larder_command::cluster::gateway::PartTarget;
use larder_command::core::gateway_link::{RESERVED, ReservedElements};
use larder_command::core::registry::Command;
use larder_command::core::session::Session;
use larder_command::core::spec::handling::PopRule;
use larder_hub::Hub;
use larder_hub::clients::Client;
use larder_resp::args::Args;
use larder_resp::reply::{Proto, Reply};
use larder_resp::reply_framing::split_elements;

/// Undoes BLMOVE, unless another client has taken the element from the destination since.
const MOVE_BACK: &[u8] =
    b"if redis.call('LREM', KEYS[2], ARGV[1], ARGV[3]) > 0 then redis.call(ARGV[2], KEYS[1], ARGV[3]) end";

/// Keeps the reply of a blocked command back, if it has popped elements for a link.
pub fn reserve(
    hub: &Hub,
    session: &mut Session,
    output: &mut Reply,
    command: &Command,
    args: Args<'_>,
    slot: Option<Slot>,
) {
    let Some((link, slot)) = session.link_mut().zip(slot) else {
        return;
    };
    let Some(rule) = command.spec.pops else {
        return;
    };
    if output.exceeds_limit() || output.has_errors() {
        return;
    }

    let mut reply = Vec::new();
    std::mem::replace(output, Reply::new(output.proto())).take_into(&mut reply);
    let Some(words) = undo(rule, args, &reply) else {
        return output.relay_owned(reply);
    };

    let undo = encode_request(&words);
    link.popped = Some(Box::new(ReservedElements {
        reply,
        undo,
        slot,
        fence: hub.cluster.fences.own(),
    }));
    output.raw(RESERVED);
}

/// The request that undoes a blocking command with this reply; `None` if it has removed nothing.
fn undo<'a>(rule: PopRule, args: Args<'a>, reply: &'a [u8]) -> Option<Vec<&'a [u8]>> {
    let is_left = |at: usize| {
        args.get(at)
            .is_some_and(|word| word.eq_ignore_ascii_case(b"left"))
    };
    let push = |is_left: bool| if is_left { &b"LPUSH"[..] } else { b"RPUSH" };

    let words = strings(reply)?;
    let (first, popped) = words.split_first()?;
    let mut request: Vec<&[u8]> = match rule {
        PopRule::Left | PopRule::Right => vec![push(rule == PopRule::Left), first],
        // The end is the last argument, or stands before COUNT and its number.
        PopRule::NamedEnd => {
            let has_count = args[args.len() - 1].last().is_some_and(u8::is_ascii_digit);
            vec![
                push(is_left(args.len() - if has_count { 3 } else { 1 })),
                first,
            ]
        }
        PopRule::SortedSet => vec![b"ZADD", first, b"NX"],
        PopRule::Move => {
            let count = if args.get(4).is_none() || is_left(4) {
                &b"1"[..]
            } else {
                b"-1"
            };
            vec![
                b"EVAL",
                MOVE_BACK,
                b"2",
                args.get(1)?,
                args.get(2)?,
                count,
                push(is_left(3)),
                first,
            ]
        }
    };

    // The reverse order restores a list, and puts each score before its member.
    request.extend(popped.iter().rev());
    Some(request)
}

/// All strings and scores of a reply, in order; `None` if it has anything else.
fn strings(reply: &[u8]) -> Option<Vec<&[u8]>> {
    match reply.first()? {
        b'$' => Some(vec![read_bulk(reply)?]),
        b',' => Some(vec![reply[1..].strip_suffix(b"\r\n")?]),
        _ => Some(
            split_elements(reply)?
                .into_iter()
                .map(strings)
                .collect::<Option<Vec<_>>>()?
                .concat(),
        ),
    }
}

/// Returns the elements of a link that has ended, as soon as their slot is served.
pub fn give_back(pool: &Rc<UpstreamPool>, reservation: ReservedElements) {
    let pool = Rc::clone(pool);
    spawn_local(async move {
        let slot = reservation.slot.number();
        if !send_undo(&pool, reservation).await {
            warn!(
                "an element of slot {slot} may be lost: its blocked client has left, and it could not be put back"
            );
        }
    });
}

async fn send_undo(pool: &UpstreamPool, reservation: ReservedElements) -> bool {
    let hub = &pool.hub;
    let account = Account::new(hub, &Client::detached(UnixTime::ZERO));
    let notifier = ReplyNotifier::for_task(account).await;
    let target = PartTarget::Slot(reservation.slot);
    let request = Bytes::from(reservation.undo);
    while !reservation.fence.is_closed() {
        let router = &hub.cluster.router;
        if hub.may_forward_writes(router.is_leased(hub.clock.boot_time()))
            && let Some(key) = UpstreamKey::of(&router.view(), target, Proto::Resp2)
        {
            // A shared upstream has the permissions of the client that it has named last, and these
            // may not allow the request. So it takes an upstream of its own.
            let upstream = pool.dedicated_upstream(key, Purpose::Waits);
            let outcome = upstream.send(&notifier, &request, 1).outcome().await;
            upstream.close();
            match outcome {
                CallOutcome::Reply(reply) => return !reply.starts_with(b"-"),
                CallOutcome::Lost | CallOutcome::MayStillRun => return false,
                _ => {}
            }
        }
        sleep(GATEWAY_TICK).await;
    }
    false
}
