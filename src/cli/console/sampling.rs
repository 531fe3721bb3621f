//! `--stat` and `--latency`: the modes that ask a server again and again.

use std::thread;
use std::time::Duration;

use anyhow::bail;

use crate::console::render::{Style, contents, error_text};
use crate::console::session::SessionOptions;
use crate::output::{complain, print, print_raw};
use larder_base::clock::system_boot_time;
use larder_base::text::human_memory;
use larder_redis_client::connection::{ServerConnection, fields_of, number_in};

const STAT_HEADING: &str = "------- data ------ --------------------- load -------------------- - child -\n\
    keys       mem      clients blocked requests            connections          \n";
const LINES_PER_HEADING: u64 = 20;
const DEFAULT_INTERVAL: Duration = Duration::from_secs(1);
const DEFAULT_HISTORY_INTERVAL: Duration = Duration::from_secs(15);
const PING_PAUSE: Duration = Duration::from_millis(10);
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);
/// Moves to the start of the line in a terminal, and erases the line.
const ERASE_LINE: &str = "\x1b[0G\x1b[2K";

/// Returns the reply to a command. Both modes are used to watch a restart, so it connects again
/// until it has one.
fn ask(connection: &mut ServerConnection, options: &SessionOptions, command: &str) -> Vec<u8> {
    loop {
        if let Ok(reply) = connection
            .send_command(&[command])
            .and_then(|()| connection.encoded_reply())
        {
            return reply.to_vec();
        }
        thread::sleep(RECONNECT_PAUSE);
        match options.connect_for_mode() {
            Ok(new) => *connection = new,
            Err(error) => complain(&format!("{error:#}")),
        }
    }
}

/// Prints a line of INFO's numbers at each interval.
pub(super) fn stat(options: &SessionOptions, interval: Option<Duration>) -> anyhow::Result<()> {
    let mut connection = options.connect_for_mode()?;
    let mut last_requests = None;
    for line in 0u64.. {
        let reply = ask(&mut connection, options, "INFO");
        if let Some(text) = error_text(&reply) {
            bail!("ERROR: {text}");
        }

        let info = fields_of(&String::from_utf8_lossy(contents(&reply)));
        let number = |field: &str| number_in(&info, field).unwrap_or(0);

        let databases = info.iter().filter(|(field, _)| field.starts_with("db"));
        let counts = databases
            .filter_map(|(_, value)| value.strip_prefix("keys=")?.split(',').next()?.parse().ok());
        let keys = counts.fold(0, u64::saturating_add);
        let requests = number("total_commands_processed");
        let growth = requests.saturating_sub(last_requests.replace(requests).unwrap_or(requests));
        let load = format!("{requests} (+{growth})");
        let child = match (number("loading"), number("rdb_bgsave_in_progress")) {
            (0, 0) => "",
            (0, _) => "SAVE",
            _ => "LOAD",
        };

        let text = format!(
            "{}{keys:<11}{:<8} {:<8}{:<8}{:<19} {:<12}{child}\n",
            if line.is_multiple_of(LINES_PER_HEADING) {
                STAT_HEADING
            } else {
                ""
            },
            human_memory(number("used_memory")),
            number("connected_clients"),
            number("blocked_clients"),
            load,
            number("total_connections_received"),
        );
        print(text)?;
        thread::sleep(interval.unwrap_or(DEFAULT_INTERVAL));
    }
    Ok(())
}

/// The times of some PINGs, in whole milliseconds.
#[derive(Default)]
struct Latencies {
    min: u64,
    max: u64,
    sum: u64,
    count: u64,
}

impl Latencies {
    fn add(&mut self, ms: u64) {
        if self.count == 0 || ms < self.min {
            self.min = ms;
        }
        self.max = self.max.max(ms);
        self.sum += ms;
        self.count += 1;
    }

    fn text(&self, style: Style) -> String {
        let Self {
            min,
            max,
            sum,
            count,
        } = *self;
        let mean = sum as f64 / count as f64;
        match style {
            Style::Typed => {
                format!("{ERASE_LINE}min: {min}, max: {max}, avg: {mean:.2} ({count} samples)")
            }
            Style::Raw => format!("{min} {max} {mean:.2} {count}\n"),
            Style::Csv => format!("{min},{max},{mean:.2},{count}\n"),
            Style::Json | Style::QuotedJson => {
                format!(
                    "{{\"min\": {min}, \"max\": {max}, \"avg\": {mean:.2}, \"count\": {count}}}\n"
                )
            }
        }
    }
}

/// Measures PING. A script gets one line after the interval; a terminal and a history get each
/// sample, without an end.
pub(super) fn latency(
    options: &SessionOptions,
    interval: Option<Duration>,
    has_history: bool,
) -> anyhow::Result<()> {
    let mut connection = options.connect_for_mode()?;
    let style = options.printer.style;
    let interval = interval.unwrap_or(if has_history {
        DEFAULT_HISTORY_INTERVAL
    } else {
        DEFAULT_INTERVAL
    });
    let mut latencies = Latencies::default();
    let mut start = system_boot_time();

    loop {
        let sent_at = system_boot_time();
        ask(&mut connection, options, "PING");
        let now = system_boot_time();
        // Whole milliseconds of the clock, so that the mean of many short times is right.
        latencies.add(now.as_nanos() / 1_000_000 - sent_at.as_nanos() / 1_000_000);

        let elapsed = now.since(start);
        if has_history || style == Style::Typed {
            print_raw(latencies.text(style).as_bytes())?;
        } else if elapsed > interval {
            return print_raw(latencies.text(style).as_bytes());
        }
        if has_history && elapsed > interval {
            print(format!(" -- {:.2} seconds range\n", elapsed.as_secs_f64()))?;
            latencies = Latencies::default();
            start = now;
        }

        thread::sleep(PING_PAUSE);
    }
}
