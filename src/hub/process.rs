//! State of this server process.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::Hub;
use crate::memory::grants::{Grants, PlannedCopies};
use crate::memory::import_monitor::ImportMonitor;
use crate::memory::resident::ResidentMemory;
use larder_base::clock::UnixTime;
use larder_base::lock::RwLock;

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
    pub(crate) grants: RwLock<Grants>,
    /// `None` until the first plan.
    pub(crate) planned_copies: RwLock<Option<PlannedCopies>>,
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
            grants: RwLock::default(),
            planned_copies: RwLock::default(),
            background_paused: AtomicBool::new(false),
        }
    }
}

impl Hub {
    /// The name of this server for operators: `node-name`, or else the host's name and the port.
    pub fn node_name(&self) -> String {
        self.config
            .load()
            .own_name(self.process.client_port.get().copied())
    }
}
