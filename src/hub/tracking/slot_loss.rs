//! Invalidations after a slot loss, in bounded steps. Reads of other keys wait for the table's
//! lock, so a table of a million keys must not be scanned at once.
//!
//! No key is missed: when the first step starts, no command runs on the lost slots any more, so no
//! key of theirs enters the table. Entries do not move within the table.

use std::collections::HashMap;
use std::sync::Arc;

use ahash::RandomState;

use super::Tracking;
use crate::clients::{Client, flag};
use crate::tracking::invalidation::DeliveryContext;
use larder_base::slot::Slot;

/// Maximum number of lost keys that a client gets one by one; beyond it, all its keys are
/// invalidated.
pub(crate) const LOST_KEYS_MAX: usize = 10_000;
/// Chunks of the table that one step scans.
const CHUNKS_PER_STEP: usize = 16;
/// Clients that one step notifies.
const CLIENTS_PER_STEP: usize = 64;

/// Progress of the steps.
#[derive(Default)]
pub struct SlotLoss {
    shard: usize,
    chunk: usize,
    keys_by_client: HashMap<u32, Vec<Arc<[u8]>>, RandomState>,
    /// Clients to notify, after all keys are removed from the table.
    remaining_clients: Option<Vec<(u32, Arc<Client>)>>,
}

impl Tracking {
    /// Removes some keys of the slots for which `is_lost` is true. False once all are removed.
    pub fn take_lost_keys(&self, is_lost: impl Fn(Slot) -> bool, progress: &mut SlotLoss) -> bool {
        let Some(part) = self.shards.get(progress.shard).filter(|_| self.any()) else {
            return false;
        };
        let chunks = progress.chunk..progress.chunk + CHUNKS_PER_STEP;
        let removed = {
            let mut table = part.table.lock();
            let removed = table.take_slots(chunks.clone(), |number| {
                Slot::new(number).is_some_and(&is_lost)
            });
            self.publish(progress.shard, &table);
            if chunks.end < table.chunks() {
                progress.chunk = chunks.end;
            } else {
                progress.shard += 1;
                progress.chunk = 0;
            }
            removed
        };
        for entry in removed {
            self.subtract_removed(&entry);
            let key: Arc<[u8]> = entry.key.bytes().into();
            for number in &entry.readers {
                let keys = progress.keys_by_client.entry(*number).or_default();
                // One key beyond the limit is enough to detect that it is exceeded.
                if keys.len() <= LOST_KEYS_MAX {
                    keys.push(Arc::clone(&key));
                }
            }
        }
        progress.shard < self.shards.len()
    }

    /// Notifies some of the affected clients. False once all are notified.
    pub(crate) fn notify_slot_loss(
        &self,
        progress: &mut SlotLoss,
        delivery: &mut DeliveryContext<'_>,
    ) -> bool {
        let clients = progress.remaining_clients.get_or_insert_with(|| {
            let all = self.clients_by_id.read();
            let tracks = |(_, client): &(&u32, &Arc<Client>)| client.has(flag::TRACKING);
            all.iter()
                .filter(tracks)
                .map(|(number, client)| (*number, Arc::clone(client)))
                .collect()
        });
        let rest = clients.len().saturating_sub(CLIENTS_PER_STEP);
        for (number, client) in clients.drain(rest..) {
            let keys = progress.keys_by_client.remove(&number).unwrap_or_default();
            // The table does not know the reads of clients in broadcasting mode.
            if client.has(flag::TRACKING_BCAST) || keys.len() > LOST_KEYS_MAX {
                delivery.invalidate_all(&client);
            } else if !keys.is_empty() {
                delivery.invalidate_keys(&client, &keys);
            }
        }
        !clients.is_empty()
    }
}
