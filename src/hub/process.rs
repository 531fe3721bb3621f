//! State of this server process.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

use crate::Hub;
use crate::memory::headroom::MemoryHeadroom;
use crate::memory::import_monitor::ImportMonitor;

/// Identity of this process, and settings that end with it.
pub struct ProcessState {
    /// 40 hex digits, random at each start.
    pub run_id: String,
    /// Unix time.
    pub started_ms: u64,
    /// The first port for clients, once it is bound.
    pub client_port: OnceLock<u16>,
    pub memory_headroom: MemoryHeadroom,
    pub import_monitor: ImportMonitor,
    /// Disables background work such as expiry, for tests (DEBUG PAUSE-CRON).
    pub background_paused: AtomicBool,
}

impl ProcessState {
    /// State of a process that starts now.
    pub fn new(run_id: String, started_ms: u64) -> Self {
        Self {
            run_id,
            started_ms,
            client_port: OnceLock::new(),
            memory_headroom: MemoryHeadroom::with_current_baseline(),
            import_monitor: Default::default(),
            background_paused: AtomicBool::new(false),
        }
    }
}

impl Hub {
    /// The name of this server for operators: `node-name`, or else the host's name and the port.
    pub fn node_name(&self) -> String {
        self.config.load().own_name(self.process.client_port.get().copied())
    }
}
