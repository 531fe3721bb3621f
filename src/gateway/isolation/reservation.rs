//! The gateway's side of a [reservation](larder_command::core::gateway_link::reservation).
//!
//! The first try asks all owners at once, on the shared upstreams, and waits nowhere. After a
//! conflict, the request gives everything back. It then waits at one owner after the other, in the
//! order of their ids, on upstreams of its own. So a request that has slots never stands in a link
//! behind one that waits for them.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use tokio::time::{sleep, timeout};

use super::IsolatedAttempt;
use crate::account::PartReply;
use crate::call::{CallOutcome, UpstreamCall};
use crate::limits::{GATEWAY_RETRY, GATEWAY_SILENCE};
use crate::link::encode_message;
use crate::pending::RequestPart;
use crate::plan::read_integer;
use crate::pool::LentUpstream;
use crate::script_sync::sync_needed;
use crate::upstream::{Upstream, UpstreamKey};
use larder_base::slot::Slot;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::routing::RoutingView;
use larder_command::cluster::gateway::{Hold, PartTarget};
use larder_command::core::gateway_link::reservation::{
    Effect, Patience, ReservationStage, ReserveRequest, encode_slots,
};
use larder_command::core::gateway_link::{LinkMessage, Refusal};

/// A node and one of its databases. A request waits for its slots in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Site {
    node: NodeId,
    database: usize,
}

impl Site {
    fn of(view: &RoutingView, target: PartTarget) -> Option<Self> {
        Some(Self {
            node: target.member(view)?.id,
            database: target.database(view.table.spread),
        })
    }
}

/// What a request needs at one site.
struct Demand {
    key: UpstreamKey,
    /// One of its targets, for the error after a long wait.
    target: PartTarget,
    slots: Vec<Slot>,
}

/// The reservation at one site, which ends with the value.
struct SiteReservation {
    id: u64,
    upstream: Rc<Upstream>,
    lent: Option<LentUpstream>,
    /// Its last wave has released it.
    has_ended: bool,
}

impl Drop for SiteReservation {
    fn drop(&mut self) {
        if !self.has_ended {
            self.upstream.send_message(LinkMessage::Release(self.id));
        }
    }
}

/// All slots of a request, from the moment at which all are granted.
pub(super) struct ReservedSlots<'a> {
    attempt: &'a IsolatedAttempt,
    view: Arc<RoutingView>,
    sites: BTreeMap<Site, SiteReservation>,
    /// A write has run or may have, so the request cannot begin anew.
    has_written: bool,
}

/// A part on its way.
struct SentPart {
    /// Its position in its wave.
    at: usize,
    site: Site,
    call: Rc<UpstreamCall>,
}

impl<'a> ReservedSlots<'a> {
    /// Reserves the slots of the attempt's request.
    ///
    /// # Errors
    /// The outcome of the attempt. A reply is a node's error, such as OOM.
    pub(super) async fn take(attempt: &'a IsolatedAttempt) -> Result<Self, CallOutcome> {
        let mut reserved = Self {
            attempt,
            view: attempt.pool.hub.cluster.router.view(),
            sites: BTreeMap::new(),
            has_written: false,
        };
        let demands = reserved.demands()?;
        if !attempt.options.is_slow && reserved.try_at_once(&demands).await? {
            return Ok(reserved);
        }

        'attempt: loop {
            reserved.sites.clear();
            for (site, demand) in &demands {
                if !reserved.wait_at(*site, demand, Patience::Turn).await? {
                    // That node has paused its clients, which must hold up no slots of the others.
                    reserved.sites.clear();
                    reserved.wait_at(*site, demand, Patience::Pause).await?;
                    continue 'attempt;
                }
            }
            return Ok(reserved);
        }
    }

    /// Asks one site on an upstream of its own. Returns whether it has granted the slots.
    async fn wait_at(
        &mut self,
        site: Site,
        demand: &Demand,
        patience: Patience,
    ) -> Result<bool, CallOutcome> {
        let lent = self.attempt.pool.lend(demand.key);
        let call = self.ask(site, demand, patience, Rc::clone(&lent), Some(lent));
        self.is_granted(demand, &call).await
    }

    /// Groups the slots by site. The node that publishes for a transaction may have none.
    fn demands(&self) -> Result<BTreeMap<Site, Demand>, CallOutcome> {
        let request = &self.attempt.request;
        let slots = request.slots.iter().map(|slot| PartTarget::Slot(*slot));
        let targets = request.parts.iter().map(|part| part.target);

        let mut demands = BTreeMap::new();
        for target in slots.chain(targets.filter(|target| target.slot().is_none())) {
            let key = UpstreamKey::of(&self.view, target, request.proto);
            let Some((site, key)) = Site::of(&self.view, target).zip(key) else {
                return Err(self.without_node(target));
            };
            let demand = demands.entry(site).or_insert_with(|| Demand {
                key,
                target,
                slots: Vec::new(),
            });
            demand.slots.extend(target.slot());
        }
        Ok(demands)
    }

    /// The outcome if a target has no node. A database has none before its first use, which is no
    /// outage.
    fn without_node(&self, target: PartTarget) -> CallOutcome {
        self.attempt.request.awaited.set(target);
        match target.slot() {
            Some(slot) if self.view.table.is_unused_database(slot) => {
                self.attempt.pool.hub.cluster.request_placement(slot);
                CallOutcome::Refused(Refusal::SlotNotServed)
            }
            _ => CallOutcome::Unsent,
        }
    }

    /// Asks all sites together. Returns false if the request must wait for one of them.
    async fn try_at_once(&mut self, demands: &BTreeMap<Site, Demand>) -> Result<bool, CallOutcome> {
        let IsolatedAttempt { pool, options, .. } = self.attempt;
        let mut calls = VecDeque::new();
        for (site, demand) in demands {
            let upstream = if self.attempt.request.effect == Effect::Reads {
                pool.read_upstream(demand.key)
            } else {
                pool.write_upstream(demand.key)
            };
            if upstream.is_full(options.backpressure_bytes) {
                return Ok(false);
            }
            let call = self.ask(*site, demand, Patience::None, upstream, None);
            calls.push_back((demand, call));
        }

        let all_granted = async {
            while let Some((demand, call)) = calls.front() {
                if !self.is_granted(demand, call).await? {
                    return Ok(false);
                }
                calls.pop_front();
            }
            Ok(true)
        };
        if let Ok(outcome) = timeout(GATEWAY_SILENCE, all_granted).await {
            return outcome;
        }

        // A node that has failed must not hold up the slots of the others.
        self.sites.clear();
        for (demand, call) in &calls {
            self.is_granted(demand, call).await?;
        }
        Ok(false)
    }

    /// Sends the request for a site's slots.
    fn ask(
        &mut self,
        site: Site,
        demand: &Demand,
        patience: Patience,
        upstream: Rc<Upstream>,
        lent: Option<LentUpstream>,
    ) -> Rc<UpstreamCall> {
        let id = self.attempt.pool.next_reservation();
        let message = encode_message(LinkMessage::Reserve(ReserveRequest {
            id,
            slots: &encode_slots(&demand.slots),
            effect: self.attempt.request.effect,
            patience,
        }));
        let call = upstream.send(&self.attempt.notifier, &message, 1);

        let reservation = SiteReservation {
            id,
            upstream,
            lent,
            has_ended: false,
        };
        self.sites.insert(site, reservation);
        call
    }

    async fn is_granted(&self, demand: &Demand, call: &UpstreamCall) -> Result<bool, CallOutcome> {
        self.attempt.request.awaited.set(demand.target);
        match call.outcome().await {
            CallOutcome::Reply(reply) if !reply.starts_with(b"-") => {
                Ok(read_integer(&reply) == Some(1))
            }
            failure => Err(without_effect(failure)),
        }
    }

    /// Runs parts that may run at the same time, and returns their replies. After the first write,
    /// a part that its node refuses for now is sent again.
    ///
    /// # Errors
    /// The outcome of the attempt.
    pub(super) async fn run(
        &mut self,
        stage: ReservationStage,
        parts: &[RequestPart],
    ) -> Result<Vec<PartReply>, CallOutcome> {
        let attempt = self.attempt;
        let hub = &attempt.pool.hub;
        let writes =
            stage != ReservationStage::Preparation && attempt.request.effect != Effect::Reads;
        if writes && !self.has_written && !attempt.may_write() {
            return Err(CallOutcome::Unsent);
        }

        let mut replies: Vec<Option<PartReply>> = parts.iter().map(|_| None).collect();
        let mut held_since = None;
        loop {
            let mut failure = None;
            let mut is_reserved = true;
            for sent in self.send(stage, writes, parts, &replies) {
                let outcome = sent.call.outcome().await;
                self.has_written |=
                    writes && !matches!(outcome, CallOutcome::Refused(_) | CallOutcome::Unsent);
                if let CallOutcome::Reply(reply) = outcome {
                    replies[sent.at] = Some(reply);
                    continue;
                }

                is_reserved &= matches!(outcome, CallOutcome::Refused(refusal)
                    if !matches!(refusal, Refusal::Moved(_)));
                if let Some(site) = self.sites.get_mut(&sent.site) {
                    site.has_ended = false;
                }
                failure.get_or_insert((parts[sent.at].target, outcome));
            }

            let Some((target, outcome)) = failure else {
                return Ok(replies.into_iter().flatten().collect());
            };
            if !self.has_written {
                attempt.request.awaited.set(target);
                return Err(without_effect(outcome));
            }

            let now = hub.run_time();
            let since = *held_since.get_or_insert(now);
            if !is_reserved || (Hold { target, since }).check(hub, now).is_err() {
                return Err(CallOutcome::Lost);
            }
            sleep(GATEWAY_RETRY).await;
        }
    }

    /// Sends the parts that have no reply yet.
    fn send(
        &mut self,
        stage: ReservationStage,
        writes: bool,
        parts: &[RequestPart],
        replies: &[Option<PartReply>],
    ) -> Vec<SentPart> {
        let mut by_site: BTreeMap<Site, Vec<usize>> = BTreeMap::new();
        for (at, part) in parts.iter().enumerate() {
            if replies[at].is_none() {
                let site = Site::of(&self.view, part.target).expect("each target has a demand");
                by_site.entry(site).or_default().push(at);
            }
        }

        let notifier = &self.attempt.notifier;
        let mut sent = Vec::with_capacity(parts.len());
        for (site, reservation) in &mut self.sites {
            let Some(positions) = by_site.remove(site) else {
                continue;
            };
            let SiteReservation { id, upstream, .. } = &*reservation;

            upstream.send_message(LinkMessage::Enter {
                id: *id,
                stage,
                writes,
            });
            for at in positions {
                if reservation.lent.is_some() {
                    sync_needed(upstream, notifier, &parts[at].bytes);
                }
                sent.push(SentPart {
                    at,
                    site: *site,
                    call: parts[at].call(upstream, notifier),
                });
            }
            upstream.send_message(LinkMessage::Leave);
            reservation.has_ended = stage == ReservationStage::LastWave;
        }
        sent
    }
}

/// The outcome of an attempt that has written nothing, and so may be repeated.
fn without_effect(outcome: CallOutcome) -> CallOutcome {
    match outcome {
        CallOutcome::Lost | CallOutcome::MayStillRun => CallOutcome::Unsent,
        other => other,
    }
}
