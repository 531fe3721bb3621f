//! WAIT at the gateway. Each primary waits until its replicas have all writes so far, and the
//! smallest count is the reply.
//!
//! A primary cannot know of writes that a failover has lost. So the gateway replies 0 if a written
//! slot has changed its owner since.

use crate::context::GatewayContext;
use crate::isolation::IsolatedRequest;
use crate::pending::{PendingRequest, RequestPart};
use larder_base::slot::SLOT_COUNT;
use larder_cluster_rules::slot_table::TableVersion;
use larder_command::core::gateway_session::ForwardedWrites;
use larder_command::core::session::Session;

/// Records the slots of a write that was sent by this version of the slot table, so that WAIT can
/// detect their failover.
#[inline]
pub(super) fn record_write(
    session: &mut Session,
    request: &PendingRequest,
    part: &RequestPart,
    table_version: TableVersion,
) {
    let Some(gateway) = session.gateway_mut() else {
        return;
    };
    // A WAIT has covered the earlier writes, so the next one is only about those from here on.
    if gateway
        .forwarded_writes
        .as_ref()
        .is_some_and(|known| known.is_awaited)
    {
        gateway.forwarded_writes = None;
    }
    let slots = match (request.isolated.as_deref(), part.slot()) {
        (Some(IsolatedRequest { slots, .. }), _) => {
            (slots[0].number(), slots[slots.len() - 1].number())
        }
        (None, Some(slot)) => (slot.number(), slot.number()),
        (None, None) => (0, SLOT_COUNT as u16 - 1),
    };
    let known = gateway.forwarded_writes.get_or_insert(ForwardedWrites {
        table_version,
        slots,
        is_awaited: false,
    });
    known.slots = (known.slots.0.min(slots.0), known.slots.1.max(slots.1));
}

/// Whether a failover may have lost a write of the client. Each loss is reported once.
pub(super) fn take_lost_writes(context: &mut GatewayContext<'_>) -> bool {
    let view = context.view();
    let hub = &context.worker.hub;
    let session = &mut *context.session;
    let mut is_lost = false;
    if let Some(writes) = &mut session.replicated_writes {
        is_lost = writes.copies(&hub.replication, &session.client).is_none();
    }

    if let Some(gateway) = session.gateway_mut()
        && let Some(writes) = &mut gateway.forwarded_writes
    {
        writes.is_awaited = true;
        let (first, last) = writes.slots;
        let table_version = writes.table_version;
        let mut ranges = view.table.ranges.iter();
        if ranges
            .any(|range| range.start <= last && first <= range.end && range.epoch > table_version)
        {
            gateway.forwarded_writes = None;
            is_lost = true;
        }
    }

    is_lost
}
