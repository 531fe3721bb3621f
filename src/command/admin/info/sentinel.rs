//! INFO on the Sentinel port. It needs no permission, so it has nothing about the keys and the
//! clients of other ports.

use crate::admin::info::SectionVisibility::Always;
use crate::admin::info::sections::uptime_fields;
use crate::admin::info::{InfoContext, InfoSection, InfoText};
use crate::cluster::sentinel::{knows_master, other_sentinels};
use larder_base::version::LARDER_VERSION;
use larder_hub::clients::flag;

pub(super) const SECTIONS: &[InfoSection] = &[
    InfoSection::new("Server", Always, server),
    InfoSection::new("Clients", Always, clients),
    InfoSection::new("Sentinel", Always, sentinel),
];

fn server(text: &mut InfoText, context: &mut InfoContext<'_, '_>) {
    text.field("redis_version", context.cx.worker.config().redis_version);
    text.field("larder_version", LARDER_VERSION);
    text.field("redis_mode", "sentinel");
    text.field("run_id", &context.cx.hub.process.run_id);
    text.field("tcp_port", context.cx.worker.config().sentinel_port);
    uptime_fields(text, context);
}

fn clients(text: &mut InfoText, context: &mut InfoContext<'_, '_>) {
    let mut clients = context.cx.hub.clients.list();
    clients.retain(|client| client.has(flag::SENTINEL_PORT));
    text.field("connected_clients", clients.len());
    text.field("blocked_clients", 0);
    text.field(
        "pubsub_clients",
        clients
            .iter()
            .filter(|client| client.has(flag::PUBSUB))
            .count(),
    );
}

fn sentinel(text: &mut InfoText, context: &mut InfoContext<'_, '_>) {
    let cx = &*context.cx;
    let master = cx.hub.sentinel.master();
    text.field("sentinel_masters", usize::from(master.is_some()));
    text.field("sentinel_tilt", 0);
    text.field("sentinel_tilt_since_seconds", -1);
    text.zeros(&[
        "sentinel_running_scripts",
        "sentinel_scripts_queue_length",
        "sentinel_simulate_failure_flags",
    ]);
    let Some(master) = master else { return };
    let line = format!(
        "name={},status={},address={}:{},slaves=0,sentinels={}",
        cx.hub.config.load().sentinel_master_name,
        if knows_master(cx) { "ok" } else { "sdown" },
        master.client_address.name_or_host(),
        master.client_address.gateway_port,
        other_sentinels(cx).len() + 1
    );
    text.field("master0", line);
}
