//! Actions: the commands of clients that are events, and the limits that cut clients off.
//!
//! An application may purge a thousand times a second. So only the first actions of each cause in a
//! minute are events of their own, and one more event has the sum of the others. A flood that lasts
//! gives one event a minute.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::events::event::EventKind;
use larder_base::clock::{MonoTime, millis};
use larder_base::text::{counted, duration};

/// The time over which actions are summed.
const PERIOD: Duration = Duration::from_secs(60);
/// Actions of one cause in a period that are events of their own.
const SINGLE_EVENTS_MAX: u64 = 10;

/// The command or the parameter behind an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    FlushAll,
    FlushDb,
    Purge,
    ConfigSet,
    PrefixSet,
    PrefixDel,
    AclSetUser,
    AclDelUser,
    AclLoad,
    ClientKill,
    OutputLimit,
    QueryLimit,
    ClientsMemory,
}

/// The parts of a sentence such as `PURGE at cache-1 removed 5 keys`.
struct Wording {
    kind: EventKind,
    name: &'static str,
    verb: &'static str,
    noun: &'static str,
}

impl Cause {
    fn wording(self) -> Wording {
        let cut_off = |name| (EventKind::ClientCutOff, name, "cut off", "client");
        let (kind, name, verb, noun) = match self {
            Self::FlushAll => (EventKind::Flushed, "FLUSHALL", "removed", "key"),
            Self::FlushDb => (EventKind::Flushed, "FLUSHDB", "removed", "key"),
            Self::Purge => (EventKind::Purged, "PURGE", "removed", "key"),
            Self::ConfigSet => (EventKind::Changed, "CONFIG SET", "changed", "parameter"),
            Self::PrefixSet => (EventKind::Changed, "PREFIX SET", "set", "rule"),
            Self::PrefixDel => (EventKind::Changed, "PREFIX DEL", "removed", "rule"),
            Self::AclSetUser => (EventKind::Changed, "ACL SETUSER", "set", "user"),
            Self::AclDelUser => (EventKind::Changed, "ACL DELUSER", "removed", "user"),
            Self::AclLoad => (EventKind::Changed, "ACL LOAD", "read", "file"),
            Self::ClientKill => cut_off("CLIENT KILL"),
            Self::OutputLimit => cut_off("client-output-buffer-limit"),
            Self::QueryLimit => cut_off("client-query-buffer-limit"),
            Self::ClientsMemory => cut_off("maxmemory-clients"),
        };
        Wording {
            kind,
            name,
            verb,
            noun,
        }
    }

    pub(super) fn kind(self) -> EventKind {
        self.wording().kind
    }

    /// Whether the server has acted, and not a client.
    pub(super) fn is_limit(self) -> bool {
        matches!(
            self,
            Self::OutputLimit | Self::QueryLimit | Self::ClientsMemory
        )
    }
}

/// An action with its effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Action {
    pub cause: Cause,
    /// Number of keys, parameters, rules, users or clients.
    pub affected: u64,
    /// `None` for an action that takes no time worth telling.
    pub took: Option<Duration>,
}

impl Action {
    /// An action without a duration.
    pub fn new(cause: Cause, affected: usize) -> Self {
        Self {
            cause,
            affected: affected as u64,
            took: None,
        }
    }

    /// The text of its event at this node.
    pub(super) fn text(self, node: &str) -> String {
        let Wording {
            name, verb, noun, ..
        } = self.cause.wording();
        let took = self
            .took
            .map(|took| format!(" in {}", duration(millis(took).max(1))))
            .unwrap_or_default();
        format!(
            "{name} at {node} {verb} {}{took}",
            counted(self.affected, noun)
        )
    }
}

/// The actions of one cause in a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Period {
    pub(super) cause: Cause,
    began_at: MonoTime,
    single_events_left: u64,
    /// Number of the actions without an event, and the sum of their effects.
    omitted: u64,
    affected: u64,
}

impl Period {
    fn new(cause: Cause, began_at: MonoTime, single_events_left: u64) -> Self {
        Self {
            cause,
            began_at,
            single_events_left,
            omitted: 0,
            affected: 0,
        }
    }

    /// The text of the event with the sum of the omitted actions.
    pub(super) fn text(self, node: &str, now: MonoTime) -> String {
        let Wording {
            name, verb, noun, ..
        } = self.cause.wording();
        let span = duration(millis(now.since(self.began_at)));
        let calls = if self.cause.is_limit() {
            String::new()
        } else {
            format!(", in {}", counted(self.omitted, "more call"))
        };
        format!(
            "{name} at {node} {verb} {} in the last {span}{calls}",
            counted(self.affected, noun)
        )
    }
}

/// The present period of each cause.
#[derive(Debug, Default)]
pub(super) struct FloodLimit(BTreeMap<Cause, Period>);

impl FloodLimit {
    /// Returns whether the action is an event of its own. Otherwise it counts for the sum of its
    /// period.
    pub(super) fn admit(&mut self, action: Action, now: MonoTime) -> bool {
        let period =
            self.0
                .entry(action.cause)
                .or_insert(Period::new(action.cause, now, SINGLE_EVENTS_MAX));
        if period.single_events_left > 0 {
            period.single_events_left -= 1;
            return true;
        }
        period.omitted += 1;
        period.affected += action.affected;
        false
    }

    /// Ends the periods that are over, or all if `is_last`. Returns those with omitted actions.
    pub(super) fn end_periods(&mut self, now: MonoTime, is_last: bool) -> Vec<Period> {
        let mut ended = Vec::new();
        self.0.retain(|&cause, period| {
            if now < period.began_at + PERIOD && !is_last {
                return true;
            }
            let is_flood = period.omitted > SINGLE_EVENTS_MAX;
            ended.push(std::mem::replace(period, Period::new(cause, now, 0)));
            is_flood
        });
        ended.retain(|period| period.omitted > 0);
        ended
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Action, Cause, FloodLimit, PERIOD};
    use larder_base::clock::MonoTime;

    #[test]
    fn a_lasting_flood_gives_one_event_in_each_period() {
        let mut limit = FloodLimit::default();
        let mut minute = |number: u32, purges: usize| {
            let began_at = MonoTime::ZERO + number * PERIOD;
            let single = (0..purges)
                .filter(|_| limit.admit(Action::new(Cause::Purge, 2), began_at))
                .count();
            assert!(
                limit.admit(Action::new(Cause::FlushAll, 0), began_at),
                "another cause"
            );
            assert_eq!(
                limit.end_periods(began_at + PERIOD - Duration::from_millis(1), false),
                []
            );
            let ended = limit.end_periods(began_at + PERIOD, false);
            (
                single,
                ended
                    .iter()
                    .map(|period| period.text("a", began_at + PERIOD))
                    .collect::<String>(),
            )
        };
        let sum = |text: &str| format!("PURGE at a removed {text}");
        assert_eq!(
            minute(0, 1000),
            (10, sum("1,980 keys in the last 60 s, in 990 more calls"))
        );
        assert_eq!(
            minute(1, 1000),
            (0, sum("2,000 keys in the last 60 s, in 1,000 more calls"))
        );
        assert_eq!(
            minute(2, 1),
            (0, sum("2 keys in the last 60 s, in 1 more call"))
        );
        assert_eq!(minute(3, 10), (10, String::new()));
    }
}
