//! How a command meets the slots that gateways have
//! [reserved](larder_hub::cluster::reservations).

use crate::core::context::Cx;
use crate::core::gateway_link::reservation::{ReservationStage, WRITE_AGE_MAX, write_age};
use crate::core::session::{RunMode, Session};
use larder_base::slot::Slot;
use larder_base::wait::Wait;
use larder_cluster_rules::reservations::Sharing;
use larder_resp::error::Error;

/// Checks under the locks that no other request has reserved the command's slot.
///
/// # Errors
/// The command must wait, here or on another link. Its shards are unlocked.
#[inline(always)]
pub(super) fn check(cx: &mut Cx<'_>, slot: Slot) -> Result<(), Error> {
    if cx.hub.cluster.reservations.is_reserved(slot) {
        return wait_for_turn(cx, slot);
    }
    Ok(())
}

#[cold]
fn wait_for_turn(cx: &mut Cx<'_>, slot: Slot) -> Result<(), Error> {
    if let Some(link) = cx.session.link_mut() {
        if link.active_reservation.is_some() {
            return Ok(());
        }
        if link.is_shared {
            cx.data.unlock();
            return Err(link.record_busy(Some(slot)));
        }
    }

    // With a place in the queue, the request cannot starve. Only a connection makes sure that it is
    // used or given up in time.
    if cx.session.run_mode == RunMode::Direct
        && !cx.session.is_internal()
        && cx.session.reservation().is_none()
    {
        let reservations = &cx.hub.cluster.reservations;
        let place = reservations.join(vec![slot], Sharing::Shared, Some(&cx.session.client));
        cx.session.waiting_mut().reservation = Some(place);
    }

    let place = cx.session.reservation();
    if place.is_some_and(|place| place.is_granted(cx.hub.run_time())) {
        return Ok(());
    }
    cx.data.unlock();
    Err(Error::wait(Wait::Reservation))
}

/// Releases the slot of a part that has run under its link's reservation.
#[inline(never)]
pub(crate) fn release_after_part(session: &Session, slot: Option<Slot>) {
    if let Some(link) = session.link()
        && let Some(active) = &link.active_reservation
        && active.stage != ReservationStage::Preparation
        && !active.has_refusal
        && let Some(slot) = slot
    {
        active.slots.release(slot);
    }
}

/// Tells a gateway of a recent write over several slots, of which its read may see only a part. The
/// handler of a read that gateways split calls this first, and must not fail afterwards.
#[inline]
pub(crate) fn report_recent_write(cx: &mut Cx<'_>) {
    if let Some(link) = cx.session.link()
        && link.active_reservation.is_none()
        && !cx.data.keeps_locks
        && let Some(slot) = cx.slot
    {
        let age = cx.hub.cluster.reservations.write_age(slot);
        if age < WRITE_AGE_MAX {
            write_age(cx.reply, age);
        }
    }
}
