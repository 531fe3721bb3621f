//! The keys in which another node's copies may differ from the slots of this one: those that either
//! journal names after the latest common checkpoint.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::node::Node;
use crate::replication::error::TransferError;
use crate::rpc::message::{RpcRequest, RpcResponse};
use crate::task_yield::wait_for_shards;
use larder_base::slot::Slot;
use larder_cluster_rules::id::NodeProcess;
use larder_cluster_rules::slot_set::SlotSet;
use larder_hub::Hub;
use larder_store::replication::journal::KeyNames;
use larder_store::replication::slot_journal::{JournalSpan, JournalTail};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Spans that one request names.
const SPANS_PER_PAGE: usize = 512;
/// How far the other node's clock may have moved against this one's since a checkpoint. Its
/// unchanged keys expire that much earlier. A slow response looks like a move
/// back, which ends no key early.
const CLOCK_SHIFT_MS: RangeInclusive<i64> = -2_000..=500;

/// The response to a request for journals; `None` for any other request.
pub async fn respond(hub: &Hub, request: &RpcRequest) -> Option<RpcResponse> {
    let keyspace = &hub.keyspace;
    Some(match request {
        RpcRequest::Checkpoints { slots } => {
            let slots = SlotSet::from_ranges(slots);
            wait_for_shards(keyspace, keyspace.shard_map().shards_of(slots.iter())).await;
            let stored = keyspace
                .journal_tails(keyspace.slots_with_keys(slots.iter()))
                .into_iter();
            RpcResponse::Checkpoints {
                slots: stored.map(|(slot, tails)| (slot.number(), tails)).collect(),
                now_ms: hub.clock.wall_ms(),
            }
        }
        RpcRequest::ChangedKeys { spans } => {
            RpcResponse::ChangedKeys(read_journals(hub, spans).await)
        }
        _ => return None,
    })
}

async fn read_journals(hub: &Hub, spans: &[JournalSpan]) -> Option<Vec<KeyNames>> {
    let keyspace = &hub.keyspace;
    let slots = spans.iter().filter_map(|span| Slot::new(span.slot));
    wait_for_shards(keyspace, keyspace.shard_map().shards_of(slots)).await;
    keyspace.read_journals(spans)
}

/// What the journals say about another node's copies of some slots.
pub(crate) struct Differences<'a> {
    node: &'a Node,
    other: NodeProcess,
    /// The slots with a common checkpoint, each with the bytes of the names after it.
    pub(crate) known: BTreeMap<Slot, u64>,
    /// The slots in which the other node has keys, but no common checkpoint.
    pub(crate) unknown: SlotSet,
    /// What is left to read in the journals of this node, and in those of the other one.
    own: VecDeque<JournalSpan>,
    theirs: VecDeque<JournalSpan>,
}

impl<'a> Differences<'a> {
    /// Compares the checkpoints. The result covers the changes until this call, so the caller must
    /// already be sending or recording the later ones.
    ///
    /// # Errors
    /// The other node does not respond.
    pub(crate) async fn find(
        node: &'a Node,
        other: NodeProcess,
        slots: &SlotSet,
    ) -> Result<Self, TransferError> {
        let mut differences = Self {
            node,
            other,
            known: BTreeMap::new(),
            unknown: SlotSet::default(),
            own: VecDeque::new(),
            theirs: VecDeque::new(),
        };
        let request = RpcRequest::Checkpoints {
            slots: slots.to_ranges(),
        };
        let (stored, now_ms) = match differences.call(&request).await? {
            RpcResponse::Checkpoints { slots, now_ms } => (slots, now_ms),
            other => return Err(other.into()),
        };
        let offset_ms = now_ms.wrapping_sub(node.clock().wall_ms());

        let keyspace = &node.hub().keyspace;
        wait_for_shards(keyspace, keyspace.shard_map().shards_of(slots.iter())).await;
        let mut own = keyspace.journal_tails(slots.iter());
        for (number, tails) in stored {
            let slot = Slot::new(number)
                .filter(|slot| slots.contains(*slot))
                .ok_or(TransferError::UnexpectedResponse)?;
            let own_tails = own.remove(&slot).unwrap_or_default();
            differences.add_slot(slot, &own_tails, &tails, offset_ms);
        }
        Ok(differences)
    }

    /// `offset_ms` is the other node's clock minus this one's, modulo 2^64.
    fn add_slot(
        &mut self,
        slot: Slot,
        own_tails: &[JournalTail],
        their_tails: &[JournalTail],
        offset_ms: u64,
    ) {
        for own in own_tails {
            let is_common = |theirs: &&JournalTail| {
                let earlier_offset_ms = theirs
                    .checkpoint
                    .wall_ms
                    .wrapping_sub(own.checkpoint.wall_ms);
                let shift_ms = offset_ms.wrapping_sub(earlier_offset_ms).cast_signed();
                theirs.checkpoint.id == own.checkpoint.id && CLOCK_SHIFT_MS.contains(&shift_ms)
            };
            let Some(theirs) = their_tails.iter().find(is_common) else {
                continue;
            };

            self.known
                .insert(slot, own.name_bytes.saturating_add(theirs.name_bytes));
            for (tail, spans) in [(own, &mut self.own), (theirs, &mut self.theirs)] {
                if tail.name_bytes > 0 {
                    spans.push_back(JournalSpan {
                        slot: slot.number(),
                        checkpoint_id: tail.checkpoint.id,
                        sections: 0..tail.sections,
                    });
                }
            }
            return;
        }
        self.unknown.insert(slot);
    }

    /// The next names of keys that may differ in the known slots, about 16 KB; `None` after the
    /// last.
    ///
    /// # Errors
    /// The other node does not respond, or a journal was dropped meanwhile.
    pub(crate) async fn next_names(
        &mut self,
    ) -> Result<Option<BTreeSet<(Slot, Vec<u8>)>>, TransferError> {
        let first = |spans: &VecDeque<JournalSpan>| {
            Vec::from_iter(spans.iter().take(SPANS_PER_PAGE).cloned())
        };

        // The other node comes first, because the keys that it gets fill its journals further.
        let (page, spans) = if !self.theirs.is_empty() {
            match self
                .call(&RpcRequest::ChangedKeys {
                    spans: first(&self.theirs),
                })
                .await?
            {
                RpcResponse::ChangedKeys(page) => (page, &mut self.theirs),
                other => return Err(other.into()),
            }
        } else if !self.own.is_empty() {
            (
                read_journals(self.node.hub(), &first(&self.own)).await,
                &mut self.own,
            )
        } else {
            return Ok(None);
        };

        let mut all = BTreeSet::new();
        for names in page
            .filter(|page| !page.is_empty())
            .ok_or(TransferError::JournalLost)?
        {
            let span = spans.front_mut().ok_or(TransferError::UnexpectedResponse)?;
            let slot = Slot::new(span.slot).ok_or(TransferError::UnexpectedResponse)?;
            all.extend(names.iter().map(|name| (slot, name.to_vec())));

            span.sections.start += 1;
            if span.sections.is_empty() {
                spans.pop_front();
            }
        }
        Ok(Some(all))
    }

    async fn call(&self, request: &RpcRequest) -> Result<RpcResponse, TransferError> {
        let calling = self
            .node
            .rpc()
            .call_bulk(self.other.id, request, &[], RESPONSE_TIMEOUT);
        Ok(self
            .node
            .while_member(self.other, calling)
            .await
            .ok_or(TransferError::Outdated)??
            .response)
    }
}
