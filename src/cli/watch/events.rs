//! `larder events`: prints the events of a server or of its cluster, and with `--follow` each new
//! one.

use std::collections::VecDeque;
use std::thread;
use std::time::Duration;

use clap::Args;

use crate::args::ServerFlags;
use crate::output::{complain, print};
use crate::watch::ask;
use larder_base::text::time_of_day;
use larder_hub::events::Event;
use larder_redis_client::endpoint::ServerTarget;

const POLL_PERIOD: Duration = Duration::from_secs(1);
/// Ids of printed events that are remembered. An overview has far fewer, but the events of a node
/// that could not be reached return with it.
const PRINTED_IDS_MAX: usize = 4096;

/// The flags of `larder events`.
#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    /// Keep running, and print each new event
    #[arg(short, long)]
    pub follow: bool,
    /// Print one JSON object for each event
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub server: ServerFlags,
}

/// Prints events until the last one, or with `--follow` until the reader of the output has gone.
/// The standard error gets a line when the server stops answering, and when it answers again.
///
/// # Errors
/// The first request fails, or the output cannot be written. The text is one line for the user.
pub(crate) fn run(target: &ServerTarget, args: &EventsArgs) -> anyhow::Result<()> {
    let mut connection = None;
    let mut events = ask(target, &mut connection)?.events;
    let mut printed = PrintedEvents::default();
    loop {
        let mut text = String::new();
        for event in printed.keep_new(events) {
            text += &if args.json {
                serde_json::to_string(&event)? + "\n"
            } else {
                line(&event)
            };
        }
        print(text)?;
        if !args.follow {
            return Ok(());
        }
        thread::sleep(POLL_PERIOD);
        let had_answered = connection.is_some();
        let answer = ask(target, &mut connection);
        match &answer {
            Err(why) if had_answered => complain(&format!("{why:#}; trying again each second")),
            Ok(_) if !had_answered => complain("the server answers again"),
            _ => {}
        }
        events = answer.map(|overview| overview.events).unwrap_or_default();
    }
}

/// The ids of the events that were printed, the last seen at the back.
#[derive(Default)]
pub(crate) struct PrintedEvents(VecDeque<String>);

impl PrintedEvents {
    /// Returns the events that no earlier call has had.
    pub(crate) fn keep_new(&mut self, mut events: Vec<Event>) -> Vec<Event> {
        let ids = &mut self.0;
        events.retain(|event| {
            // The ids that still occur move to the back, so that only those of past events are
            // forgotten.
            let position = ids.iter().position(|id| *id == event.id);
            if let Some(position) = position {
                ids.remove(position);
            }
            ids.push_back(event.id.clone());
            position.is_none()
        });
        ids.drain(..ids.len().saturating_sub(PRINTED_IDS_MAX));
        events
    }
}

/// The line of an event.
pub(crate) fn line(event: &Event) -> String {
    timed_line(event.at_ms, event.is_warning, &event.to_string())
}

/// A line in the form of an event. `at_ms` is a Unix time.
pub(crate) fn timed_line(at_ms: u64, is_warning: bool, text: &str) -> String {
    let mark = if is_warning { "WARN" } else { "" };
    format!("{} {mark:4} {text}\n", time_of_day(at_ms))
}
