//! State for a Redis that replicates this server: the messages that it must publish, and the
//! progress for WAIT.
//!
//! The replica gets the values of changed keys in rounds, so a write has no offset in its stream.
//! WAIT takes a ticket instead. A round that begins later covers all earlier writes, and its
//! acknowledgement confirms the ticket.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use larder_base::lock::Mutex;
use larder_resp::args::OwnedArgs;

/// Bytes of messages that wait for the replica. Further ones are dropped, because a new snapshot
/// would lose them, too.
const MESSAGES_MAX_BYTES: usize = 32 << 20;

/// The state for the one replica; see the module.
#[derive(Debug, Default)]
pub struct ReplicaFeed {
    is_open: AtomicBool,
    messages: Mutex<Messages>,
    last_ticket: AtomicU64,
    confirmed_ticket: AtomicU64,
}

/// Published messages in their order.
#[derive(Debug, Default)]
pub struct Messages {
    /// PUBLISH and SPUBLISH, in RESP.
    pub commands: Vec<u8>,
    /// Number of messages that had no room.
    pub dropped: u64,
}

impl ReplicaFeed {
    /// Whether a replica is connected.
    pub fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    /// Records that a replica has come or gone. Neither keeps the state of an earlier one.
    pub fn set_open(&self, is_open: bool) {
        self.confirm(0);
        drop(self.take_messages());
        self.is_open.store(is_open, Ordering::Release);
    }

    /// Queues a message if a replica is connected. `command` is PUBLISH or SPUBLISH.
    pub fn publish(&self, command: &str, channel: &[u8], message: &[u8]) {
        if !self.is_open() {
            return;
        }
        let mut messages = self.messages.lock();
        if messages.commands.len() + channel.len() + message.len() > MESSAGES_MAX_BYTES {
            messages.dropped += 1;
            return;
        }
        let words = OwnedArgs::from_slices(&[command.as_bytes(), channel, message]);
        words.as_args().encode_into(&mut messages.commands);
    }

    /// Empties the queue.
    pub fn take_messages(&self) -> Messages {
        std::mem::take(&mut self.messages.lock())
    }

    /// A ticket for all writes until now. It is never 0.
    pub fn new_ticket(&self) -> u64 {
        self.last_ticket.fetch_add(1, Ordering::AcqRel) + 1
    }

    /// The ticket that a round covers if it begins now.
    pub fn last_ticket(&self) -> u64 {
        self.last_ticket.load(Ordering::Acquire)
    }

    /// Records that the replica has the writes of this ticket and of all earlier ones.
    pub fn confirm(&self, ticket: u64) {
        self.confirmed_ticket.store(ticket, Ordering::Release);
    }

    /// Whether the replica has the writes of a ticket.
    pub fn is_confirmed(&self, ticket: u64) -> bool {
        self.confirmed_ticket.load(Ordering::Acquire) >= ticket
    }
}
