//! A write whose acknowledgement matters, as a gateway sends it to the owner of a slot. Its reply is held as on a real
//! connection: until the replicas have the write, and only while the node has its lease and its slots.

use std::sync::Arc;

use larder::base::slot::Slot;
use larder::cluster::slot_set::SlotSet;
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

/// A request for the keys of one slot.
pub struct CoveredRequest {
    /// The process that has received it.
    hub: Arc<Hub>,
    session: Session,
    slot: Slot,
    args: OwnedArgs,
    has_run: bool,
    awaited: Option<AwaitedWrites>,
}

impl CoveredRequest {
    /// Connects to a machine; `None` if no node runs there.
    pub fn new(host: &Host, slot: Slot, words: &[String]) -> Option<Self> {
        let hub = Arc::clone(host.node()?.hub());
        let session = host.link_session()?;
        Some(Self { hub, session, slot, args: OwnedArgs::from_slices(words), has_run: false, awaited: None })
    }

    /// Runs the request, or waits for the replicas.
    pub fn poll(&mut self, hosts: &[Host]) -> Outcome {
        let runs_process = |host: &&Host| host.node().is_some_and(|node| Arc::ptr_eq(node.hub(), &self.hub));
        let Some(host) = hosts.iter().find(runs_process).filter(|host| host.is_leased()) else {
            return Outcome::Failed;
        };
        if !self.has_run {
            let mut slots = SlotSet::default();
            slots.insert(self.slot);
            self.session.link_mut().expect("a link").slots_to_cover = Some(Box::new(slots));
            let Some(reply) = host.ask_in(&mut self.session, &self.args) else { return Outcome::Pending };
            let covered = format!("\r\n{0}-{0}\r\n:", self.slot.number());
            if !reply.starts_with(':') && !reply.contains(&covered) {
                return Outcome::Failed;
            }
            self.has_run = true;
            self.awaited = self.session.replicated_writes.as_mut().and_then(|writes| writes.take_awaited());
        }
        let Some(awaited) = &mut self.awaited else { return Outcome::Acknowledged };
        self.hub.replication.drop_applied(&mut awaited.writes);
        if awaited.failovers != self.hub.replication.failovers() {
            return Outcome::Failed;
        }
        if awaited.writes.is_empty() { Outcome::Acknowledged } else { Outcome::Pending }
    }
}
