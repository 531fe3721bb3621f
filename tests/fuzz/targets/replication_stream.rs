//! Fuzz target: the commands that a Redis sends after its snapshot, and the requests that an import
//! makes of them.
//!
//! No input may cause a panic. The commands and the offset do not depend on the pieces in which the
//! bytes arrive.

use std::sync::atomic::AtomicBool;

use anyhow::anyhow;
use larder::base::clock::Clock;
use larder::base::slot::Slot;
use larder::persistence::redis::replicaof::copier::Copier;
use larder::persistence::redis::replicaof::keys::KeyReader;
use larder::persistence::redis::replicaof::source::StreamPosition;
use larder::persistence::redis::replicaof::stream::{CommandStream, StreamMessage};
use larder::persistence::redis::replicaof::target::{ImportTarget, Request};
use redis_protocol::resp2::types::OwnedFrame;

/// A cluster that checks the form of each request, and replies 0.
struct CheckingTarget;

impl ImportTarget for CheckingTarget {
    fn is_cluster(&self) -> bool {
        true
    }

    fn is_replica(&self) -> bool {
        false
    }

    fn keeps_expired(&self, _: Slot) -> bool {
        true
    }

    fn databases(&self) -> u64 {
        2
    }

    fn run(&mut self, requests: &[Request]) -> anyhow::Result<Vec<OwnedFrame>> {
        assert!(
            requests
                .iter()
                .all(|request| request.db < 2 && !request.commands.is_empty())
        );
        Ok(vec![OwnedFrame::Integer(0); requests.len()])
    }

    fn evicted_keys(&mut self) -> u64 {
        0
    }

    fn begin_snapshot(&mut self, _: bool) -> anyhow::Result<()> {
        Ok(())
    }
}

/// The messages up to the first error, and the position after them.
fn messages(input: &[u8], piece_bytes: usize) -> (Vec<StreamMessage>, StreamPosition) {
    let mut stream = CommandStream::new(StreamPosition::default());
    let mut messages = Vec::new();
    let _ = input.chunks(piece_bytes).try_for_each(|piece| {
        stream.extend(piece);
        while let Some(message) = stream.next_message()? {
            messages.push(message);
        }
        anyhow::Ok(())
    });
    (messages, stream.position().clone())
}

pub fn run(input: &[u8]) {
    let whole = messages(input, input.len().max(1));
    let pieces = messages(input, 3);
    assert_eq!((whole.0.len(), &whole.1), (pieces.0.len(), &pieces.1));
    assert!(whole.1.offset <= input.len() as u64);
    let source = || Err(anyhow!("there is no source"));
    // A cancelled reader does not wait for further attempts.
    let is_cancelled = AtomicBool::new(true);
    let clock = Clock::manual(0);
    let mut copier = Copier::new(CheckingTarget, None, true);
    let mut keys = KeyReader::new(&source, &is_cancelled, &clock);
    for message in whole.0 {
        if let StreamMessage::Commands(commands) = message {
            drop(copier.add_commands(commands, &mut keys));
        }
    }
    drop(copier.flush(&mut keys));
}
