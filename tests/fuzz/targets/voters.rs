//! Fuzz target: Raft messages and the state file.
//!
//! Any input is a valid message, a valid file, or an error. The file decoder also gets the input
//! between a valid header and a valid checksum, as it would otherwise never run.

use larder::raft::{check_message, check_state_file};
use larder::stored::file::frame;
use larder::stored::format::RAFT_STATE;

pub fn run(input: &[u8]) {
    let _ = check_message(input);
    let _ = check_state_file(input);
    for version in 1..=RAFT_STATE.format.version {
        let _ = check_state_file(&frame(version, input));
    }
}
