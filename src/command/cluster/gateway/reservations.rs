//! The owner's side of a gateway's [reservations](crate::core::gateway_link::reservation).

use crate::core::context::WorkerLocal;
use crate::core::gateway_link::LinkSession;
use crate::core::gateway_link::reservation::{
    ActiveReservation, Effect, Patience, ReservationStage, ReserveRequest,
};
use crate::core::session::Session;
use crate::dispatch::eviction::evict_from;
use crate::dispatch::route::{self, AdmitError};
use larder_base::slot::Slot;
use larder_base::wait::{Wait, left_ms};
use larder_cluster_rules::reservations::Sharing;
use larder_config::choices::WriteAcks;
use larder_hub::clients::PauseKind;
use larder_resp::error::Error;

/// Reserves slots for a link. Returns false if they are taken or paused, and the request's
/// [`Patience`] does not allow that wait.
///
/// # Errors
/// It must be tried again, or this node could not run its parts now.
pub(super) fn reserve(
    worker: &mut WorkerLocal,
    session: &mut Session,
    request: ReserveRequest<'_>,
) -> Result<bool, AdmitError> {
    let place = session.take_reservation();
    // Otherwise the parts would wait with their slots reserved, and hold up all readers.
    if let Some((kind, until)) = worker.hub.clients.paused(worker.state.unix_time())
        && (kind == PauseKind::All || request.effect != Effect::Reads)
    {
        if request.patience != Patience::Pause {
            return Ok(false);
        }
        let left_ms = left_ms(worker.state.now_ms, until.as_millis());
        return Err(AdmitError::Wait(Wait::ClientPause { left_ms }));
    }

    let all = &worker.hub.cluster.reservations;
    let place = place.or_else(|| {
        if request.patience == Patience::None {
            all.try_reserve(request.slots(), &session.client)
        } else {
            Some(all.join(request.slots(), Sharing::Exclusive, Some(&session.client)))
        }
    });
    let Some(reservation) = place else {
        return Ok(false);
    };
    if !reservation.is_granted(worker.hub.run_time()) {
        session.waiting_mut().reservation = Some(reservation);
        return Err(AdmitError::Wait(Wait::Reservation));
    }

    // This comes last, because a hand-over may have had its turn first.
    check_slots(worker, session, reservation.slots(), request.effect)?;
    if let Some(link) = session.link_mut() {
        link.reservations.insert(request.id, reservation);
    }
    Ok(true)
}

/// Checks that parts with this effect could run in the slots now.
fn check_slots(
    worker: &mut WorkerLocal,
    session: &mut Session,
    slots: &[Slot],
    effect: Effect,
) -> Result<(), AdmitError> {
    let hub = &worker.hub;
    let router = &hub.cluster.router;
    if !worker.state.has_lease && !router.is_stopped() {
        return Err(Error::ClusterDown.into());
    }
    if let Some(&slot) = slots.iter().find(|slot| !router.serves(**slot)) {
        let state = &mut worker.state;
        return Err(route::not_served_here(hub, state, session, slot));
    }

    let shards = hub.keyspace.shard_map().shards_of(slots.iter().copied());
    if hub.keyspace.reserved_shards().intersects(shards) {
        return Err(match hub.scripting.running.busy_error(shards) {
            Some(busy) => busy.into(),
            None if session.link().is_some_and(|link| link.is_shared) => Error::SlotBusy.into(),
            None => AdmitError::Wait(Wait::Script),
        });
    }

    let needs_replicas =
        effect != Effect::Reads && worker.state.config().cluster_write_acks != WriteAcks::None;
    let is_unresponsive = |slot: &Slot| hub.replication.is_unresponsive(*slot);
    if needs_replicas && slots.iter().any(is_unresponsive) {
        return Err(Error::ClusterDown.into());
    }

    if effect == Effect::Grows
        && hub.keyspace.ledger.is_full()
        && let Some(slot) = slots.first()
    {
        evict_from(worker, hub.keyspace.shard_map().shard_of(*slot), 0, false)?;
    }
    Ok(())
}

/// Lets the next requests of a link run under one of its reservations. Returns false if it has no
/// such reservation.
pub(super) fn enter(
    link: &mut LinkSession,
    id: u64,
    stage: ReservationStage,
    writes: bool,
) -> bool {
    let Some(mut slots) = link.reservations.remove(&id) else {
        return false;
    };
    slots.has_written |= writes;
    link.active_reservation = Some(Box::new(ActiveReservation {
        id,
        slots,
        stage,
        has_refusal: false,
    }));
    true
}

/// Ends the effect of [`enter`].
pub(super) fn leave(link: &mut LinkSession) {
    link.clocks = None;
    if let Some(active) = link.active_reservation.take()
        && (active.stage != ReservationStage::LastWave || active.has_refusal)
    {
        link.reservations.insert(active.id, active.slots);
    }
}
