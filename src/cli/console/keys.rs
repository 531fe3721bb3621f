//! The modes that scan the keys of one server: `--scan`, `--bigkeys`, `--memkeys` and `--hotkeys`.
//!
//! Their lines are those that redis-cli prints into a pipe, because scripts parse them.

use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};

use crate::console::render::{Style, contents, error_text, quoted};
use crate::console::session::SessionOptions;
use crate::output::{complain, print};
use larder_base::num::parse_i64;
use larder_redis_client::connection::ServerConnection;
use larder_resp::reply_framing::split_elements;

/// Each type with the command that counts its elements, and their name.
const TYPES: [(&str, &str, &str); 6] = [
    ("list", "LLEN", "items"),
    ("hash", "HLEN", "fields"),
    ("stream", "XLEN", "entries"),
    ("string", "STRLEN", "bytes"),
    ("set", "SCARD", "members"),
    ("zset", "ZCARD", "members"),
];
/// A search for big or hot keys pauses after this many SCANs.
const SCANS_PER_PAUSE: u64 = 100;
/// Most commands that are sent before their replies are read. These replies are so short that they
/// fit into a socket.
const PIPELINE_MAX: usize = 1000;
const HOT_KEYS_MAX: usize = 16;

/// The settings of a scan.
pub(super) struct Scan {
    pub pattern: Vec<u8>,
    pub count: i64,
    pub pause: Duration,
}

/// The meaning of a key's size.
#[derive(Clone, Copy)]
pub(super) enum Measure {
    Elements,
    Memory { samples: Option<i64> },
}

/// The keys of one type.
#[derive(Default)]
struct TypeTotals {
    keys: u64,
    size: u64,
    biggest_size: u64,
    /// The name in quotes.
    biggest: String,
}

/// The state of a search for big or hot keys.
struct Progress {
    /// The result of DBSIZE at the start.
    total_keys: u64,
    sampled_keys: u64,
}

impl Progress {
    /// Prints the introduction.
    fn begin(connection: &mut ServerConnection, kind: &str) -> anyhow::Result<Self> {
        let total = connection
            .call_text(&["DBSIZE"])
            .context("Couldn't determine DBSIZE")?;
        // A replica in a cluster would redirect the reads. Other servers refuse the command.
        let _ = connection.call_status(&["READONLY"]);
        let introduction = format!(
            "\n# Scanning the entire keyspace to find {kind} keys as well as\n\
             # average sizes per key type.  You can use -i 0.1 to sleep 0.1 sec\n\
             # per 100 SCAN commands (not usually needed).\n\n"
        );
        print(introduction)?;
        Ok(Self {
            total_keys: total.parse().unwrap_or(0),
            sampled_keys: 0,
        })
    }

    /// The start of a line about a find, such as `[07.50%]`.
    fn label(&self) -> String {
        format!(
            "[{:05.2}%]",
            100.0 * ratio(self.sampled_keys, self.total_keys)
        )
    }

    fn summary_heading(&self) -> String {
        format!(
            "\n-------- summary -------\n\nSampled {} keys in the keyspace!\n",
            self.sampled_keys
        )
    }
}

fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 {
        0.0
    } else {
        part as f64 / whole as f64
    }
}

/// The number in a reply; `None` for other replies.
fn number(reply: &[u8]) -> Option<u64> {
    parse_i64(reply.strip_prefix(b":")?.trim_ascii_end())?
        .try_into()
        .ok()
}

/// Sends the commands together, and returns their replies.
fn call_all(
    connection: &mut ServerConnection,
    commands: &[Vec<&[u8]>],
) -> anyhow::Result<Vec<Vec<u8>>> {
    let mut replies = Vec::new();
    for part in commands.chunks(PIPELINE_MAX) {
        connection.send_commands(part)?;
        for _ in part {
            replies.push(connection.encoded_reply()?.to_vec());
        }
    }
    Ok(replies)
}

impl Scan {
    /// Passes the keys of each SCAN to `visit`.
    fn run(
        &self,
        connection: &mut ServerConnection,
        scans_per_pause: u64,
        mut visit: impl FnMut(&mut ServerConnection, &[&[u8]]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let count = self.count.to_string();
        let mut cursor = b"0".to_vec();

        for scans in 1u64.. {
            connection.send_command(&[
                b"SCAN",
                &cursor[..],
                b"MATCH",
                &self.pattern,
                b"COUNT",
                count.as_bytes(),
            ])?;
            let reply = connection.encoded_reply()?.to_vec();
            if let Some(text) = error_text(&reply) {
                bail!("SCAN error: {text}");
            }

            let parts = split_elements(&reply).unwrap_or_default();
            let [next, keys] = parts[..] else {
                bail!("unexpected reply to SCAN")
            };
            let keys: Vec<&[u8]> = split_elements(keys)
                .unwrap_or_default()
                .into_iter()
                .map(contents)
                .collect();
            visit(connection, &keys)?;

            cursor = contents(next).to_vec();
            if cursor == b"0" {
                break;
            }
            if scans.is_multiple_of(scans_per_pause) {
                thread::sleep(self.pause);
            }
        }
        Ok(())
    }

    /// Prints each key on a line.
    pub(crate) fn list(&self, options: &SessionOptions) -> anyhow::Result<()> {
        let printer = &options.printer;
        self.run(&mut options.connect_for_mode()?, 1, |_, keys| {
            let mut lines = Vec::new();
            for key in keys {
                lines.extend(if printer.style == Style::Typed {
                    quoted(key).into_bytes()
                } else {
                    key.to_vec()
                });
                lines.push(b'\n');
            }
            printer.print(&lines)
        })
    }

    /// Prints the biggest key and the totals of each type.
    pub(crate) fn biggest_keys(
        &self,
        options: &SessionOptions,
        measure: Measure,
    ) -> anyhow::Result<()> {
        let mut connection = options.connect_for_mode()?;
        let mut progress = Progress::begin(&mut connection, "biggest")?;
        let mut totals: [TypeTotals; TYPES.len()] = Default::default();
        let mut name_bytes = 0;

        self.run(&mut connection, SCANS_PER_PAUSE, |connection, keys| {
            let label = progress.label();
            for SizedKey { name, kind, size } in measure.sizes(connection, keys)? {
                progress.sampled_keys += 1;
                name_bytes += name.len() as u64;
                let total = &mut totals[kind];
                total.keys += 1;
                total.size = total.size.saturating_add(size);

                if size > total.biggest_size {
                    total.biggest_size = size;
                    total.biggest = quoted(name);
                    let unit = measure.unit(kind);
                    let find = format!(
                        "{:<6} found so far {} with {size} {unit}",
                        TYPES[kind].0, total.biggest
                    );
                    print(format!("{label} Biggest {find}\n"))?;
                }
            }
            Ok(())
        })?;

        let mut biggest_lines = String::new();
        let mut total_lines = String::new();
        for (kind, total) in totals.into_iter().enumerate() {
            let TypeTotals { keys, size, .. } = total;
            let name = TYPES[kind].0;
            let unit = measure.unit(kind);
            if total.biggest_size > 0 {
                biggest_lines += &format!(
                    "Biggest {name:>6} found {} has {} {unit}\n",
                    total.biggest, total.biggest_size
                );
            }
            let share = 100.0 * ratio(keys, progress.sampled_keys);
            let mean = ratio(size, keys);
            total_lines += &format!(
                "{keys} {name}s with {size} {unit} ({share:05.2}% of keys, avg size {mean:.2})\n"
            );
        }

        let mean = ratio(name_bytes, progress.sampled_keys);
        let names = format!("Total key length in bytes is {name_bytes} (avg len {mean:.2})");
        print(format!(
            "{}{names}\n\n{biggest_lines}\n{total_lines}",
            progress.summary_heading()
        ))
    }

    /// Prints the keys with the highest counters of an LFU policy.
    pub(crate) fn hot_keys(&self, options: &SessionOptions) -> anyhow::Result<()> {
        let mut connection = options.connect_for_mode()?;
        let mut progress = Progress::begin(&mut connection, "hot")?;
        // The counters in descending order, each with its key in quotes.
        let mut hottest: Vec<(u64, String)> = Vec::new();

        self.run(&mut connection, SCANS_PER_PAUSE, |connection, keys| {
            let label = progress.label();
            let commands: Vec<Vec<&[u8]>> = keys
                .iter()
                .map(|key| vec![&b"OBJECT"[..], b"FREQ", *key])
                .collect();
            for (key, reply) in keys.iter().zip(call_all(connection, &commands)?) {
                if let Some(text) = error_text(&reply) {
                    bail!("Error: {text}");
                }

                progress.sampled_keys += 1;
                let counter = number(&reply).unwrap_or(0);
                let rank = hottest.partition_point(|(known, _)| *known >= counter);
                if counter > 0 && rank < HOT_KEYS_MAX {
                    let key = quoted(key);
                    print(format!(
                        "{label} Hot key {key} found so far with counter {counter}\n"
                    ))?;
                    hottest.insert(rank, (counter, key));
                    hottest.truncate(HOT_KEYS_MAX);
                }
            }
            Ok(())
        })?;

        let mut summary = progress.summary_heading();
        for (counter, key) in hottest {
            summary += &format!("hot key found with counter: {counter}\tkeyname: {key}\n");
        }
        print(summary)
    }
}

struct SizedKey<'a> {
    name: &'a [u8],
    /// An index of [`TYPES`].
    kind: usize,
    size: u64,
}

impl Measure {
    fn unit(self, kind: usize) -> &'static str {
        if matches!(self, Self::Elements) {
            TYPES[kind].2
        } else {
            "bytes"
        }
    }

    /// Asks for the types and the sizes of keys. It leaves out those that are gone, and those of a
    /// Redis module.
    fn sizes<'a>(
        self,
        connection: &mut ServerConnection,
        keys: &[&'a [u8]],
    ) -> anyhow::Result<Vec<SizedKey<'a>>> {
        let commands: Vec<Vec<&[u8]>> = keys.iter().map(|key| vec![b"TYPE", *key]).collect();
        let mut sized = Vec::new();
        for (name, reply) in keys.iter().zip(call_all(connection, &commands)?) {
            if let Some(text) = error_text(&reply) {
                bail!("TYPE returned an error: {text}");
            }
            let kind = TYPES
                .iter()
                .position(|(known, ..)| known.as_bytes() == contents(&reply));
            sized.extend(kind.map(|kind| SizedKey {
                name,
                kind,
                size: 0,
            }));
        }

        let samples = match self {
            Self::Memory {
                samples: Some(samples),
            } => vec!["SAMPLES".to_owned(), samples.to_string()],
            _ => Vec::new(),
        };
        let mut commands: Vec<Vec<&[u8]>> = Vec::new();
        for key in &sized {
            let mut words: Vec<&[u8]> = match self {
                Self::Elements => vec![TYPES[key.kind].1.as_bytes(), key.name],
                Self::Memory { .. } => vec![b"MEMORY", b"USAGE", key.name],
            };
            words.extend(samples.iter().map(String::as_bytes));
            commands.push(words);
        }

        for (key, reply) in sized.iter_mut().zip(call_all(connection, &commands)?) {
            key.size = number(&reply).unwrap_or(0);
            if let Some(text) = error_text(&reply) {
                complain(&format!(
                    "Warning: the size of {} is unknown: {text}",
                    quoted(key.name)
                ));
            }
        }
        Ok(sized)
    }
}
