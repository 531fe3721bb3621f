//! The end of a connection with unanswered requests: its invalidations [go on](crate::abandoned),
//! and its other writes are dropped.
//!
//! An invalidation may make sense only together with a dropped write, like the SET before an
//! EXPIRE, or the DEL after a RENAME. Then it does not run, and its keys are evicted instead.

use std::collections::HashSet;
use std::mem::take;

use super::{Pipeline, encode};
use crate::abandoned::AbandonedWrite;
use crate::context::GatewayContext;
use crate::pending::{PartState, RequestKind, RequestPart, find_in_commands};
use crate::plan::split;
use crate::retry::{denial, denial_of};
use larder_base::slot::slot_in;
use larder_command::cluster::gateway::{PartTarget, may_have_effects};
use larder_command::core::keys::{first_routing_arg, for_each_key};
use larder_command::core::link::stamp::Stamp;
use larder_command::core::registry::Command;
use larder_command::core::spec::flags::{BLOCKING, READONLY};
use larder_command::core::spec::rules::{GatewayRule, MultiRule};
use larder_config::choices::WriteAcks;
use larder_resp::args::Args;
use larder_store::write_order::{Wait, WriteKind};

/// What the earlier unanswered writes of a connection mean for the next one.
#[derive(Default)]
struct Abandonment {
    has_dropped_write: bool,
    /// An invalidation has found no room.
    has_overflowed: bool,
    /// The keys of the overwrites that go on.
    overwritten: HashSet<Vec<u8>>,
}

impl Pipeline {
    /// Whether requests have no reply, so that [`Self::keep_invalidations`] may find some.
    pub fn has_unanswered(&self) -> bool {
        self.has_pending() || self.is_closing || self.stalled
    }

    /// Ends the pipeline of a closed connection. `input` has the requests that it has not begun.
    pub fn keep_invalidations(&mut self, context: &mut GatewayContext<'_>, input: &[u8]) {
        context.worker.refresh_now();
        let mut abandonment = Abandonment::default();
        if let Some(transaction) = self.pending.front_mut().or(self.dropped.first_mut()) {
            transaction
                .parts
                .extend(self.later_waves.drain(..).flatten().map(RequestPart::from));
        }
        for request in take(&mut self.pending)
            .into_iter()
            .chain(take(&mut self.dropped))
        {
            // The client wants its next writes only after an element has come, or if the watched
            // keys are unchanged.
            if !matches!(request.kind, RequestKind::Ordinary | RequestKind::Script) {
                return;
            }
            // The parts of a transaction over several slots belong together.
            abandonment.has_dropped_write |= request.parts.iter().any(has_other_write);
            for part in request.parts {
                let stamp = part.stamp.unwrap_or(self.arrivals.stamp());
                abandonment.add(context, part, stamp);
            }
        }
        let session = &context.session;
        if !session.authenticated || !session.watched.is_empty() || self.watch.is_some() {
            return;
        }
        let mut is_in_transaction = session.transaction.is_some();
        let mut parts = Vec::new();
        find_in_commands(input, |command, args, later_bytes| {
            let spec = command.spec;
            let is_transaction = matches!(spec.multi, MultiRule::Begin | MultiRule::Exec);
            let is_harmless = spec.has_keys()
                || spec.has(READONLY)
                || spec.gateway == GatewayRule::AnyNode
                || is_transaction;
            // Other commands may change the database or the user of the next ones, or make them
            // conditional.
            if !is_harmless || spec.has(BLOCKING) || spec.multi == MultiRule::Watch {
                return Some(());
            }
            // The commands of a transaction cannot run one by one, and count only if EXEC follows.
            abandonment.has_dropped_write |= is_transaction;
            if is_transaction {
                is_in_transaction = spec.multi != MultiRule::Exec;
            }
            if denial_of(context, command, args).is_some() {
                return is_in_transaction.then_some(());
            }
            let stamp = self.arrivals.advance(later_bytes);
            parts.extend(parts_of(context.session.db, command, args));
            if !is_in_transaction {
                for part in parts.drain(..) {
                    abandonment.add(context, part, stamp);
                }
            }
            // The rest may be millions of requests, which would stall the worker only to be
            // dropped.
            abandonment.has_overflowed.then_some(())
        });
    }
}

/// Whether a part is unanswered, and has a write that is no invalidation. A copy between slots is
/// one, and has no bytes.
fn has_other_write(part: &RequestPart) -> bool {
    let is_other = |command: &Command, args: Args<'_>| {
        may_have_effects(command) && command.spec.write_kind(args) == WriteKind::Other
    };
    part.reply().is_none()
        && (part.bytes.is_empty()
            || part
                .find_in_commands(|command, args| is_other(command, args).then_some(()))
                .is_some())
}

/// One part for each slot of a request that can be split, and otherwise at most one.
fn parts_of(db: usize, command: &'static Command, args: Args<'_>) -> Vec<RequestPart> {
    if let (0, GatewayRule::EachSlot(merge)) = (db, command.spec.gateway) {
        return split(command, merge, args)
            .into_iter()
            .flat_map(|split| split.parts)
            .map(RequestPart::from)
            .collect();
    }
    let slot = first_routing_arg(command.spec, args).map(|at| slot_in(db, &args[at]));
    slot.map(|slot| RequestPart::new(PartTarget::Slot(slot), encode(args), 1))
        .into_iter()
        .collect()
}

impl Abandonment {
    fn add(&mut self, context: &mut GatewayContext<'_>, part: RequestPart, stamp: Stamp) {
        let Some(slot) = part.slot() else { return };
        let may_repeat = context.worker.state.config().cluster_write_acks != WriteAcks::All;
        if part.reply().is_some() || denial(context, &part).is_some() {
            return;
        }
        self.has_dropped_write |= has_other_write(&part) || part.may_have_written && !may_repeat;
        let keys = self.outdated_keys(&part);
        if keys.is_empty() {
            return;
        }
        let mut write = AbandonedWrite {
            bytes: part.bytes,
            requests: part.requests,
            stamp: Stamp {
                wait: Wait::Abandoned,
                ..stamp
            },
            call: if let PartState::Sent(call) = part.state {
                Some(call)
            } else {
                None
            },
            may_have_written: false,
            fence: context.worker.hub.cluster.fences.own(),
        };
        if self.has_dropped_write {
            write.evict(&keys);
        }
        self.has_overflowed |=
            !context
                .upstreams
                .abandoned
                .add(slot, write, &keys, context.worker.state.mono_ms());
    }

    /// The keys that would have a wrong value without this part.
    fn outdated_keys(&mut self, part: &RequestPart) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        part.find_in_commands(|command, args| {
            if !may_have_effects(command) {
                return None::<()>;
            }
            let kind = command.spec.write_kind(args);
            // A command whose keys are unknown would fail.
            let _ = for_each_key(command.spec, args, |at, _| {
                if kind == WriteKind::Overwrite {
                    self.overwritten.insert(args[at].to_vec());
                }
                if kind != WriteKind::Other || self.overwritten.contains(&args[at]) {
                    keys.push(args[at].to_vec());
                }
            });
            None
        });
        keys
    }
}
