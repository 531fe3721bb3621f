//! The gateway that the Sentinel port names as the master, and the announcement of a switch.
//!
//! All nodes name the same gateway, because they derive it from the slot table. Clients rely on
//! that: some compare the answers of several Sentinels, and some leave a dead master only when
//! another Sentinel announces it.

use crate::Hub;
use crate::clients::{Client, flag};
use crate::pubsub::PubSub;
use larder_base::lock::Mutex;
use larder_cluster_rules::slot_table::{Member, SlotTable};

const SWITCH_CHANNEL: &[u8] = b"+switch-master";

/// State of the Sentinel port.
#[derive(Default)]
pub struct Sentinel {
    /// Apart from the subscriptions of other ports, so that applications cannot forge a switch, and
    /// their messages do not reach this port.
    subscriptions: PubSub,
    master: Mutex<Option<Member>>,
}

impl Sentinel {
    /// The member whose gateway is the master; `None` until a slot table has had a gateway.
    pub fn master(&self) -> Option<Member> {
        self.master.lock().clone()
    }
}

impl Hub {
    /// The subscriptions to which those of this client belong.
    pub fn subscriptions_of(&self, client: &Client) -> &PubSub {
        if client.has(flag::SENTINEL_PORT) {
            &self.sentinel.subscriptions
        } else {
            &self.pubsub
        }
    }

    /// Whether this client may look for the master without a password. It still counts as
    /// unauthenticated, so the bounds on its requests apply, and it makes room for others at
    /// `maxclients`.
    pub fn allows_anonymous_discovery(&self, client: &Client) -> bool {
        client.has(flag::SENTINEL_PORT) && self.config.load().sentinel_anonymous_discovery
    }

    /// Chooses the master by a new slot table, and announces it if its address has changed.
    pub fn choose_sentinel_master(&self, table: &SlotTable) {
        let config = self.config.load();
        if config.sentinel_port == 0 {
            return;
        }
        let Some(master) = choose_master(table) else {
            return;
        };
        let Some(previous) = self.sentinel.master.lock().replace(master.clone()) else {
            return;
        };
        let old_address = gateway_address(&previous);
        let new_address = gateway_address(master);
        if old_address != new_address {
            let message = format!(
                "{} {old_address} {new_address}",
                config.sentinel_master_name
            );
            let limits = &config.client_output_buffer_limit;
            let now = self.clock.unix_time();
            self.sentinel
                .subscriptions
                .publish(SWITCH_CHANNEL, message.as_bytes(), limits, now);
        }
    }
}

/// The member with a gateway that has been present for the longest time, so a node that joins or
/// returns causes no switch. A member that is about to stop, or that cannot reach all slots, is the
/// last choice.
fn choose_master(table: &SlotTable) -> Option<&Member> {
    let is_candidate =
        |member: &&Member| member.is_present() && member.client_address.gateway_port != 0;
    let candidates = table.members.iter().filter(is_candidate);
    candidates.min_by_key(|member| {
        (
            member.is_slow() || table.is_gateway_cut_off(member.id),
            !member.is_active(),
            member.joined_at,
            member.id,
        )
    })
}

/// Host and port as a switch has them, with a space between.
fn gateway_address(member: &Member) -> String {
    format!(
        "{} {}",
        member.client_address.name_or_host(),
        member.client_address.gateway_port
    )
}
