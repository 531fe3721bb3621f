//! How a handler blocks its client, as BLPOP does.
//!
//! A handler that finds no data calls [`block_client`]. The client joins the queues of its keys,
//! and its connection parks the session and the request. `dispatch::blocking` runs the request
//! again when one of the keys changes.
//!
//! A parked request must not depend on its time of arrival, as `$` of XREAD does. Its handler
//! passes a rewritten request to [`block_client`].

use std::sync::Arc;

use crate::core::context::Cx;
use crate::core::gateway_link::PROVISIONAL;
use crate::core::key_positions;
use crate::core::registry::Command;
use crate::core::session::RunMode;
use crate::core::wait::blocked::{FillWait, PendingWait, TimeoutReply};
use crate::data::long_double::{self, ParsedDecimal};
use larder_base::wait::Wait;
use larder_hub::clients::blocked::{WaitKind, Waiter};
use larder_resp::args::{Args, OwnedArgs};
use larder_resp::error::Error;
use larder_store::value::ValueType;

/// Longest timeout in ms.
const TIMEOUT_MAX_MS: f64 = i64::MAX as f64;

/// A handler's request to block its client.
pub(crate) struct WaitRequest<'a> {
    /// The client waits for any of these keys.
    pub keys: &'a [&'a [u8]],
    /// `None` means no timeout.
    pub timeout_ms: Option<u64>,
    pub on_timeout: TimeoutReply,
    /// Replaces the request when it runs again.
    pub args: Option<OwnedArgs>,
}

/// Parses a timeout in seconds to ms. `None` means no timeout.
///
/// # Errors
/// The timeout is not a number, too large, or negative.
pub fn parse_timeout(text: &[u8]) -> Result<Option<u64>, Error> {
    let seconds = match long_double::parse(text).ok_or(Error::TimeoutNotAFloat)? {
        ParsedDecimal::Finite(seconds) => seconds.to_f64(),
        ParsedDecimal::Infinite if text.first() == Some(&b'-') => f64::NEG_INFINITY,
        ParsedDecimal::Infinite => f64::INFINITY,
    };
    let wait_ms = (seconds * 1000.0).ceil();
    if wait_ms > TIMEOUT_MAX_MS {
        return Err(Error::TimeoutOutOfRange);
    }
    if seconds < 0.0 {
        return Err(Error::TimeoutNegative);
    }
    Ok((seconds > 0.0).then_some(wait_ms as u64))
}

/// Blocks the client. A handler calls it last, and only if it has changed and written nothing.
///
/// Within EXEC or a script, commands do not block: this function writes the timeout reply at once.
///
/// # Errors
/// The gateway has requests of this client on other nodes. The command waits for them.
pub(crate) fn block_client(cx: &mut Cx<'_>, wait: WaitRequest<'_>) -> Result<(), Error> {
    if cx.data.keeps_locks {
        wait.on_timeout.write(cx.reply);
        return Ok(());
    }
    if cx.session.has_forwarded() {
        return Err(Error::wait(Wait::Forwarded));
    }

    // A retried command keeps its position in the queues and its deadline.
    let waiting = cx.session.waiting.as_mut();
    let (ticket, deadline_ms) = match waiting.and_then(|waiting| waiting.queue_place.take()) {
        Some(place) => (Some(place.ticket), place.deadline_ms),
        None => (
            None,
            wait.timeout_ms
                .map(|timeout_ms| cx.now_ms.saturating_add(timeout_ms)),
        ),
    };

    // A client whose command runs again is still in its queues. A primary sends no command that
    // blocks, and if one does all the same, nothing could resume it.
    let skips_queues = cx.session.run_mode == RunMode::Rerun || cx.session.is_internal();
    let waiter = if skips_queues {
        None
    } else {
        Some(join_queues(cx, wait.keys, ticket))
    };
    cx.pending_wait = Some(PendingWait {
        waiter,
        deadline_ms,
        on_timeout: wait.on_timeout,
        args: wait.args,
        fill: None,
    });
    Ok(())
}

/// The way in which a read waits for a fill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FillOutcome {
    /// The read may not wait, or not any longer. The handler writes its reply.
    Unawaited,
    /// The client is blocked. The handler must return without a reply.
    Blocked,
    /// The gateway waits, and repeats the read. The handler writes the reply for the case that the
    /// gateway stops waiting, and must change nothing.
    Provisional,
}

/// Makes a read wait for up to `timeout_ms`, until another client has filled one of the keys. A
/// handler calls it before it writes a reply.
///
/// # Errors
/// As [`block_client`].
pub(crate) fn wait_for_fill(
    cx: &mut Cx<'_>,
    keys: &[&[u8]],
    timeout_ms: u64,
    fill: FillWait,
) -> Result<FillOutcome, Error> {
    if cx.data.keeps_locks || cx.session.is_internal() {
        return Ok(FillOutcome::Unawaited);
    }

    if let Some(link) = cx.session.link() {
        // Only a gateway that names its client expects a provisional reply.
        if link.client.is_some() {
            cx.reply.raw(PROVISIONAL);
            return Ok(FillOutcome::Provisional);
        }
        // The next request of a gateway's client does not arrive here, so it could not end the
        // wait.
        if link.is_shared || fill.ends_at_input {
            return Ok(FillOutcome::Unawaited);
        }
    }

    // The read runs again at each recheck, so the deadline of its first attempt counts.
    let first_deadline_ms = cx.session.queue_place().and_then(|place| place.deadline_ms);
    let deadline_ms = first_deadline_ms.unwrap_or(cx.now_ms + timeout_ms);
    if deadline_ms <= cx.now_ms {
        return Ok(FillOutcome::Unawaited);
    }

    let on_timeout = TimeoutReply::Null;
    block_client(
        cx,
        WaitRequest {
            keys,
            timeout_ms: Some(timeout_ms),
            on_timeout,
            args: None,
        },
    )?;
    if let Some(wait) = &mut cx.pending_wait {
        wait.fill = Some(FillWait {
            recheck_ms: fill.recheck_ms.min(deadline_ms),
            ..fill
        });
    }
    Ok(FillOutcome::Blocked)
}

/// Returns whether the running request has already waited, here or at a gateway.
#[inline]
pub(crate) fn has_waited(cx: &Cx<'_>) -> bool {
    let is_repeated = cx
        .session
        .link()
        .and_then(|link| link.client)
        .is_some_and(|client| client.is_repeating);
    is_repeated || cx.session.run_mode == RunMode::Rerun || cx.session.queue_place().is_some()
}

fn join_queues(cx: &mut Cx<'_>, names: &[&[u8]], ticket: Option<u64>) -> Arc<Waiter> {
    let waits_for = wait_kind(cx.command);
    let db = cx.data.db;
    let mut names = names.to_vec();
    names.sort_unstable();
    names.dedup();
    let mut keys: Vec<(usize, Box<[u8]>)> = Vec::with_capacity(names.len());
    for name in names {
        let key = cx.data.key(name);
        cx.data.db(&key).observers_mut().add_blocked_client(name);
        keys.push((db, name.into()));
    }
    cx.hub.clients.blocked.register(
        &cx.session.client,
        waits_for,
        keys,
        cx.data.locked_shards(),
        ticket,
    )
}

/// Returns the data that a command waits for. Without the flag `BLOCKING`, a command waits only
/// under GUARD.
fn wait_kind(command: &Command) -> WaitKind {
    command
        .spec
        .blocking
        .map_or(WaitKind::Fill, |rule| rule.waits_for)
}

/// Returns whether a key has the type that the command waits for. If so, the client gets the
/// WRONGTYPE error of another key; otherwise it stays blocked.
///
/// Lists and sorted sets disappear when empty, so any key counts. Streams can be empty, so only the
/// changed key counts.
pub(crate) fn has_awaited_type(cx: &mut Cx<'_>, args: Args<'_>) -> bool {
    let command = cx.command;
    let changed = cx.worker.serving_key.clone();
    let (wanted, keys) = match (wait_kind(command), &changed) {
        // The consumer group was deleted with the stream, which is an error for the client.
        (WaitKind::StreamGroup, _) => return true,
        (WaitKind::Fill, _) => return true,
        (WaitKind::Stream, Some(key)) => (ValueType::Stream, vec![&**key]),
        (WaitKind::Stream, None) => (ValueType::Stream, Vec::new()),
        (WaitKind::List, _) => (ValueType::List, blocking_keys(command, args)),
        (WaitKind::SortedSet, _) => (ValueType::SortedSet, blocking_keys(command, args)),
    };
    keys.iter().any(|name| {
        let key = cx.data.key(name);
        let found = cx.data.find(&key);
        found.is_some_and(|found| cx.data.db(&key).value_type(found) == wanted)
    })
}

/// Returns whether a request may block outside MULTI.
pub fn may_block(command: &Command, args: Args<'_>) -> bool {
    let blocking = command.spec.blocking;
    blocking.is_some_and(|rule| rule.timeout.position(args).is_some())
}

/// Returns the keys that a blocking request waits for.
fn blocking_keys<'a>(command: &Command, args: Args<'a>) -> Vec<&'a [u8]> {
    let mut keys = Vec::new();
    // A blocked request has valid keys.
    let _ = key_positions::for_each_key(command.spec, args, &mut |at, _| keys.extend(args.get(at)));
    keys
}
