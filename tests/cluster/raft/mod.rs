//! The Raft consensus on the slot table, with all voters in one process. The tests use openraft
//! itself, a simulated network with loss, delays and partitions, and tokio's paused time. A seed
//! determines the faults and the election timeouts. Tasks that are ready at the same instant run in
//! an order that differs between runs.

mod chaos;
mod earlier_leases;
mod guarantees;
mod log_size;
mod network;
mod persistence;
mod slow_disks;
mod voters;
