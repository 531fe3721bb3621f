//! The connection of `larder cli`. A new connection gets the login, the protocol and the database
//! of the last one.

use std::io;
use std::slice;
use std::time::Duration;

use anyhow::bail;

use crate::console::Manner;
use crate::console::prefix_table;
use crate::console::render::{self, Printer, Style};
use crate::output::{complain, escape_controls, print};
use crate::target::address_flags;
use larder_redis_client::connection::ServerConnection;
use larder_redis_client::endpoint::ServerTarget;
use larder_redis_client::topology::Topology;

/// A blocking command or a subscription may wait for any time. Sockets need some limit, so this is
/// a year.
const REPLY_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);
/// After SHUTDOWN, the server is checked this often, for about a minute.
const SHUTDOWN_POLL: Duration = Duration::from_millis(50);
const SHUTDOWN_POLLS_MAX: usize = 1200;
/// Most redirects of one command. Nodes that disagree would send it in a circle.
const REDIRECTS_MAX: usize = 16;
/// The arguments of `HELLO 3 AUTH user password`. No other command that changes the session has
/// more.
const HELLO_WORDS: usize = 4;

/// The server cannot be reached. The text is that of redis-cli, because scripts that wait for a
/// server look for it.
#[derive(Debug, thiserror::Error)]
#[error("Could not connect to Redis at {address}: {reason}")]
pub(super) struct Unreachable {
    address: String,
    reason: String,
}

/// The settings of a session. Commands such as SELECT and AUTH change them.
#[derive(Debug)]
pub(super) struct SessionOptions {
    pub target: ServerTarget,
    /// The password for another server that the user names. It is never that of the local server's
    /// configuration.
    pub given_password: Option<String>,
    pub database: u64,
    /// For CLIENT SETNAME.
    pub name: Option<String>,
    pub uses_resp3: bool,
    pub follows_redirects: bool,
    pub manner: Manner,
    /// Whether an error reply goes to the standard error, and decides the exit code.
    pub fails_on_error: bool,
    pub printer: Printer,
    /// Whether PREFIX STATS is printed as a table.
    pub prints_tables: bool,
}

pub(super) struct Session {
    pub options: SessionOptions,
    /// Whether an error reply has decided the exit code.
    pub has_failed: bool,
    /// `None` at first, and after a failure.
    connection: Option<ServerConnection>,
    /// Whether the server has refused the connection's SELECT for want of a login.
    lacks_database: bool,
    is_in_transaction: bool,
}

impl Session {
    /// A session that connects at its first command.
    pub(crate) fn new(options: SessionOptions) -> Self {
        Self {
            options,
            has_failed: false,
            connection: None,
            lacks_database: false,
            is_in_transaction: false,
        }
    }

    /// Connects, unless there is a connection. The error is one line for the user, as for all
    /// methods.
    pub(crate) fn connect(&mut self) -> anyhow::Result<()> {
        self.with_connection(|_, _| Ok(()))
    }

    /// Leaves the server for another one.
    pub(crate) fn connect_to(&mut self, host: &str, port: u16) -> anyhow::Result<()> {
        let password = self.options.given_password.clone();
        self.options.target = ServerTarget {
            password,
            ..self.options.target.at(host, port)
        };
        self.connection = None;
        self.is_in_transaction = false;
        self.connect()
    }

    /// The text before the cursor, such as `127.0.0.1:6379[2](TX)> `.
    pub(crate) fn prompt(&self) -> String {
        if self.connection.is_none() {
            return "not connected> ".to_owned();
        }
        let database = match self.options.database {
            0 => String::new(),
            number => format!("[{number}]"),
        };
        let transaction = if self.is_in_transaction { "(TX)" } else { "" };
        // After a redirect, the host is a text of the server.
        let address = escape_controls(self.options.target.endpoint.to_string().as_bytes());
        format!("{address}{database}{transaction}> ")
    }

    /// Waits until the server takes no clients. It closes the connection earlier, and a cluster
    /// node first hands its slots over.
    fn await_shutdown(&self) -> anyhow::Result<()> {
        for _ in 0..SHUTDOWN_POLLS_MAX {
            if self.options.connect_for_commands().is_err() {
                return Ok(());
            }
            std::thread::sleep(SHUTDOWN_POLL);
        }
        bail!(
            "the server still takes clients a minute after SHUTDOWN; see its log for the progress"
        )
    }

    /// Sends a command, and prints its reply. After SUBSCRIBE or MONITOR, it prints messages until
    /// the connection ends.
    pub(crate) fn run(&mut self, words: &[Vec<u8>]) -> anyhow::Result<()> {
        let name = String::from_utf8_lossy(&words[0]).to_ascii_lowercase();
        self.connect()?;
        let reply = match self.call(words, &name) {
            // The server answers by closing the connection.
            Err(_) if name == "shutdown" => return self.await_shutdown(),
            reply => reply?,
        };

        if self.options.fails_on_error
            && let Some(text) = render::error_text(&reply)
        {
            self.has_failed = true;
            complain(&text);
            return Ok(());
        }
        if self.options.prints_tables
            && let Some(table) = prefix_table::render(&reply, words)
        {
            return print(table);
        }

        self.options.printer.reply(&reply, words)?;
        if render::error_text(&reply).is_some() {
            // A failed EXEC ends the transaction, too.
            self.is_in_transaction &= name != "exec";
            return Ok(());
        }

        self.remember(&name, &words[1..]);
        // The next command then connects with this login, and selects the database.
        if self.lacks_database && ["auth", "hello"].contains(&name.as_str()) {
            self.connection = None;
        }

        let further_replies = match name.as_str() {
            _ if self.is_in_transaction => 0,
            "subscribe" | "psubscribe" | "ssubscribe" | "monitor" => usize::MAX,
            // Each channel has a reply of its own.
            "unsubscribe" | "punsubscribe" | "sunsubscribe" => words.len().saturating_sub(2),
            _ => 0,
        };
        for _ in 0..further_replies {
            self.with_connection(|connection, printer| {
                printer.reply(connection.encoded_reply()?, words)
            })?;
        }
        Ok(())
    }

    /// Returns the reply to a command, from the node that has its key if redirects are followed.
    fn call(&mut self, words: &[Vec<u8>], name: &str) -> anyhow::Result<Vec<u8>> {
        // In RESP3, these commands have push messages in place of a reply.
        let ends_at_push = name.ends_with("subscribe") && !self.is_in_transaction;
        for _ in 0..REDIRECTS_MAX {
            let reply = self.with_connection(|connection, printer| {
                connection.send_command(words)?;
                loop {
                    let reply = connection.encoded_reply()?;
                    if reply[0] != b'>' || ends_at_push {
                        return Ok(reply.to_vec());
                    }
                    printer.push(reply)?;
                }
            })?;

            // The rest of a transaction must not run outside of it, on a new connection.
            if !self.options.follows_redirects
                || self.is_in_transaction
                || !self.follow(&reply, name)?
            {
                return Ok(reply);
            }
        }

        let address = address_flags(&self.options.target.endpoint);
        bail!(
            "the nodes have redirected the command {REDIRECTS_MAX} times; see `larder cluster status {address}`"
        )
    }

    /// Connects to the node that a reply names. Returns whether the reply is such a redirect.
    fn follow(&mut self, reply: &[u8], name: &str) -> anyhow::Result<bool> {
        let text = render::error_text(reply).unwrap_or_default();
        let words: Vec<&str> = text.split(' ').collect();
        let [kind @ ("MOVED" | "ASK"), slot, address] = words[..] else {
            return Ok(false);
        };
        let Some((host, Ok(port))) = address
            .rsplit_once(':')
            .map(|(host, port)| (host, port.parse()))
        else {
            return Ok(false);
        };

        let next = self.options.target.at(host, port);
        // A script can make up any error, and so could have the password sent to a host of its
        // author.
        if (name.starts_with("eval") || name.starts_with("fcall")) && next.auth_command().is_some()
        {
            let topology = Topology::discover(slice::from_ref(&self.options.target));
            if !topology.is_ok_and(|topology| topology.primaries.contains(&next)) {
                complain(&format!(
                    "The redirect is not followed, because CLUSTER SLOTS does not list {address}"
                ));
                return Ok(false);
            }
        }

        self.options.target = next;
        self.connection = None;
        if self.options.printer.style == Style::Typed {
            print(format!(
                "-> Redirected to slot [{slot}] located at {address}\n"
            ))?;
        }
        if kind == "ASK" {
            self.with_connection(|connection, _| connection.call_status(&["ASKING"]))?;
        }
        Ok(true)
    }

    /// Runs `work` on the connection, which is opened first if the last one has failed.
    fn with_connection<T>(
        &mut self,
        work: impl FnOnce(&mut ServerConnection, &Printer) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let (connection, has_database) = self.options.connect_for_commands()?;
                self.lacks_database = !has_database;
                connection
            }
        };
        let outcome = work(&mut connection, &self.options.printer);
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
                options.target.password = Some(password.clone());
            }
            _ => {}
        }
    }
}

impl SessionOptions {
    /// A connection for a mode such as `--scan`. As in redis-cli, a refused login ends a mode under
    /// each name. The modes print no replies, so they use RESP2.
    pub(crate) fn connect_for_mode(&self) -> anyhow::Result<ServerConnection> {
        Ok(self.connect(true, false)?.0)
    }

    fn connect_for_commands(&self) -> anyhow::Result<(ServerConnection, bool)> {
        self.connect(self.manner == Manner::Larder, self.uses_resp3)
    }

    /// Connects and prepares the connection. Unless it `is_strict`, a step that the server refuses
    /// is only reported. Also returns whether the database is selected.
    fn connect(
        &self,
        is_strict: bool,
        uses_resp3: bool,
    ) -> anyhow::Result<(ServerConnection, bool)> {
        let opened = ServerConnection::open_without_login(&self.target);
        let mut connection = opened.map_err(|error| self.connection_error(error))?;

        let mut step = |label: &str, words: &[&str]| {
            connection.send_command(words)?;
            let Some(why) = render::error_text(connection.encoded_reply()?) else {
                return Ok(true);
            };
            // redis-cli would run a command for another database in database 0. Without a login, no
            // command runs.
            if is_strict || words[0] == "SELECT" && !why.starts_with("NOAUTH") {
                bail!("{label} failed: {why}");
            }
            complain(&format!("{label} failed: {why}"));
            Ok(false)
        };

        if let Some(words) = self.target.auth_command() {
            step("AUTH", &words)?;
        }
        let number = self.database.to_string();
        let has_database =
            self.database == 0 || step(&format!("SELECT {number}"), &["SELECT", &number])?;
        if uses_resp3 {
            step("HELLO 3", &["HELLO", "3"])?;
        }
        if let Some(name) = &self.name {
            step("CLIENT SETNAME", &["CLIENT", "SETNAME", name])?;
        }

        connection.limit_reads(REPLY_TIMEOUT)?;
        Ok((connection, has_database))
    }

    /// Under the name of redis-cli, a failure of the network becomes [`Unreachable`].
    fn connection_error(&self, error: anyhow::Error) -> anyhow::Error {
        if self.manner == Manner::Larder {
            return error;
        }
        let Some(cause) = error.downcast_ref::<io::Error>().map(io::Error::to_string) else {
            return error;
        };
        let reason = cause
            .split(" (os error")
            .next()
            .unwrap_or_default()
            .to_owned();
        Unreachable {
            address: self.target.endpoint.to_string(),
            reason,
        }
        .into()
    }
}
