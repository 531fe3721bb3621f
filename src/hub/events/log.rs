//! The events of this process, and the calls that record them.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

use crate::Hub;
use crate::clients::Client;
use crate::events::action::{Action, Cause, FloodLimit};
use crate::events::event::{Event, EventKind, merge};
use crate::events::key_estimates::KeyRun;
use crate::events::losses::LossRecord;
use crate::events::young_keys::{Change, YoungKeys};
use larder_base::clock::UnixTime;
use larder_base::lock::Mutex;
use larder_base::text::{printable, size};
use larder_base::version;
use larder_resp::args::Args;

/// Names of parameters, users or tags in the details of one event.
const NAMES_MAX: usize = 6;

/// A bounded log of events. No other lock is taken under its locks, except those of shards with a
/// timeout.
#[derive(Default)]
pub struct EventLog {
    events: Mutex<Vec<Event>>,
    /// Number of the events that only this process records.
    own_events: AtomicU64,
    flood_limit: Mutex<FloodLimit>,
    young_keys: Mutex<YoungKeys>,
    losses: watch::Sender<LossRecord>,
}

impl EventLog {
    /// Adds an event, and prints it in the server's log.
    pub fn record(&self, event: Event) {
        print(&event);
        self.add(&event);
    }

    fn add(&self, event: &Event) {
        let mut events = self.events.lock();
        *events = merge(events.iter().chain([event]));
        drop(events);
        if event.kind == EventKind::KeysLost {
            self.losses
                .send_modify(|record| record.losses = merge(record.losses.iter().chain([event])));
        }
    }

    /// Follows the record of the losses.
    pub fn subscribe_to_losses(&self) -> watch::Receiver<LossRecord> {
        self.losses.subscribe()
    }

    /// Time of the latest loss that this node knows of.
    pub fn last_loss(&self) -> Option<UnixTime> {
        self.losses.borrow().losses.last().map(Event::at)
    }

    /// Replaces the estimates in the record of the losses.
    pub fn set_key_estimates(&self, keys: Vec<KeyRun>) {
        self.losses
            .send_if_modified(|record| std::mem::replace(&mut record.keys, keys) != record.keys);
    }

    /// Continues with the record of an earlier process.
    pub fn restore_losses(&self, record: LossRecord) {
        self.set_key_estimates(record.keys);
        for event in &record.losses {
            self.add(event);
        }
    }

    /// The events that this process has recorded, the oldest first.
    pub fn recent(&self) -> Vec<Event> {
        self.events.lock().clone()
    }
}

/// The result of a request that may be FLUSHALL, FLUSHDB or PURGE.
#[derive(Clone, Copy)]
pub struct Removal<'a> {
    pub request: Args<'a>,
    pub db: usize,
    pub keys: u64,
    pub began: UnixTime,
}

impl Hub {
    /// An event about this node that happens now, and is no warning. `text` gets the node's name.
    pub fn own_event(&self, kind: EventKind, text: impl FnOnce(&str) -> String) -> Event {
        let id = format!(
            "{:.16}-{}",
            self.process.run_id,
            self.events.own_events.fetch_add(1, Ordering::Relaxed)
        );
        let node = self.node_name();
        Event::new(id, self.clock.unix_time(), kind, text(&node)).about(node)
    }

    /// Adds the start of this process. The server's log has a line of its own for that, with the
    /// settings.
    pub fn record_start(&self) {
        let text = |node: &str| format!("{node} started with version {}", version::with_commit());
        self.events.add(&self.own_event(EventKind::Started, text));
    }

    /// Records an action of a client. `names` gives its objects, such as users, and is not called
    /// during a flood.
    pub fn record_action<N: AsRef<[u8]>, I: IntoIterator<Item = N>>(
        &self,
        client: &Client,
        action: Action,
        names: impl FnOnce() -> I,
    ) {
        self.record_unless_flood(action, || {
            let mut names = names().into_iter();
            let mut parts: Vec<String> = names
                .by_ref()
                .take(NAMES_MAX)
                .map(|name| printable(name.as_ref()))
                .collect();
            if let others @ 1.. = names.count() {
                parts.push(format!("{others} more"));
            }
            parts.push(format!("by {}", describe(client)));
            parts.join(", ")
        });
    }

    /// Records a flush or a purge that has ended. Other requests are ignored.
    pub fn record_removal(&self, client: &Client, removal: Removal<'_>) {
        let Removal {
            request,
            db,
            keys,
            began,
        } = removal;
        let causes = [
            ("flushall", Cause::FlushAll),
            ("flushdb", Cause::FlushDb),
            ("purge", Cause::Purge),
        ];
        let is_requested =
            |(name, _): &(&str, Cause)| request[0].eq_ignore_ascii_case(name.as_bytes());
        let Some((_, cause)) = causes.into_iter().find(is_requested) else {
            return;
        };
        let took = Some(self.clock.unix_time().since(began));
        self.record_action(
            client,
            Action {
                cause,
                affected: keys,
                took,
            },
            || {
                let database = (db != 0 && cause != Cause::FlushAll)
                    .then(|| format!("database {db}").into_bytes());
                // The arguments of PURGE are the kind of its targets, and then these.
                let targets = request
                    .iter()
                    .skip(2)
                    .map(move |target| [&request[1].to_ascii_uppercase(), target].join(&b' '));
                database.into_iter().chain(targets)
            },
        );
    }

    /// Records that a limit cuts off a client that holds these bytes.
    pub fn record_cut_off(&self, client: &Client, limit: Cause, bytes: usize) {
        let details = || format!("{}, with {}", describe(client), size(bytes as u64));
        self.record_unless_flood(Action::new(limit, 1), details);
    }

    fn record_unless_flood(&self, action: Action, details: impl FnOnce() -> String) {
        if self
            .events
            .flood_limit
            .lock()
            .admit(action, self.clock.mono_time())
        {
            let event = self.own_event(action.cause.kind(), |node| action.text(node));
            let bare = event.warning_if(action.cause.is_limit());
            let event = Event {
                details: details(),
                ..bare.clone()
            };
            print(if self.config.load().hide_user_data_from_log {
                &bare
            } else {
                &event
            });
            self.events.add(&event);
        }
    }

    /// Records the sums of the actions that had no events: of the periods that are over, or of all
    /// if the process ends.
    pub fn record_floods(&self, is_last: bool) {
        let now = self.clock.mono_time();
        let periods = self.events.flood_limit.lock().end_periods(now, is_last);
        for period in periods {
            let event = self.own_event(period.cause.kind(), |node| period.text(node, now));
            self.events
                .record(event.warning_if(period.cause.is_limit()));
        }
    }

    /// Records the begin and the end of the eviction of young keys. Takes the keys evicted since
    /// the last call.
    pub(crate) fn record_evictions(&self, evicted: u64) {
        let databases = 0..self.config.load().databases as usize;
        let keys = || {
            databases
                .map(|db| self.keyspace.entries_unless_busy(db))
                .sum()
        };
        let change = self
            .events
            .young_keys
            .lock()
            .update(evicted, self.clock.mono_time(), keys);
        if let Some(change) = change {
            let event = self.own_event(EventKind::EvictingYoungKeys, |node| change.text(node));
            let has_begun = matches!(change, Change::Began { .. });
            self.events.record(event.warning_if(has_begun));
        }
    }
}

fn print(event: &Event) {
    match event.is_warning {
        true => tracing::warn!("{event}"),
        false => tracing::info!("{event}"),
    }
}

/// A client as in `the user ann from 10.0.0.7:5120, named web`. For a gateway's link, this is the
/// client of the gateway.
fn describe(client: &Client) -> String {
    let labels = client.labels();
    let (user, address) = match &labels.caller {
        Some(caller) => (&caller.user, &caller.address),
        None => (&labels.user, &client.peer),
    };
    let mut text = format!(
        "the user {} from {}",
        printable(user.as_bytes()),
        printable(address.as_bytes())
    );
    if labels.caller.is_none() && !labels.name.is_empty() {
        text += &format!(", named {}", printable(labels.name.as_bytes()));
    }
    text
}
