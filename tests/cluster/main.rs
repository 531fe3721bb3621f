//! The tests of a cluster whose nodes run within the test process.

mod in_process;
mod raft;
