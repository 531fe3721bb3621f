//! A write whose acknowledgement matters, as a gateway sends it to the owner of a slot. Its reply
//! is held as on a real connection: until the replicas have the write, and only while the node has
//! its lease and its slots.

use std::sync::Arc;

use larder::base::slot::Slot;
use larder::cluster_rules::slot_set::SlotSet;
use larder::command::core::replicated_writes::AwaitedWrites;
use larder::command::core::session::Session;
use larder::hub::Hub;
use larder::resp::args::OwnedArgs;

use crate::host::Host;

/// The state of a request.
pub enum Outcome {
    Pending,
    Acknowledged,
    /// The write may have taken effect or not.
    Failed,
}

/// The reply to a write that has run.
pub struct HeldReply {
    /// The process that has run it.
    hub: Arc<Hub>,
    awaited: Option<AwaitedWrites>,
}

impl HeldReply {
    /// Holds the reply to the last request of a session.
    pub fn new(hub: Arc<Hub>, session: &mut Session) -> Self {
        Self {
            hub,
            awaited: session
                .replicated_writes
                .as_mut()
                .and_then(|writes| writes.take_awaited()),
        }
    }

    /// Waits for the replicas.
    pub fn poll(&mut self, hosts: &[Host]) -> Outcome {
        if leased_host(hosts, &self.hub).is_none() {
            return Outcome::Failed;
        }
        let Some(awaited) = &mut self.awaited else {
            return Outcome::Acknowledged;
        };
        self.hub.replication.drop_applied(&mut awaited.writes);
        if awaited.failovers != self.hub.replication.failovers() {
            return Outcome::Failed;
        }
        if awaited.writes.is_empty() {
            Outcome::Acknowledged
        } else {
            Outcome::Pending
        }
    }
}

/// A request for the keys of one slot.
pub struct CoveredRequest {
    /// The process that has received it.
    hub: Arc<Hub>,
    session: Session,
    slot: Slot,
    args: OwnedArgs,
    /// `None` until the request has run.
    reply: Option<HeldReply>,
}

impl CoveredRequest {
    /// Connects to a machine; `None` if no node runs there.
    pub fn new(host: &Host, slot: Slot, words: &[String]) -> Option<Self> {
        let hub = Arc::clone(host.node()?.hub());
        let session = host.link_session()?;
        Some(Self {
            hub,
            session,
            slot,
            args: OwnedArgs::from_slices(words),
            reply: None,
        })
    }

    /// Runs the request, or waits for the replicas.
    pub fn poll(&mut self, hosts: &[Host]) -> Outcome {
        if let Some(reply) = &mut self.reply {
            return reply.poll(hosts);
        }
        let Some(host) = leased_host(hosts, &self.hub) else {
            return Outcome::Failed;
        };
        let mut slots = SlotSet::default();
        slots.insert(self.slot);
        self.session.link_mut().expect("a link").slots_to_cover = Some(Box::new(slots));
        let Some(reply) = host.ask_in(&mut self.session, &self.args) else {
            return Outcome::Pending;
        };
        let covered = format!("\r\n{0}-{0}\r\n:", self.slot.number());
        if !reply.starts_with(':') && !reply.contains(&covered) {
            return Outcome::Failed;
        }
        self.reply
            .insert(HeldReply::new(Arc::clone(&self.hub), &mut self.session))
            .poll(hosts)
    }
}

/// The machine of a process, if that still runs and has its lease.
fn leased_host<'a>(hosts: &'a [Host], hub: &Arc<Hub>) -> Option<&'a Host> {
    let runs_process = |host: &&Host| host.node().is_some_and(|node| Arc::ptr_eq(node.hub(), hub));
    hosts
        .iter()
        .find(runs_process)
        .filter(|host| host.is_leased())
}
