//! Plans commands that the gateway cannot run locally: the requests for each node, and the rule
//! that merges the replies.
//!
//! A plan has at most one part per slot, or two per node.
//!
//! - `transaction` splits transactions by slot.
//! - `coverage` repeats commands on all keys until they have covered each slot.
//! - `merge` combines the replies.
//! - `blocking` rewrites blocking commands for another node.
//! - `caching` records the keys that clients cache.
//! - `scripts` keeps the scripts of forwarded requests for later EVALSHA calls.
//! - `transfer` renames, copies and moves keys to other slots.

mod blocking;
mod caching;
mod coverage;
mod merge;
mod scripts;
mod transaction;
mod transfer;

use std::collections::HashMap;

pub use self::blocking::RemoteBlockingCommand;
pub(crate) use self::blocking::{CLIENT_ID_REQUEST, unblock_request};
pub(crate) use self::caching::{OwnWrites, record_reads};
pub(crate) use self::coverage::Coverage;
pub(crate) use self::merge::{MergeRule, read_bulk, read_integer};
pub(crate) use self::scripts::remember_scripts;
pub(crate) use self::transaction::{SplitTransaction, has_part_run};
pub(crate) use self::transfer::{KeyTransfer, SourceValue, TIME_REQUEST, read_time_ms};
use larder_base::slot::{Slot, slot_of};
use larder_cluster::gateway_order::Scope;
use larder_cluster::id::NodeId;
use larder_cluster::routing::RoutingView;
use larder_cluster::slot_set::SlotSet;
use larder_command::cluster::gateway::{PartTarget, SplitArgs, may_have_effects};
use larder_command::core::context::WorkerState;
use larder_command::core::link::LinkMessage;
use larder_command::core::registry::Command;
use larder_command::core::session::Session;
use larder_command::core::spec::rules::{CoverMerge, GatewayRule, MultiRule, NodeMerge, SlotMerge};
use larder_command::data::elements::parse_scan_cursor;
use larder_command::data::keyspace::existing_database;
use larder_command::data::scan::{OWNED, slot_of_cursor};
use larder_command::dispatch::wait;
use larder_hub::clients::blocked::WaitKind;
use larder_resp::args::{Args, OwnedArgs};
use larder_resp::error::Error;

/// Requests to one node.
#[derive(Debug)]
pub(crate) struct PlannedPart {
    pub target: PartTarget,
    /// The encoded requests, in order.
    pub bytes: Vec<u8>,
    /// Number of requests. Only the last reply counts.
    pub requests: u32,
}

/// Steps that run a command on other nodes.
pub(crate) enum GatewayPlan {
    /// Forward the request unchanged to the slot's owner.
    Forward {
        slot: Slot,
        writes: bool,
        /// No time limit applies.
        is_script: bool,
        /// The client wants to wait for a fill.
        asks_to_wait: bool,
    },
    /// Send several requests and merge the replies.
    Split {
        parts: Vec<PlannedPart>,
        merge_rule: MergeRule,
        writes: bool,
    },
    /// Ask the owners of all slots, and merge their results.
    Cover {
        coverage: Box<Coverage>,
        merge_rule: MergeRule,
        writes: bool,
        /// No time limit applies, as for a script.
        is_long: bool,
    },
    /// Forward over a dedicated connection, because the command may block.
    Block {
        slot: Slot,
        command: &'static Command,
    },
    /// WATCH keys on another node, over a dedicated connection.
    Watch { slot: Slot },
    /// Run a transaction, on the connection that watches its keys if there is one.
    Exec {
        /// MULTI, the queued commands and EXEC.
        part: PlannedPart,
        writes: bool,
        is_script: bool,
        /// It follows a WATCH on another node.
        is_watched: bool,
    },
    /// Run a transaction as one transaction for each slot.
    SplitExec(Box<SplitTransaction>),
    /// Copy the value of a key to another slot.
    Transfer(KeyTransfer),
    /// Reply with this error.
    Refused(Error),
}

impl GatewayPlan {
    /// The requests beside which it may be pending.
    #[inline]
    pub(crate) fn scope(&self) -> Scope {
        let is_of_node = |part: &PlannedPart| part.target.slot().is_none();
        match self {
            Self::Split {
                parts, merge_rule, ..
            } if *merge_rule == MergeRule::Scan || parts.iter().any(is_of_node) => Scope::Alone,
            Self::Exec {
                is_watched: true, ..
            } => Scope::Alone,
            Self::Watch { .. } | Self::Block { .. } | Self::Transfer(_) | Self::SplitExec(_) => {
                Scope::Alone
            }
            Self::Cover { .. } => Scope::AllSlots,
            Self::Forward { .. } | Self::Split { .. } | Self::Exec { .. } | Self::Refused(_) => {
                Scope::Slots
            }
        }
    }

    /// Returns whether the request may run a script.
    pub(crate) fn is_script(&self) -> bool {
        match self {
            Self::Forward { is_script, .. } | Self::Exec { is_script, .. } => *is_script,
            Self::SplitExec(transaction) => transaction.has_script,
            _ => false,
        }
    }
}

/// Plans a command that `admit` sent to other nodes. EXEC leaves the session's queue in
/// place. `slot` is that of all keys, if `admit` has found that they share one.
pub(crate) fn plan(
    view: &RoutingView,
    worker: &mut WorkerState,
    session: &Session,
    args: Args<'_>,
    slot: Option<Slot>,
) -> GatewayPlan {
    let command = match worker.last_command.resolve(&args) {
        Ok(command) => command,
        Err(error) => return GatewayPlan::Refused(error),
    };

    let writes = may_have_effects(command);
    if command.spec.multi == MultiRule::Exec {
        return match &session.transaction {
            Some(transaction) if slot.is_none() && session.remote_watched_slot().is_none() => {
                SplitTransaction::new(view, transaction)
                    .map(Box::new)
                    .map_or_else(GatewayPlan::Refused, GatewayPlan::SplitExec)
            }
            _ => exec(session, slot),
        };
    }

    // PURGE and KEYS visit all keys. They would delay the other clients of a shared upstream, and
    // could not yield in place.
    let is_long = matches!(
        command.spec.gateway,
        GatewayRule::WholeCluster | GatewayRule::AllSlots(CoverMerge::Concat)
    );
    match (slot, command.spec.gateway) {
        (None, GatewayRule::AllNodes(merge)) => plan_all_nodes(view, merge, args, writes),
        (None, GatewayRule::AllDatabases) => {
            let coverage = Box::new(Coverage::new(args, SlotSet::all()));
            GatewayPlan::Cover {
                coverage,
                merge_rule: MergeRule::Flushed,
                writes,
                is_long,
            }
        }
        (None, GatewayRule::AllSlots(merge)) => {
            let merge_rule = match merge {
                CoverMerge::Flushed => MergeRule::Flushed,
                CoverMerge::Sum => MergeRule::Sum,
                CoverMerge::Concat => MergeRule::Concat,
            };
            GatewayPlan::Cover {
                coverage: Box::new(Coverage::new(args, SlotSet::hash_slots())),
                merge_rule,
                writes,
                is_long,
            }
        }
        (None, GatewayRule::WholeCluster) => {
            let coverage = Box::new(Coverage::new(args, SlotSet::hash_slots()));
            GatewayPlan::Cover {
                coverage,
                merge_rule: MergeRule::Sum,
                writes,
                is_long,
            }
        }
        (Some(slot), _) if command.spec.multi == MultiRule::Watch => GatewayPlan::Watch { slot },
        (Some(slot), _) if wait::may_block(command, args) => plan_blocking(slot, command),
        (Some(slot), _) => GatewayPlan::Forward {
            slot,
            writes,
            is_script: command.spec.script.is_some() || is_long,
            asks_to_wait: false,
        },
        (None, GatewayRule::EachSlot(merge)) => match split(command, merge, args) {
            Ok(SplitRequest { parts, merge_rule }) => GatewayPlan::Split {
                parts,
                merge_rule,
                writes,
            },
            Err(error) => GatewayPlan::Refused(error),
        },
        (None, GatewayRule::TwoSlots(rule)) => {
            let find_database = |number| existing_database(worker.config(), session, number);
            KeyTransfer::new(rule, args, session.db, view.table.spread, find_database)
                .map_or_else(GatewayPlan::Refused, GatewayPlan::Transfer)
        }
        (None, _) => GatewayPlan::Refused(Error::GatewayCrossSlot),
    }
}

/// Plans a request that may block. One that waits for a fill mostly is a hit, so it tries the
/// shared upstream first.
fn plan_blocking(slot: Slot, command: &'static Command) -> GatewayPlan {
    if command
        .spec
        .blocking
        .is_some_and(|rule| rule.waits_for == WaitKind::Fill)
    {
        GatewayPlan::Forward {
            slot,
            writes: may_have_effects(command),
            is_script: false,
            asks_to_wait: true,
        }
    } else {
        GatewayPlan::Block { slot, command }
    }
}

/// A request as one request for each slot.
pub(super) struct SplitRequest {
    pub parts: Vec<PlannedPart>,
    pub merge_rule: MergeRule,
}

/// Splits a request by slot. Each part keeps the order of its keys.
fn split(
    command: &'static Command,
    merge: SlotMerge,
    args: Args<'_>,
) -> Result<SplitRequest, Error> {
    let SplitArgs {
        keys,
        step,
        options,
    } = SplitArgs::of(command, merge, args)?;

    let mut places: HashMap<Slot, usize> = HashMap::new();
    let mut parts: Vec<(Slot, Vec<&[u8]>)> = Vec::new();
    let mut order = Vec::with_capacity(keys.len() / step);
    for at in (0..keys.len()).step_by(step) {
        let slot = slot_of(&keys[at]);
        let place = *places.entry(slot).or_insert_with(|| {
            parts.push((slot, args.get(0).into_iter().collect()));
            parts.len() - 1
        });
        order.push(place as u16);
        parts[place]
            .1
            .extend((at..at + step).filter_map(|at| keys.get(at)));
    }

    let merge_rule = match merge {
        SlotMerge::Elements => MergeRule::Reorder(order),
        SlotMerge::AllOk | SlotMerge::AllSet => MergeRule::AllOk,
        SlotMerge::Sum => MergeRule::Sum,
    };

    let encode = |(slot, words): (Slot, Vec<&[u8]>)| {
        let Some(options) = options else {
            return part(PartTarget::Slot(slot), None, &words);
        };
        let count = ((words.len() - 1) / step).to_string();
        let mut counted = vec![words[0], count.as_bytes()];
        counted.extend(&words[1..]);
        for word in options.iter() {
            counted.push(word);
        }
        part(PartTarget::Slot(slot), None, &counted)
    };

    Ok(SplitRequest {
        parts: parts.into_iter().map(encode).collect(),
        merge_rule,
    })
}

/// Encodes a request to one node, behind the message that belongs to it.
pub(super) fn part(
    target: PartTarget,
    message: Option<LinkMessage<'_>>,
    words: &[&[u8]],
) -> PlannedPart {
    let mut bytes = Vec::new();
    if let Some(message) = message {
        message.encode_into(&mut bytes);
    }
    OwnedArgs::from_slices(words)
        .as_args()
        .encode_into(&mut bytes);
    PlannedPart {
        target,
        bytes,
        requests: 1 + u32::from(message.is_some()),
    }
}

fn plan_all_nodes(
    view: &RoutingView,
    merge: NodeMerge,
    args: Args<'_>,
    writes: bool,
) -> GatewayPlan {
    let mut nodes: Vec<NodeId> = view.table.present().map(|member| member.id).collect();
    if matches!(merge, NodeMerge::FewestReplicas) {
        nodes.retain(|id| view.table.owned_ranges(*id).next().is_some());
    }
    if nodes.is_empty() {
        return GatewayPlan::Refused(Error::ClusterDown);
    }

    let merge_rule = match merge {
        NodeMerge::Scan => return scan(args),
        NodeMerge::AllOk => MergeRule::AllOk,
        NodeMerge::AnyOk => MergeRule::AnyOk,
        NodeMerge::Sum => MergeRule::Sum,
        NodeMerge::FewestReplicas => MergeRule::FewestReplicas,
        NodeMerge::Union => MergeRule::Union,
        NodeMerge::SumByName => MergeRule::SumByName,
        NodeMerge::HotKeys => MergeRule::HotKeys,
        NodeMerge::RandomKey => MergeRule::RandomKey,
        NodeMerge::Keyspace => MergeRule::Keyspace,
    };
    parts_for_nodes(&nodes, merge_rule, args, writes)
}

fn parts_for_nodes(
    nodes: &[NodeId],
    merge_rule: MergeRule,
    args: Args<'_>,
    writes: bool,
) -> GatewayPlan {
    let words: Vec<&[u8]> = args.iter().collect();
    let mut parts = Vec::new();
    for id in nodes {
        if merge_rule == MergeRule::RandomKey {
            // A rejected request of another client may have left its slots to cover on the shared
            // link. They would limit this DBSIZE, so the message clears them.
            parts.push(part(
                PartTarget::Node(*id),
                Some(LinkMessage::Cover(None)),
                &[b"DBSIZE"],
            ));
        }
        parts.push(part(PartTarget::Node(*id), None, &words));
    }

    GatewayPlan::Split {
        parts,
        merge_rule,
        writes,
    }
}

/// Sends a SCAN call to the owner of the slot at which the cursor continues.
fn scan(args: Args<'_>) -> GatewayPlan {
    let cursor = match parse_scan_cursor(&args[1]) {
        Ok(cursor) => cursor,
        Err(error) => return GatewayPlan::Refused(error),
    };
    let mut words: Vec<&[u8]> = args.iter().collect();
    words.insert(2, OWNED);
    let parts = vec![part(PartTarget::Slot(slot_of_cursor(cursor)), None, &words)];
    GatewayPlan::Split {
        parts,
        merge_rule: MergeRule::Scan,
        writes: false,
    }
}

fn exec(session: &Session, slot: Option<Slot>) -> GatewayPlan {
    let Some(transaction) = &session.transaction else {
        return GatewayPlan::Refused(Error::ExecWithoutMulti);
    };

    let slot = slot.or(session.remote_watched_slot());
    let mut writes = false;
    let mut has_script = false;
    let mut bytes = Vec::new();

    OwnedArgs::from_slices(&["MULTI"])
        .as_args()
        .encode_into(&mut bytes);
    for (command, args) in &transaction.queue {
        let args = args.as_args();
        writes |= may_have_effects(command);
        has_script |= command.spec.script.is_some();
        args.encode_into(&mut bytes);
    }
    OwnedArgs::from_slices(&["EXEC"])
        .as_args()
        .encode_into(&mut bytes);

    let Some(slot) = slot else {
        return GatewayPlan::Refused(Error::GatewayCrossSlot);
    };
    let requests = transaction.queue.len() as u32 + 2;
    let part = PlannedPart {
        target: PartTarget::Slot(slot),
        bytes,
        requests,
    };
    GatewayPlan::Exec {
        part,
        writes,
        is_script: has_script,
        is_watched: session.remote_watched_slot().is_some(),
    }
}

#[cfg(test)]
mod tests {
    use larder_command::core::spec::rules::{CoverMerge, GatewayRule, NodeMerge, SlotMerge};
    use larder_command::families;

    #[test]
    fn replies_are_merged_by_the_response_policy_of_redis() {
        let mut merged = 0;
        for command in families::table().all() {
            let tips = command.spec.tips;
            let rule = command.spec.gateway;
            let policy = tips
                .iter()
                .find_map(|tip| tip.strip_prefix("response_policy:"));
            let is_merged = matches!(
                rule,
                GatewayRule::EachSlot(_)
                    | GatewayRule::AllSlots(_)
                    | GatewayRule::AllDatabases
                    | GatewayRule::AllNodes(_)
            );
            let Some(policy) = policy.filter(|_| is_merged) else {
                continue;
            };
            let expected = match rule {
                GatewayRule::EachSlot(SlotMerge::Sum)
                | GatewayRule::AllSlots(CoverMerge::Sum)
                | GatewayRule::AllNodes(NodeMerge::Sum) => "agg_sum",
                GatewayRule::AllNodes(NodeMerge::FewestReplicas) => "agg_min",
                GatewayRule::AllNodes(NodeMerge::AnyOk) => "one_succeeded",
                GatewayRule::EachSlot(SlotMerge::AllOk | SlotMerge::AllSet)
                | GatewayRule::AllSlots(CoverMerge::Flushed)
                | GatewayRule::AllDatabases
                | GatewayRule::AllNodes(NodeMerge::AllOk) => "all_succeeded",
                _ => "special",
            };
            assert_eq!(policy, expected, "{}", command.full_name);
            merged += 1;
        }
        assert!(merged > 6, "only {merged} commands have a response policy");
    }
}
