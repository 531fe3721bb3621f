//! State of this server process.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64};

use tokio::sync::Notify;

use crate::Hub;
use crate::memory::debts::{Debts, PlannedCopies, ReportedAge};
use crate::memory::import_monitor::ImportMonitor;
use crate::memory::resident::ResidentMemory;
use larder_base::clock::UnixTime;
use larder_base::lock::{Mutex, RwLock};
use larder_cluster_rules::id::{ClusterId, NodeId};
use larder_cluster_rules::snapshots::SavedSlots;

/// Identity of this process, and settings that end with it.
pub struct ProcessState {
    /// 40 hex digits, random at each start.
    pub run_id: String,
    pub started_at: UnixTime,
    /// The first port for clients, once it is bound.
    pub client_port: OnceLock<u16>,
    pub resident: ResidentMemory,
    /// The number of evicted keys at the last check of the memory.
    pub(crate) checked_evictions: AtomicU64,
    pub import_monitor: ImportMonitor,
    pub(crate) debts: RwLock<Debts>,
    pub(crate) oldest_ages: Mutex<BTreeMap<NodeId, ReportedAge>>,
    /// See [`Hub::next_excess`].
    pub(crate) excess: Notify,
    /// `None` until the first plan.
    pub(crate) planned_copies: RwLock<Option<PlannedCopies>>,
    /// The cluster to which `dir` has belonged at the start.
    pub stored_cluster: OnceLock<ClusterId>,
    /// See [`Hub::saved_slots`].
    pub saved_slots: Mutex<Vec<SavedSlots>>,
    /// Disables background work such as expiry, for tests (DEBUG PAUSE-CRON).
    pub background_paused: AtomicBool,
}

impl ProcessState {
    /// State of a process that starts now.
    pub fn new(run_id: String, started_at: UnixTime) -> Self {
        Self {
            run_id,
            started_at,
            client_port: OnceLock::new(),
            resident: ResidentMemory::with_current_baseline(),
            checked_evictions: AtomicU64::new(0),
            import_monitor: Default::default(),
            debts: RwLock::default(),
            oldest_ages: Mutex::default(),
            excess: Notify::new(),
            planned_copies: RwLock::default(),
            stored_cluster: OnceLock::new(),
            saved_slots: Mutex::default(),
            background_paused: AtomicBool::new(false),
        }
    }
}

impl Hub {
    /// The snapshots in `dir` from which this node restores slots that have lost their last copy.
    pub fn saved_slots(&self) -> Vec<SavedSlots> {
        if self.config.load().keeps_snapshots() {
            self.process.saved_slots.lock().clone()
        } else {
            Vec::new()
        }
    }

    /// The name of this server for operators: `node-name`, or else the host's name and the port.
    pub fn node_name(&self) -> String {
        self.config
            .load()
            .own_name(self.process.client_port.get().copied())
    }
}
