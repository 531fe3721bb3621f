//! Fuzz target: Raft messages and the state file.
//!
//! Any input is a valid message, a valid file, or an error. The file decoder also gets the input
//! between a valid header and a valid checksum, as it would otherwise never run.

use larder::raft::{check_message, check_state_body, check_state_file};

pub fn run(input: &[u8]) {
    let _ = check_message(input);
    let _ = check_state_file(input);
    let _ = check_state_body(input);
}
