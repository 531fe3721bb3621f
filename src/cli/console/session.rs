//! The connection of `larder cli`. A new connection gets the login, the protocol and the database of the last one.

use std::io::{self, Write};
use std::time::Duration;

use anyhow::{Context, bail};
use redis_protocol::resp2::types::OwnedFrame;

use crate::cli::console::prefix_table;
use crate::cli::console::render::{self, Style};
use crate::cli::target::address_flags;
use crate::client::connection::ServerConnection;
use crate::client::endpoint::ServerTarget;
use crate::resp::reply_framing::split_elements;

/// A blocking command or a subscription may wait for any time. Sockets need some limit, so this is a year.
const REPLY_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);
/// Most redirects of one command. Nodes that disagree would send it in a circle.
const REDIRECTS_MAX: usize = 16;
/// The arguments of `HELLO 3 AUTH user password`. No other command that changes the session has more.
const HELLO_WORDS: usize = 4;

/// The reader of the standard output has ended.
#[derive(Debug, thiserror::Error)]
#[error("the output is closed")]
pub(super) struct OutputClosed;

/// The settings of a session. Commands such as SELECT and AUTH change them.
#[derive(Debug)]
pub(super) struct SessionOptions {
    pub target: ServerTarget,
    pub database: u64,
    pub uses_resp3: bool,
    pub follows_redirects: bool,
    /// Whether a refused login ends the program. Otherwise the session goes on without one.
    pub needs_login: bool,
    /// Whether an error reply goes to the standard error, and decides the exit code.
    pub fails_on_error: bool,
    pub style: Style,
    /// Whether PREFIX STATS is printed as a table.
    pub prints_tables: bool,
}

pub(super) struct Session {
    pub options: SessionOptions,
    /// `None` after a failure.
    connection: Option<ServerConnection>,
    is_in_transaction: bool,
    has_failed: bool,
}

/// Writes to the standard output at once.
pub(super) fn print(bytes: &[u8]) -> anyhow::Result<()> {
    let mut output = io::stdout();
    match output.write_all(bytes).and_then(|()| output.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(OutputClosed.into()),
        written => written.context("cannot print"),
    }
}

/// Writes a line to the standard error.
pub(super) fn complain(line: &str) {
    // There is no other place to report a failure.
    let _ = writeln!(io::stderr(), "{line}");
}

impl Session {
    /// Connects. The error is one line for the user, as for all methods.
    pub fn open(options: SessionOptions) -> anyhow::Result<Self> {
        let connection = Some(connect(&options)?);
        Ok(Self { options, connection, is_in_transaction: false, has_failed: false })
    }

    /// Whether an error reply has decided the exit code.
    pub fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// The text before the cursor, such as `127.0.0.1:6379[2](TX)> `.
    pub fn prompt(&self) -> String {
        if self.connection.is_none() {
            return "not connected> ".to_owned();
        }
        let database = Some(self.options.database).filter(|number| *number != 0);
        let database = database.map(|number| format!("[{number}]")).unwrap_or_default();
        let transaction = if self.is_in_transaction { "(TX)" } else { "" };
        format!("{}{database}{transaction}> ", self.options.target.endpoint)
    }

    /// Sends a command, and prints its reply. After SUBSCRIBE or MONITOR, it prints messages until the connection ends.
    pub fn run(&mut self, words: &[Vec<u8>]) -> anyhow::Result<()> {
        let name = String::from_utf8_lossy(&words[0]).to_ascii_lowercase();
        let reply = match self.call(words, &name) {
            // The server answers by closing the connection.
            Err(_) if name == "shutdown" && connect(&self.options).is_err() => return Ok(()),
            reply => reply?,
        };
        if let Some(text) = render::error_text(&reply).filter(|_| self.options.fails_on_error) {
            self.has_failed = true;
            complain(&text);
            return Ok(());
        }
        if self.options.prints_tables
            && let Some(table) = prefix_table::render(&reply, words)
        {
            return print(table.as_bytes());
        }
        print(&render::reply(&reply, self.options.style, words))?;
        if render::error_text(&reply).is_some() {
            // A failed EXEC ends the transaction, too.
            self.is_in_transaction &= name != "exec";
            return Ok(());
        }
        self.remember(&name, &words[1..]);
        let further_replies = match name.as_str() {
            _ if self.is_in_transaction => 0,
            "subscribe" | "psubscribe" | "ssubscribe" | "monitor" => usize::MAX,
            // Each channel has a reply of its own.
            "unsubscribe" | "punsubscribe" | "sunsubscribe" => words.len().saturating_sub(2),
            _ => 0,
        };
        for _ in 0..further_replies {
            let message = self.with_connection(|connection| Ok(connection.encoded_reply()?.to_vec()))?;
            print(&render::reply(&message, self.options.style, words))?;
        }
        Ok(())
    }

    /// Prints the keys that match a pattern. Each SCAN examines about `count` keys.
    pub fn scan(&mut self, pattern: &str, count: u64) -> anyhow::Result<()> {
        let count = count.to_string();
        let mut cursor = b"0".to_vec();
        loop {
            let words = [b"SCAN", &cursor[..], b"MATCH", pattern.as_bytes(), b"COUNT", count.as_bytes()];
            let reply = self.call(&words.map(<[u8]>::to_vec), "scan")?;
            if let Some(text) = render::error_text(&reply) {
                bail!(text);
            }
            let parts = split_elements(&reply).unwrap_or_default();
            let [next, keys] = parts[..] else { bail!("unexpected reply to SCAN") };
            let mut lines = Vec::new();
            for key in split_elements(keys).unwrap_or_default() {
                lines.extend(render::reply(key, self.options.style, &[]));
            }
            print(&lines)?;
            cursor = render::contents(next).to_vec();
            if cursor == b"0" {
                return Ok(());
            }
        }
    }

    /// Returns the reply to a command, from the node that has its key if redirects are followed.
    fn call(&mut self, words: &[Vec<u8>], name: &str) -> anyhow::Result<Vec<u8>> {
        let style = self.options.style;
        // In RESP3, these commands have push messages in place of a reply.
        let ends_at_push = name.ends_with("subscribe") && !self.is_in_transaction;
        for _ in 0..REDIRECTS_MAX {
            let reply = self.with_connection(|connection| {
                connection.send_command(words)?;
                loop {
                    let reply = connection.encoded_reply()?;
                    if reply[0] != b'>' || ends_at_push {
                        return Ok(reply.to_vec());
                    }
                    print(&render::reply(reply, style, &[]))?;
                }
            })?;
            // The rest of a transaction must not run outside of it, on a new connection.
            if !self.options.follows_redirects || self.is_in_transaction || !self.follow(&reply)? {
                return Ok(reply);
            }
        }
        let address = address_flags(&self.options.target.endpoint);
        bail!(
            "the nodes have redirected the command {REDIRECTS_MAX} times; see `larder cluster status {address}`"
        )
    }

    /// Connects to the node that a reply names. Returns whether the reply is such a redirect.
    fn follow(&mut self, reply: &[u8]) -> anyhow::Result<bool> {
        let text = render::error_text(reply).unwrap_or_default();
        let words: Vec<&str> = text.split(' ').collect();
        let [kind @ ("MOVED" | "ASK"), slot, address] = words[..] else { return Ok(false) };
        let Some((host, Ok(port))) = address.rsplit_once(':').map(|(host, port)| (host, port.parse())) else {
            return Ok(false);
        };
        self.options.target = self.options.target.at(host, port);
        self.connection = None;
        if self.options.style == Style::Typed {
            print(format!("-> Redirected to slot [{slot}] located at {address}\n").as_bytes())?;
        }
        if kind == "ASK" {
            self.with_connection(|connection| connection.call_status(&["ASKING"]))?;
        }
        Ok(true)
    }

    /// Runs `work` on the connection, which is opened first if the last one has failed.
    fn with_connection<T>(
        &mut self,
        work: impl FnOnce(&mut ServerConnection) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut connection = self.connection.take().map_or_else(|| connect(&self.options), Ok)?;
        let outcome = work(&mut connection);
        match outcome {
            Ok(_) => self.connection = Some(connection),
            Err(_) => self.is_in_transaction = false,
        }
        outcome
    }

    /// Notes the effect of a successful command on the state of the connection.
    fn remember(&mut self, name: &str, arguments: &[Vec<u8>]) {
        let texts: Vec<String> = arguments
            .iter()
            .take(HELLO_WORDS)
            .map(|word| String::from_utf8_lossy(word).into_owned())
            .collect();
        let options = &mut self.options;
        match (name, &texts[..]) {
            ("multi", _) => self.is_in_transaction = true,
            ("exec" | "discard", _) => self.is_in_transaction = false,
            ("reset", _) => {
                self.is_in_transaction = false;
                options.database = 0;
                options.uses_resp3 = false;
            }
            // The command is only queued.
            _ if self.is_in_transaction => {}
            ("select", [number]) => options.database = number.parse().unwrap_or(options.database),
            ("hello", [version, rest @ ..]) => {
                options.uses_resp3 = version == "3";
                if rest.len() == HELLO_WORDS - 1 && rest[0].eq_ignore_ascii_case("auth") {
                    self.remember("auth", &arguments[2..HELLO_WORDS]);
                }
            }
            ("auth", [user @ .., password]) => {
                options.target.user = user.concat();
                options.target.password = password.clone();
            }
            _ => {}
        }
    }
}

fn connect(options: &SessionOptions) -> anyhow::Result<ServerConnection> {
    let mut connection = ServerConnection::open_without_login(&options.target)?;
    if let Some(words) = options.target.auth_command() {
        connection.send_command(&words)?;
        match connection.reply()? {
            OwnedFrame::Error(why) if options.needs_login => bail!("AUTH failed: {why}"),
            OwnedFrame::Error(why) => complain(&format!("AUTH failed: {why}")),
            _ => {}
        }
    }
    if options.database != 0 {
        let number = options.database.to_string();
        connection.call_status(&["SELECT", &number]).with_context(|| format!("SELECT {number} failed"))?;
    }
    if options.uses_resp3 {
        connection.send_command(&["HELLO", "3"])?;
        if let Some(why) = render::error_text(connection.encoded_reply()?) {
            bail!("HELLO 3 failed: {why}");
        }
    }
    connection.limit_reads(REPLY_TIMEOUT)?;
    Ok(connection)
}
