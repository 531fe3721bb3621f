//! The INFO section with the health status of this server or its cluster, and a line for each
//! member. INFO shows it on request, and with `everything`. The gateway port shows it too, although
//! it hides the cluster otherwise.

use crate::admin::info::{InfoContext, InfoText};
use larder_cluster_rules::node_removal::Shortfall;
use larder_cluster_rules::slot_table::Member;
use larder_hub::events::losses;

pub(super) fn write(text: &mut InfoText, context: &mut InfoContext<'_, '_>) {
    let cx = &context.cx;
    let health = cx.hub.health();
    text.field("health_status", health.status.name());
    text.field("health_reason", health.reason);
    text.field("health_next_step", health.next_step);
    text.field("health_survivable_failures", health.survivable_failures);

    if !cx.hub.cluster.is_enabled() {
        return;
    }
    if let Some(loss) = losses::describe_recent(&cx.hub.events.recent(), cx.unix_time()) {
        text.field("health_loss", loss);
    }

    let view = cx.hub.cluster.router.view();
    let address = |member: &Member| {
        let (host, port) = member.client_address.endpoint_for(cx.session.network);
        format!("{host}:{port}")
    };
    if cx.session.serves_gateway() {
        // Tools continue there. It is empty before the node has joined.
        text.field(
            "health_client_address",
            view.table
                .member(view.node_id)
                .map(address)
                .unwrap_or_default(),
        );
    }

    let status = cx.hub.cluster.status();
    let situation = status.situation(&view.table);
    for member in &view.table.members {
        if let Some(Shortfall { keys, bytes }) = situation.shortfall(member.id) {
            text.field(
                &format!("health_shortfall_{}", member.id),
                format_args!("keys={keys},bytes={bytes}"),
            );
        }

        let state = match member.absence {
            _ if member.is_restarting() => "restarting",
            Some(_) => "down",
            None => "up",
        };
        let since_ms = member
            .absence
            .map_or(0, |absence| absence.since.as_millis());
        // The name comes last, because it may contain a comma.
        text.field(
            &format!("health_node_{}", member.id),
            format_args!(
                "state={state},down_since_ms={since_ms},address={},name={}",
                address(member),
                member.name
            ),
        );
    }
}
