//! What the admission and the gateway's plans both must know about the parts of a request.

use crate::core::registry::Command;
use crate::core::spec::handling::SlotMerge;
use crate::data::string::multi::MsetexRequest;
use larder_base::slot::Slot;
use larder_base::slot::SpreadDatabase;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::routing::RoutingView;
use larder_cluster_rules::slot_table::Member;
use larder_resp::args::Args;
use larder_resp::error::Error;

/// Destination of a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PartTarget {
    /// The slot's current owner.
    Slot(Slot),
    Node(NodeId),
}

impl PartTarget {
    /// Its slot; `None` for a whole node.
    pub fn slot(self) -> Option<Slot> {
        match self {
            Self::Slot(slot) => Some(slot),
            Self::Node(_) => None,
        }
    }

    /// The member that it stands for in a view. That member may be absent.
    pub fn member(self, view: &RoutingView) -> Option<&Member> {
        match self {
            Self::Slot(slot) => view.owner(slot),
            Self::Node(id) => view.table.member(id),
        }
    }

    /// The database that must be selected for a part. Requests for a whole node run in the spread
    /// one.
    pub fn database(self, spread: SpreadDatabase) -> usize {
        spread.database_of(self.slot().unwrap_or(Slot::FIRST))
    }
}

/// The arguments of a request that can be split by slot.
pub struct SplitArgs<'a> {
    /// A key at every `step`th position, and its value in between.
    pub keys: Args<'a>,
    pub step: usize,
    /// The words that each part of MSETEX repeats.
    pub options: Option<Args<'a>>,
}

impl<'a> SplitArgs<'a> {
    /// Reads a request.
    ///
    /// # Errors
    /// It is malformed, or has a condition on all its keys.
    pub fn of(command: &'static Command, merge: SlotMerge, args: Args<'a>) -> Result<Self, Error> {
        // The distance between two keys includes the value of MSET.
        let mut step = command.spec.key_step();
        let mut keys = args.from_index(1);
        let mut options = None;
        if merge == SlotMerge::AllSet {
            let request = MsetexRequest::parse(args)?;
            if request.has_condition() {
                return Err(Error::GatewayCrossSlot);
            }
            step = 2;
            keys = request.pairs;
            options = Some(request.option_words);
        }
        if !keys.len().is_multiple_of(step) {
            return Err(Error::wrong_arity(command.full_name.as_str()));
        }
        Ok(Self {
            keys,
            step,
            options,
        })
    }
}
