//! Chooses the kind of upstream for a request. There is no order between two upstreams, so all
//! pending requests of a client for one slot must be of one kind.

use super::Pipeline;
use crate::pending::{RequestKind, RequestPart};
use crate::plan::{GatewayPlan, MergeRule};
use larder_cluster::slot_set::SlotSet;

impl Pipeline {
    /// The kind of a request that follows the pending ones.
    pub(super) fn kind_in_order(&self, plan: &GatewayPlan) -> RequestKind {
        let kind = kind_of(plan);
        // Replies keep their order, so the reply to a read behind a pending write waits for that
        // write anyway. On the upstream for writes, the read can be sent at once behind a write of
        // its slot, and so can a later write behind the read.
        let follows_write = kind == RequestKind::Read
            && self.may_have_other_kind(kind)
            && self.pending.iter().any(|other| other.writes);
        if follows_write {
            RequestKind::Write
        } else {
            kind
        }
    }

    /// Whether a request of the same slot is pending on another kind of upstream.
    pub(super) fn would_overtake(&self, plan: &GatewayPlan, kind: RequestKind) -> bool {
        self.may_have_other_kind(kind) && self.shares_slot(plan, kind)
    }

    fn may_have_other_kind(&self, kind: RequestKind) -> bool {
        self.has_pending() && self.common_kind != Some(kind)
    }

    /// Whether a pending request of another kind has a slot of this plan.
    fn shares_slot(&self, plan: &GatewayPlan, kind: RequestKind) -> bool {
        let others = self.pending.iter().filter(|other| other.kind != kind);
        let mut pending_slots = others
            .flat_map(|other| &other.parts)
            .filter_map(RequestPart::slot);
        match plan {
            GatewayPlan::Forward { slot, .. } => pending_slots.any(|other| other == *slot),
            GatewayPlan::Split { parts, .. } => {
                let slots: SlotSet = parts.iter().filter_map(|part| part.target.slot()).collect();
                pending_slots.any(|other| slots.contains(other))
            }
            // The other plans send nothing, or they are exclusive and start only when nothing is
            // pending.
            _ => false,
        }
    }
}

/// The kind of a request by itself.
fn kind_of(plan: &GatewayPlan) -> RequestKind {
    match plan {
        GatewayPlan::Forward {
            is_script, writes, ..
        }
        | GatewayPlan::Exec {
            is_script, writes, ..
        } => RequestKind::of(*is_script, *writes),
        // WAIT blocks at the other node, where it would delay the other clients of a shared
        // upstream. So it takes one for scripts.
        GatewayPlan::Split {
            merge_rule, writes, ..
        } => RequestKind::of(*merge_rule == MergeRule::FewestReplicas, *writes),
        GatewayPlan::Cover {
            is_long, writes, ..
        } => RequestKind::of(*is_long, *writes),
        GatewayPlan::SplitExec(split) => RequestKind::of(split.has_script, split.writes),
        GatewayPlan::Block { .. } => RequestKind::Blocking,
        GatewayPlan::Watch { .. } => RequestKind::Watch,
        GatewayPlan::Transfer(_) => RequestKind::Write,
        GatewayPlan::Refused(_) => RequestKind::Read,
    }
}
