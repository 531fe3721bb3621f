//! Balance of the workers' load. A new connection goes to the worker with the fewest, but a few
//! busy ones may then share a worker while others are idle.
//!
//! A worker's load is the share of the time in which its runtime does not wait for events. Each
//! worker publishes it once a second. From the second time in a row that it is above
//! `LOADED_PERMILLE` while another one is below `IDLE_PERMILLE`, the worker gives one connection to
//! that one. A connection's part of the load is estimated from its number of commands, so requests
//! pay nothing for the measurement.

use std::mem;
use std::rc::{Rc, Weak};
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::runtime::Handle;

use crate::connection::scratch::WorkerContext;
use crate::connection::transfer::{ConnectionSlot, HandoffTiming};
use crate::worker::WorkerHandle;

/// Load above which a worker gives connections away.
const LOADED_PERMILLE: u64 = 800;
/// Load below which a worker receives them.
const IDLE_PERMILLE: u64 = 500;
/// Time for which a connection stays after a move. It limits the harm if the estimate of its load
/// was wrong.
const STAY_NS: u64 = 10_000_000_000;

/// One worker's measurement of its load.
pub(crate) struct Balancer {
    /// Start of the measurement, and the runtime's busy time until then.
    since_ns: u64,
    busy_before: Duration,
    /// The last measurement found an imbalance, so the connections have counted their commands
    /// since then.
    was_unbalanced: bool,
}

impl Balancer {
    /// Starts a measurement on the worker's thread.
    pub(crate) fn new(context: &WorkerContext) -> Self {
        Self {
            since_ns: context.hub.clock.mono_ns(),
            busy_before: busy_time(),
            was_unbalanced: false,
        }
    }

    /// Publishes the load since the last call, and moves a connection if the workers are
    /// unbalanced.
    pub(crate) fn balance(&mut self, context: &WorkerContext) {
        let last = mem::replace(self, Self::new(context));
        let busy_ns = self.busy_before.saturating_sub(last.busy_before).as_nanos() as u64;
        let load = busy_ns * 1000 / self.since_ns.saturating_sub(last.since_ns).max(1);
        context
            .handle()
            .load_permille
            .store(load, Ordering::Relaxed);
        if load <= LOADED_PERMILLE {
            return;
        }

        let loads = context
            .thread
            .group
            .workers
            .iter()
            .map(|other| (other, other.load_permille.load(Ordering::Relaxed)));
        let Some((target, target_load @ ..IDLE_PERMILLE)) = loads.min_by_key(|(_, load)| *load)
        else {
            return;
        };

        // `choose` counts the commands since its last call. So it also runs at the first imbalance,
        // whose choice is not used, to start the count for the second.
        self.was_unbalanced = true;
        let chosen = choose(context, load, load - target_load, self.since_ns);

        // Until the target has measured its new load, no other worker chooses it.
        let claim = || {
            let load = &target.load_permille;
            load.compare_exchange(
                target_load,
                IDLE_PERMILLE,
                Ordering::Relaxed,
                Ordering::Relaxed,
            )
            .is_ok()
        };
        if let Some(slot) = chosen
            && last.was_unbalanced
            && claim()
        {
            give(context, &slot, target);
        }
    }
}

/// The time in which this thread's runtime has run tasks.
fn busy_time() -> Duration {
    Handle::current().metrics().worker_total_busy_duration(0)
}

/// The connection whose part of `load` is nearest to half of the `gap` to the target. One that
/// would close more than three quarters of it stays, because the two workers would merely swap
/// their roles. That includes a single busy connection.
fn choose(context: &WorkerContext, load: u64, gap: u64, now_ns: u64) -> Option<Rc<ConnectionSlot>> {
    let mut busy = Vec::new();
    for slot in context
        .connections
        .borrow()
        .iter()
        .filter_map(Weak::upgrade)
    {
        let commands = slot.take_new_commands();
        if commands > 0 {
            busy.push((slot, commands));
        }
    }

    let all_commands: u64 = busy.iter().map(|(_, commands)| commands).sum();
    let is_settled = |slot: &ConnectionSlot| {
        slot.moved_ns
            .is_none_or(|moved_ns| now_ns >= moved_ns + STAY_NS)
    };
    busy.into_iter()
        .map(|(slot, commands)| (slot, load * commands / all_commands))
        .filter(|(slot, part)| {
            *part <= gap * 3 / 4 && is_settled(slot) && slot.may_leave(HandoffTiming::Unnoticed)
        })
        .min_by_key(|(_, part)| part.abs_diff(gap / 2))
        .map(|(slot, _)| slot)
}

/// Moves a connection to another worker. It stays if that worker's queue is full.
fn give(context: &WorkerContext, slot: &ConnectionSlot, target: &WorkerHandle) {
    let Ok(place) = target.queue.try_reserve() else {
        return;
    };
    let Some(handoff) = slot.take(HandoffTiming::Unnoticed) else {
        return;
    };
    // The connection's task on this thread ends when it finds the slot empty.
    slot.client.signal(0);
    context.stats.borrow().connections_moved_out.add(1);
    context.handle().connections.fetch_sub(1, Ordering::Relaxed);
    target.connections.fetch_add(1, Ordering::Relaxed);
    place.send(handoff);
}
