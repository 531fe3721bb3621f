//! Compares keyspace events with redis-server: the same commands must cause the same events for the
//! same keys, in the same order. Those of Redis come from a subscription, ours directly from the
//! event queue.

use super::families::{self, Family};
use super::generator::CommandGenerator;
use super::{SEQUENCE, UNSORTABLE, print_command, setting};
use larder::config::Config;
use larder::config::choices::KeyspaceEvents;
use larder::resp::args::OwnedArgs;
use std::sync::{Arc, Mutex, PoisonError};
use support::embedded::EmbeddedServer;
use support::frame::Frame;
use support::line;
use support::nightly;
use support::server::Server;

/// Commands per family, unless `LARDER_TEST_COMMANDS` is set.
const COMMANDS: u64 = 4000;
/// The channel that marks the end of a command's events.
const DONE: &str = "end of command";

/// Our server and its events.
struct EventServer {
    server: EmbeddedServer,
    heard: Arc<Mutex<Vec<String>>>,
}

impl EventServer {
    fn new() -> EventServer {
        let config = Config {
            notify_keyspace_events: KeyspaceEvents(KeyspaceEvents::ALL | KeyspaceEvents::KEYEVENT),
            ..Config::default()
        };
        let server = EmbeddedServer::new(config);
        let heard = Arc::new(Mutex::new(Vec::new()));
        let sink = Arc::clone(&heard);
        let listener = Box::new(
            move |change: &larder::hub::pubsub::keyspace_events::KeyspaceEvent| {
                let event = format!(
                    "{} {} {}",
                    change.db,
                    change.name,
                    change.key.escape_ascii()
                );
                sink.lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push(event);
            },
        );
        server
            .hub
            .keyspace_events
            .subscribe(&server.hub.keyspace, listener);
        EventServer { server, heard }
    }

    fn events(&mut self, command: &[Vec<u8>]) -> Vec<String> {
        self.server.run(&OwnedArgs::from_slices(command));
        std::mem::take(&mut *self.heard.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The database, the event and the key of a message to `__keyevent@<db>__:<event>`.
fn event_of(message: &[Frame]) -> Option<String> {
    let [_, _, Frame::Bulk(channel), Frame::Bulk(key)] = message else {
        return None;
    };
    let channel = String::from_utf8_lossy(channel).into_owned();
    let (db, event) = channel.strip_prefix("__keyevent@")?.split_once("__:")?;
    Some(format!("{db} {event} {}", key.escape_ascii()))
}

/// Whether the command cannot block and causes the same events on any server.
fn fits(command: &[Vec<u8>]) -> bool {
    let name = command[0].to_ascii_uppercase();
    // The MSETEX of Redis sends `expire` before `set`, unlike its SET.
    name != b"MSETEX" && (!name.starts_with(b"B") || name.starts_with(b"BIT"))
}

fn compare(family: &'static Family) {
    let Some(theirs) = Server::start_redis(&["--notify-keyspace-events", "AE"]) else {
        return;
    };
    let seed = nightly::seed();
    println!("LARDER_TEST_SEED={seed}");
    let mut client = theirs.connect();
    let mut publisher = theirs.connect();
    let mut subscriber = theirs.connect();
    subscriber.line("PSUBSCRIBE __keyevent@*");
    subscriber.cmd(&["SUBSCRIBE", DONE]);
    let mut ours = EventServer::new();
    let mut command_generator = CommandGenerator::new(seed, family);
    let mut history: Vec<String> = Vec::new();
    for number in 0..setting("LARDER_TEST_COMMANDS", COMMANDS) {
        let command = if number.is_multiple_of(SEQUENCE as u64) {
            history.clear();
            line::split("FLUSHALL")
        } else {
            command_generator.command()
        };
        if !fits(&command) {
            continue;
        }
        // The command has changed nothing in Redis, but might in Larder.
        if client.cmd(&command).to_string() == UNSORTABLE {
            continue;
        }
        publisher.cmd(&["PUBLISH", DONE, ""]);
        let mut expected: Vec<String> = Vec::new();
        loop {
            let message = subscriber.reply();
            match event_of(message.items()) {
                Some(one) => expected.push(one),
                None => break,
            }
        }
        history.push(print_command(&command));
        let recent = history.len().saturating_sub(20);
        let shown = ours.events(&command);
        assert_eq!(
            shown,
            expected,
            "LARDER_TEST_SEED={seed}: ours, redis's\n{}",
            history[recent..].join("\n")
        );
    }
}

#[test]
fn events_of_strings_are_those_of_redis() {
    compare(&families::STRINGS);
}

#[test]
fn events_of_hashes_are_those_of_redis() {
    compare(&families::HASHES);
}

#[test]
fn events_of_lists_are_those_of_redis() {
    compare(&families::LISTS);
}

#[test]
fn events_of_sets_are_those_of_redis() {
    compare(&families::SETS);
}

#[test]
fn events_of_sorted_sets_are_those_of_redis() {
    compare(&families::SORTED_SETS);
}

#[test]
fn events_of_bitmaps_are_those_of_redis() {
    compare(&families::BITMAPS);
}

#[test]
fn events_of_hyperloglogs_are_those_of_redis() {
    compare(&families::HYPERLOGLOGS);
}

#[test]
fn events_of_places_are_those_of_redis() {
    compare(&families::PLACES);
}

#[test]
fn events_of_streams_are_those_of_redis() {
    compare(&families::STREAMS);
}
