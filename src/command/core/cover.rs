//! A node's share of a command on all keys of the cluster, such as FLUSHALL or DBSIZE.
//!
//! Slots move while the nodes run such a command, so to ask each node once would miss some slots
//! and repeat others. The gateway therefore names the slots that it wants, and asks again for those
//! that no node has covered (`cluster/gateway/coverage.rs`).
//! ```text
//! LinkMessage::Cover("0-99 200-299")
//! DBSIZE                                ["0-99 250-299", 17]
//! ```
//! The reply has the covered slots, and then the usual reply for exactly these. No key or value can
//! take the place of the slots. As for any command on data, the reply leaves only under a lease,
//! and after the replicas have its writes.
//!
//! A handler calls [`Cover::begin`] before its work and [`Cover::finish`] after it. Its row has
//! [`GatewayRule::AllSlots`](crate::core::spec::handling::GatewayRule::AllSlots).

use crate::core::context::Cx;
use larder_base::slot::ALL_SLOTS_COUNT;
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::TableVersion;

/// The slots on which a command works for a gateway.
#[derive(Debug)]
pub struct Cover {
    /// The wanted slots that this node served at the start.
    pub slots: SlotSet,
    /// Version of the slot table at the start.
    pub table_version: TableVersion,
}

impl Cover {
    /// Takes the slots that a gateway has named. `None` for an ordinary request, which concerns all
    /// keys of this node.
    pub fn begin(cx: &mut Cx<'_>) -> Option<Self> {
        // The request that followed the slots may have been rejected. They are not meant for
        // another client's script.
        let wanted = cx
            .session
            .link_mut()?
            .slots_to_cover
            .take()
            .filter(|_| !cx.data.keeps_locks)?;
        let router = &cx.hub.cluster.router;
        let table_version = router.view().table.version;
        Some(Self {
            slots: router.served().intersection(&wanted),
            table_version,
        })
    }

    /// Begins the reply, and returns the covered slots: those that have not left this node since
    /// the start, not even for a moment. The caller must write the result for exactly these. A
    /// write must still hold its locks.
    pub fn finish(self, cx: &mut Cx<'_>) -> SlotSet {
        let router = &cx.hub.cluster.router;
        // A slot that has returned is served only after the table with its new epoch is installed.
        let served = router.served();
        let unchanged = router
            .view()
            .table
            .slots_where(|range| range.epoch <= self.table_version);
        let covered = self.slots.intersection(&served).intersection(&unchanged);
        cx.reply.array(2);
        cx.reply.bulk_str(&format_ranges(&covered));
        covered
    }
}

/// Formats slots as in `0-99 200-299`.
pub fn format_ranges(slots: &SlotSet) -> String {
    let ranges: Vec<String> = slots
        .to_ranges()
        .iter()
        .map(|(start, end)| format!("{start}-{end}"))
        .collect();
    ranges.join(" ")
}

/// Parses the result of [`format_ranges`]; `None` for any other text.
pub fn parse_ranges(text: &[u8]) -> Option<SlotSet> {
    let mut slots = SlotSet::default();
    for range in str::from_utf8(text).ok()?.split_terminator(' ') {
        let (start, end) = range.split_once('-')?;
        let end: u16 = end
            .parse()
            .ok()
            .filter(|&end| usize::from(end) < ALL_SLOTS_COUNT)?;
        slots.insert_range(start.parse().ok().filter(|&start| start <= end)?, end);
    }
    Some(slots)
}

#[cfg(test)]
mod tests {
    use super::{format_ranges, parse_ranges};

    #[test]
    fn only_valid_ranges_are_parsed() {
        for text in ["", "7-7", "0-99 200-16383"] {
            assert_eq!(
                parse_ranges(text.as_bytes())
                    .map(|slots| format_ranges(&slots))
                    .as_deref(),
                Some(text)
            );
        }
        for text in ["7", "9-7", "0-16399", "a-b", " 0-1"] {
            assert_eq!(parse_ranges(text.as_bytes()), None, "{text}");
        }
    }
}
