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
pub(crate) use self::transaction::has_part_run;
use self::transaction::{SplitTransaction, whole_transaction};
pub(crate) use self::transfer::{KeyTransfer, SourceValue, read_time_ms};
use crate::link::append_request;
use crate::pending::RequestKind;
use larder_base::num::parse_i64;
use larder_base::slot::{Slot, slot_of};
use larder_cluster_rules::gateway_request_order::{Order, Scope};
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::routing::RoutingView;
use larder_cluster_rules::slot_set::SlotSet;
use larder_command::cluster::gateway::{PartTarget, SplitArgs, may_have_effects};
use larder_command::core::context::WorkerState;
use larder_command::core::gateway_link::LinkMessage;
use larder_command::core::gateway_link::reservation::Effect;
use larder_command::core::registry::Command;
use larder_command::core::session::Session;
use larder_command::core::spec::flags::DENYOOM;
use larder_command::core::spec::handling::{
    CoverMerge, GatewayRule, MultiRule, NodeMerge, SlotMerge,
};
use larder_command::data::elements::parse_scan_cursor;
use larder_command::data::keyspace::existing_database;
use larder_command::data::scan::{OWNED, slot_of_cursor};
use larder_command::dispatch::block_client;
use larder_hub::clients::blocked::WaitKind;
use larder_resp::args::Args;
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
pub(crate) enum Route {
    /// Forward the request unchanged to the slot's owner.
    Forward {
        slot: Slot,
        /// The client wants to wait for a fill.
        asks_to_wait: bool,
    },
    /// Send several reads, or a request to each node, and merge the replies.
    Split(SplitRequest),
    /// Ask the owners of all slots, and merge their results.
    Cover(Box<Coverage>, MergeRule),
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
        /// It follows a WATCH on another node.
        is_watched: bool,
    },
    /// Reserve the slots of a write or a transaction, and then run its parts.
    Isolated(Box<IsolatedPlan>),
    /// Reply with this error.
    Refused(Error),
}

/// A request that runs with its slots reserved.
pub(crate) struct IsolatedPlan {
    pub split: SplitRequest,
    pub steps: IsolatedSteps,
    pub effect: Effect,
}

/// The way in which the parts of an isolated request run.
pub(crate) enum IsolatedSteps {
    /// In waves with these numbers of parts.
    Waves(Vec<usize>),
    /// The value of a key is copied to another slot. The only part is the client's request, which
    /// serves to check its permissions again.
    Transfer(KeyTransfer),
}

impl IsolatedPlan {
    fn route(split: SplitRequest, steps: IsolatedSteps, effect: Effect) -> Route {
        Route::Isolated(Box::new(Self {
            split,
            steps,
            effect,
        }))
    }

    /// Whether it is that of EXEC.
    pub(crate) fn is_transaction(&self) -> bool {
        matches!(self.split.merge_rule, MergeRule::Transaction(_))
    }
}

/// The route of a request, and what the gateway must know to keep its order.
pub(crate) struct GatewayPlan {
    pub route: Route,
    pub kind: RequestKind,
    /// Whether the request may have effects.
    pub writes: bool,
}

impl GatewayPlan {
    /// The plan of a request that gets `error` as its reply.
    pub(crate) fn refused(error: Error) -> Self {
        Self {
            route: Route::Refused(error),
            kind: RequestKind::Read,
            writes: false,
        }
    }

    /// The requests beside which it may be pending.
    #[inline]
    pub(crate) fn scope(&self) -> Scope {
        let is_of_node = |part: &PlannedPart| part.target.slot().is_none();
        match &self.route {
            Route::Split(split)
                if split.merge_rule == MergeRule::Scan || split.parts.iter().any(is_of_node) =>
            {
                Scope::Alone
            }
            Route::Exec { is_watched, .. } if *is_watched => Scope::Alone,
            Route::Split(_) => Scope::SplitRead,
            // Clients rely on these for the order of keys in other slots, too.
            Route::Isolated(plan)
                if plan.is_transaction() || matches!(plan.steps, IsolatedSteps::Transfer(_)) =>
            {
                Scope::Alone
            }
            Route::Isolated(_) => Scope::Isolated,
            Route::Watch { .. } | Route::Block { .. } => Scope::Alone,
            Route::Cover(..) => Scope::AllSlots,
            Route::Forward { .. } | Route::Exec { .. } | Route::Refused(_) => Scope::Slots,
        }
    }

    /// See [`Order::make_way`].
    #[inline]
    pub(crate) fn make_way(&self, order: &mut Order) -> bool {
        let parts = match &self.route {
            Route::Forward { slot, .. } => return order.make_way(Scope::Slots, [*slot]),
            Route::Exec { part, .. } => std::slice::from_ref(part),
            Route::Split(split) => &split.parts,
            Route::Isolated(plan) => &plan.split.parts,
            Route::Cover(..) | Route::Block { .. } | Route::Watch { .. } | Route::Refused(_) => &[],
        };
        let slots = parts.iter().filter_map(|part| part.target.slot());
        order.make_way(self.scope(), slots)
    }
}

/// The most that these commands do in their slots.
fn effect_of<'a>(commands: impl IntoIterator<Item = &'a Command>) -> Effect {
    let effect = |command: &Command| match command {
        _ if command.spec.has(DENYOOM) => Effect::Grows,
        _ if may_have_effects(command) => Effect::Writes,
        _ => Effect::Reads,
    };
    let effects = commands.into_iter().map(effect);
    effects.max().unwrap_or(Effect::Reads)
}

/// Plans a command that `admit` sent to other nodes. EXEC leaves the session's queue in
/// place. `slot` is that of all keys, if `admit` has found that they share one.
pub(crate) fn plan(
    view: &RoutingView,
    worker: &mut WorkerState,
    session: &Session,
    args: Args<'_>,
    slot: Option<Slot>,
) -> Result<GatewayPlan, Error> {
    let command = worker.recent_commands.resolve(&args)?;
    if command.spec.multi == MultiRule::Exec {
        return plan_exec(view, session, slot);
    }

    // PURGE and KEYS visit all keys. They would delay the other clients of a shared upstream, and
    // could not yield in place. Neither could a setting that waits for the leader. A value that is
    // copied to another slot may be large.
    let is_long = matches!(
        command.spec.gateway,
        GatewayRule::WholeCluster
            | GatewayRule::AllSlots(CoverMerge::Concat)
            | GatewayRule::AllNodes(NodeMerge::Settings)
    ) || slot.is_none() && matches!(command.spec.gateway, GatewayRule::TwoSlots(_));
    let cover = |slots, merge_rule| Route::Cover(Box::new(Coverage::new(args, slots)), merge_rule);
    let route = match (slot, command.spec.gateway) {
        (None, GatewayRule::AllNodes(merge)) => Route::Split(plan_all_nodes(view, merge, args)?),
        (None, GatewayRule::AllDatabases) => cover(SlotSet::all(), MergeRule::Flushed),
        (None, GatewayRule::AllSlots(merge)) => {
            let merge_rule = match merge {
                CoverMerge::Flushed => MergeRule::Flushed,
                CoverMerge::Sum => MergeRule::Sum,
                CoverMerge::Concat => MergeRule::Concat,
            };
            cover(SlotSet::hash_slots(), merge_rule)
        }
        (None, GatewayRule::WholeCluster) => cover(SlotSet::hash_slots(), MergeRule::Sum),
        (Some(slot), _) if command.spec.multi == MultiRule::Watch => Route::Watch { slot },
        (Some(slot), _) if block_client::may_block(command, args) => plan_blocking(slot, command),
        (Some(slot), _) => Route::Forward {
            slot,
            asks_to_wait: false,
        },
        (None, GatewayRule::EachSlot(merge)) => {
            let split = split(command, merge, args)?;
            match effect_of([command]) {
                Effect::Reads => Route::Split(split),
                effect => {
                    let steps = IsolatedSteps::Waves(vec![split.parts.len()]);
                    IsolatedPlan::route(split, steps, effect)
                }
            }
        }
        (None, GatewayRule::TwoSlots(rule)) => {
            let find_database = |number| existing_database(worker.config(), session, number);
            let transfer =
                KeyTransfer::new(rule, args, session.db, view.table.spread, find_database)?;
            let words: Vec<&[u8]> = args.iter().collect();
            let split = SplitRequest {
                parts: vec![part(PartTarget::Slot(transfer.source_slot), None, &words)],
                merge_rule: MergeRule::AsIs,
            };
            IsolatedPlan::route(split, IsolatedSteps::Transfer(transfer), Effect::Writes)
        }
        (None, _) => return Err(Error::GatewayCrossSlot),
    };

    let writes = may_have_effects(command);
    let kind = match &route {
        Route::Block { .. } => RequestKind::Blocking,
        Route::Watch { .. } => RequestKind::Watch,
        // WAIT blocks at the other node, where it would delay the other clients of a shared
        // upstream. So it takes one for scripts.
        Route::Split(split) if split.merge_rule == MergeRule::FewestReplicas => RequestKind::Script,
        _ => RequestKind::of(command.spec.script.is_some() || is_long, writes),
    };
    Ok(GatewayPlan {
        route,
        kind,
        writes,
    })
}

/// Plans a request that may block. One that waits for a fill mostly is a hit, so it tries the
/// shared upstream first.
fn plan_blocking(slot: Slot, command: &'static Command) -> Route {
    if command
        .spec
        .blocking
        .is_some_and(|rule| rule.waits_for == WaitKind::Fill)
    {
        Route::Forward {
            slot,
            asks_to_wait: true,
        }
    } else {
        Route::Block { slot, command }
    }
}

/// A request as one request for each slot.
pub(crate) struct SplitRequest {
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
    append_request(&mut bytes, words);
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
) -> Result<SplitRequest, Error> {
    let members = view.table.members.iter();
    let asked = members.filter(|member| member.is_present() || merge == NodeMerge::Settings);
    let mut nodes: Vec<NodeId> = asked.map(|member| member.id).collect();
    if matches!(merge, NodeMerge::FewestReplicas) {
        nodes.retain(|id| view.table.owned_ranges(*id).next().is_some());
    }
    if nodes.is_empty() {
        return Err(Error::ClusterDown);
    }

    let merge_rule = match merge {
        NodeMerge::Scan => return scan(args),
        NodeMerge::AllOk => MergeRule::AllOk,
        NodeMerge::Settings => MergeRule::Settings,
        NodeMerge::AnyOk => MergeRule::AnyOk,
        NodeMerge::Kills if args.len() == 3 => MergeRule::AnyOk,
        NodeMerge::Sum | NodeMerge::Kills => MergeRule::Sum,
        NodeMerge::Report(report) => MergeRule::Report {
            report,
            count: args.get(2).and_then(parse_i64),
        },
        NodeMerge::FewestReplicas => MergeRule::FewestReplicas,
        NodeMerge::Union => MergeRule::Union,
        NodeMerge::SumByName => MergeRule::SumByName,
        NodeMerge::HotKeys => MergeRule::HotKeys,
        NodeMerge::RandomKey => MergeRule::RandomKey,
        NodeMerge::Keyspace => MergeRule::Keyspace,
    };

    let words: Vec<&[u8]> = args.iter().collect();
    let mut parts = Vec::new();
    for id in nodes {
        if merge_rule == MergeRule::RandomKey {
            // A rejected request of another client may have left its slots to cover on the shared
            // link. They would limit this DBSIZE, so the message clears them.
            parts.push(part(
                PartTarget::Node(id),
                Some(LinkMessage::Cover(None)),
                &[b"DBSIZE"],
            ));
        }
        parts.push(part(PartTarget::Node(id), None, &words));
    }

    Ok(SplitRequest { parts, merge_rule })
}

/// Sends a SCAN call to the owner of the slot at which the cursor continues.
fn scan(args: Args<'_>) -> Result<SplitRequest, Error> {
    let cursor = parse_scan_cursor(&args[1])?;
    let mut words: Vec<&[u8]> = args.iter().collect();
    words.insert(2, OWNED);
    let parts = vec![part(PartTarget::Slot(slot_of_cursor(cursor)), None, &words)];
    Ok(SplitRequest {
        parts,
        merge_rule: MergeRule::Scan,
    })
}

fn plan_exec(
    view: &RoutingView,
    session: &Session,
    slot: Option<Slot>,
) -> Result<GatewayPlan, Error> {
    let Some(transaction) = &session.transaction else {
        return Err(Error::ExecWithoutMulti);
    };

    let mut commands = transaction.queue.iter().map(|(command, _)| *command);
    let route = match slot.or(session.remote_watched_slot()) {
        Some(slot) => Route::Exec {
            part: whole_transaction(slot, transaction),
            is_watched: session.remote_watched_slot().is_some(),
        },
        None => {
            let SplitTransaction { waves, merge_rule } = SplitTransaction::new(view, transaction)?;
            let steps = IsolatedSteps::Waves(waves.iter().map(Vec::len).collect());
            let parts = waves.into_iter().flatten().collect();
            let effect = effect_of(commands.clone());
            IsolatedPlan::route(SplitRequest { parts, merge_rule }, steps, effect)
        }
    };

    let writes = commands.clone().any(may_have_effects);
    let kind = RequestKind::of(
        commands.any(|command| command.spec.script.is_some()),
        writes,
    );
    Ok(GatewayPlan {
        route,
        kind,
        writes,
    })
}

#[cfg(test)]
mod tests {
    use larder_command::core::spec::handling::{CoverMerge, GatewayRule, NodeMerge, SlotMerge};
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
                | GatewayRule::AllNodes(NodeMerge::AllOk | NodeMerge::Settings) => "all_succeeded",
                _ => "special",
            };
            assert_eq!(policy, expected, "{}", command.full_name);
            merged += 1;
        }
        assert!(merged > 6, "only {merged} commands have a response policy");
    }
}
