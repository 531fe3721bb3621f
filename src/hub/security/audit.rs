//! Audit log: lines in the server's log with a client's address, its user and an event.
//!
//! Each kind of event has its own rate limit, so a flood of one kind cannot hide another.
//! Administrative commands have none, because their sender could use it up first.

use std::fmt;

use tracing::{info, warn};

use crate::Hub;
use crate::clients::Client;
use larder_base::clock::UnixTime;
use larder_base::lock::Mutex;

/// Target of the lines with `audit-log`. `loglevel` does not apply to it.
pub const LOG_TARGET: &str = "audit";
/// Lines per second and kind with `audit-log`.
const LINES_PER_SECOND: u64 = 100;

/// Kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditEvent {
    Connection,
    Authentication,
    /// A wrong password, a denied command, or a refused connection. Without `audit-log`, one line a
    /// second is written. Each line that a stranger can cause at will must be of this kind.
    Denial,
    /// A command that applications may send often, such as PURGE TAG, or one that has failed.
    MinorCommand,
    /// An administrative command, a flush or purge of keys, or a change of functions. It is never
    /// omitted.
    Command,
}

/// The lines of one kind in the current second.
#[derive(Default)]
struct RateLimit {
    second: u64,
    lines: u64,
    omitted: u64,
}

impl RateLimit {
    /// Returns the number of events omitted since the last line, or `None` if this one is omitted,
    /// too.
    fn admit(&mut self, second: u64, max: u64) -> Option<u64> {
        if self.second != second {
            self.second = second;
            self.lines = 0;
        }
        if self.lines >= max {
            self.omitted += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.omitted))
    }
}

/// The rate limits, by [`AuditEvent`].
#[derive(Default)]
pub struct AuditLog([Mutex<RateLimit>; 5]);

impl AuditLog {
    /// Logs an event. `is_enabled` is the value of `audit-log`. The text must have no secrets and
    /// no control characters.
    pub fn record(
        &self,
        is_enabled: bool,
        now: UnixTime,
        client: &Client,
        event: AuditEvent,
        text: impl fmt::Display,
    ) {
        if !is_enabled && event != AuditEvent::Denial {
            return;
        }
        let max = match event {
            AuditEvent::Command => u64::MAX,
            _ if is_enabled => LINES_PER_SECOND,
            _ => 1,
        };
        let Some(omitted) = self.0[event as usize]
            .lock()
            .admit(now.as_millis() / 1000, max)
        else {
            return;
        };
        let labels = client.labels();
        let (address, user) = match &labels.caller {
            Some(caller) => (&caller.address, &caller.user),
            None => (&client.peer, &labels.user),
        };
        match (is_enabled, event) {
            (false, _) => warn!(client = %address, %user, omitted, "audit: {text}"),
            (_, AuditEvent::Denial) => {
                warn!(target: LOG_TARGET, client = %address, %user, omitted, "audit: {text}")
            }
            _ => info!(target: LOG_TARGET, client = %address, %user, omitted, "audit: {text}"),
        }
    }
}

impl Hub {
    /// Writes an event of a client to the audit log.
    pub fn audit(&self, client: &Client, event: AuditEvent, text: impl fmt::Display) {
        self.security.audit.record(
            self.config.load().audit_log,
            self.clock.unix_time(),
            client,
            event,
            text,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::RateLimit;

    #[test]
    fn the_next_line_counts_the_omitted_ones() {
        let mut limit = RateLimit::default();
        let results = [7, 7, 7, 7, 8, 8].map(|second| limit.admit(second, 2));
        assert_eq!(results, [Some(0), Some(0), None, None, Some(2), Some(0)]);
    }
}
