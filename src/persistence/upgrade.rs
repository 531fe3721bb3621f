//! Upgrade in place: the server replaces itself by the program that is installed now.
//!
//! The process keeps its id, so a supervisor or a container does not notice. The new program receives the TCP listeners,
//! the settings that commands have changed, and a snapshot. They come through a socket that is its standard input, the
//! last two as files in memory (memfd). Connections close, and new ones wait in the backlog for the time of the
//! snapshot. If the new program cannot start, the running one restarts in the same way.
//!
//! It needs Linux.

use std::env;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, Read, Seek, Write};
use std::mem::MaybeUninit;
use std::net::TcpListener;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};
use tracing::{error, info, warn};

use crate::save::{Recipient, SaveOptions, write_snapshot};
use larder_base::format::FormatLevels;
use larder_base::os::{OS, OperatingSystem};
use larder_base::rules::definition::print_lines;
use larder_base::text::counted;
use larder_base::text::human_memory;
use larder_base::version::LARDER_VERSION;
use larder_command::acl::sources::LocalUsers;
use larder_config::environment::UPGRADE_VARIABLE;
use larder_config::redis::is_server_program;
use larder_config::store::{ChangedParameter, ConfigStore};
use larder_config::{container, param};
use larder_hub::Hub;
use larder_hub::mailboxes::persistence::{Ending, Restriction, UpgradeRequest};

/// Descriptors that one message can pass on Linux.
const DESCRIPTORS_MAX: usize = 253;
/// The first byte of the message if it has a snapshot. The descriptors are the listeners, the snapshot and the settings.
const WITH_SNAPSHOT: u8 = b'S';
const WITHOUT_SNAPSHOT: u8 = b'-';
/// Longest message. The reason of a failed upgrade follows its first byte.
const MESSAGE_BYTES_MAX: usize = 1024;

/// The command line that has started this process.
#[derive(Clone, Debug)]
pub struct Program {
    path: PathBuf,
    arguments: Vec<OsString>,
}

/// The settings that the configuration of the new program may lack.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    parameters: Vec<ChangedParameter>,
    users: LocalUsers,
    /// The rules of PREFIX SET, one on each line.
    rules: String,
    primary: Option<ChangedPrimary>,
}

/// The effect of a REPLICAOF command, if it differs from the configuration.
#[derive(Serialize, Deserialize)]
pub struct ChangedPrimary {
    /// Host and port; `None` after REPLICAOF NO ONE.
    pub address: Option<(String, u16)>,
}

/// The sockets, keys and settings of the program that this one has replaced.
#[derive(Default)]
pub struct Inherited {
    pub listeners: Vec<TcpListener>,
    pub snapshot: Option<File>,
    pub parameters: Vec<ChangedParameter>,
    pub users: Option<LocalUsers>,
    /// The rules of PREFIX SET, one on each line.
    pub rules: Option<String>,
    pub primary: Option<ChangedPrimary>,
    /// The reason why the earlier program has restarted instead of the new one, or why its keys are missing.
    pub failure: Option<String>,
}

impl Program {
    /// Call it at the start, before the file can be replaced. A path as typed is kept, because it may be a link that an
    /// installation changes.
    pub fn of_this_process() -> Self {
        let mut words = env::args_os();
        let name = words.next().unwrap_or_default();
        let mut arguments: Vec<OsString> = words.collect();
        // The name `redis-server` selects Redis's defaults. The path below may be that of the link's target.
        if is_server_program(&name) && !arguments.first().is_some_and(is_server_program) {
            arguments.insert(0, name.clone());
        }
        let typed = Some(PathBuf::from(name)).filter(|path| path.components().count() > 1);
        Self { path: typed.or_else(|| env::current_exe().ok()).unwrap_or_default(), arguments }
    }

    /// Checks that the installed program runs, accepts the configuration and reads the formats. Returns the ending of this process, and the
    /// plan in words.
    ///
    /// # Errors
    /// The reason why the server goes on as it is.
    pub(crate) fn plan_upgrade(
        &self,
        hub: &Hub,
        request: UpgradeRequest,
    ) -> anyhow::Result<(Ending, String)> {
        OS.running_program()?;
        if hub.persistence.has(Restriction::Loading) || hub.shutdown_signal.requested().is_some() {
            bail!("the server is loading or shutting down");
        }
        let version = self.output(&["--version".into()])?;
        self.output(&self.arguments_with("--print-config"))?;
        if hub.cluster.is_enabled() {
            self.check_format_level(hub)?;
        }
        let needed = hub.keyspace.used_bytes();
        let has_dir = !hub.config.load().dir.is_empty();
        let free = container::free_memory_bytes().unwrap_or(u64::MAX);
        if hub.cluster.is_enabled()
            && !request.is_forced
            && let Some(obstacle) = hub.forecast(hub.step_of_shutdown(has_dir, needed <= free))
        {
            let cause = if has_dir { "" } else { "without --dir the node cannot return: " };
            bail!("{cause}{}, or use UPGRADE FORCE", obstacle.reason);
        }
        let memory = format!(
            "the snapshot needs up to {} of memory, and {} is free",
            human_memory(needed),
            human_memory(free)
        );
        let way = match (needed <= free, has_dir) {
            (_, false) if hub.cluster.is_enabled() => {
                "without --dir the node drains, and joins as a new one".to_owned()
            }
            (true, _) => memory,
            (false, true) => format!("{memory}, so it goes through the disk"),
            (false, false) => {
                bail!("{memory}; free some memory, or restart the server with --dir");
            }
        };
        Ok((
            Ending::Upgrade { through_memory: needed <= free, is_forced: request.is_forced },
            format!("upgrading to {}: {way}", version.trim()),
        ))
    }

    /// Checks that the installed program reads what the cluster writes, and so this node's files.
    fn check_format_level(&self, hub: &Hub) -> anyhow::Result<()> {
        let printed = self.output(&self.arguments_with("--print-formats"))?;
        let path = self.path.display();
        let levels: FormatLevels =
            printed.trim().parse().with_context(|| format!("{path} names no format levels"))?;
        let level = hub.cluster.router.view().table.level.max(hub.config.load().format_levels().oldest);
        if !levels.contains(level) {
            bail!(
                "the cluster has format level {level}, but {path} reads levels {levels}; upgrade by one release at a time"
            );
        }
        Ok(())
    }

    fn arguments_with(&self, flag: &str) -> Vec<OsString> {
        [&self.arguments[..], &[flag.into()]].concat()
    }

    fn output(&self, arguments: &[OsString]) -> anyhow::Result<String> {
        let path = self.path.display();
        // Under Redis's name, the program would print Redis's version. `self.arguments` has that name if it matters.
        let output = Command::new(&self.path).arg0("larder").args(arguments).stdin(Stdio::null()).output();
        let output = output.with_context(|| format!("cannot run {path}"))?;
        if !output.status.success() {
            bail!("{path} fails ({}): {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Replaces this process by the installed program, or else by the running one. Returns only if both fail.
    /// `on_failure` runs between the two attempts. The new program reports `loss`, unless that is empty.
    pub(crate) fn replace_this_process(
        &self,
        hub: &Hub,
        snapshot: Option<File>,
        listeners: Vec<TcpListener>,
        loss: &str,
        on_failure: impl FnOnce(),
    ) -> io::Error {
        let kind = if snapshot.is_some() { WITH_SNAPSHOT } else { WITHOUT_SNAPSHOT };
        let settings = match save_settings(hub) {
            Ok(settings) => settings,
            // No program may start without them, because it could admit clients that this one refuses.
            Err(error) => {
                on_failure();
                return error;
            }
        };
        let listeners = listeners.iter().map(AsFd::as_fd).take(DESCRIPTORS_MAX - 2);
        let files = snapshot.iter().chain([&settings]).map(AsFd::as_fd);
        let descriptors: Vec<BorrowedFd<'_>> = listeners.chain(files).collect();
        let execute = |path: &Path, failure: &str| match send_descriptors(
            &[&[kind], failure.as_bytes()].concat(),
            &descriptors,
        ) {
            Ok(input) => Command::new(path)
                .arg0(&self.path)
                .args(&self.arguments)
                .env(UPGRADE_VARIABLE, LARDER_VERSION)
                .stdin(input)
                .exec(),
            Err(error) => error,
        };
        let failure = format!("cannot start {}: {}", self.path.display(), execute(&self.path, loss));
        error!("{failure}; restarting the running program instead");
        on_failure();
        OS.running_program().map_or_else(|error| error, |running| execute(running, &failure))
    }
}

fn save_settings(hub: &Hub) -> io::Result<File> {
    let address = hub.persistence.status().primary.as_ref().map(|link| (link.host.clone(), link.port));
    let primary = (address != hub.config.load().replicaof.0).then_some(ChangedPrimary { address });
    let rules = hub.rules.of_commands(|present| print_lines(&present.rules));
    let settings =
        Settings { parameters: hub.config.changed_parameters(), users: LocalUsers::of(hub), rules, primary };
    let mut file = OS.memory_file("larder-settings")?;
    file.write_all(&postcard::to_allocvec(&settings).map_err(io::Error::other)?)?;
    file.rewind()?;
    Ok(file)
}

fn load_settings(descriptor: Option<OwnedFd>) -> anyhow::Result<Settings> {
    let mut bytes = Vec::new();
    File::from(descriptor.context("they are missing")?).read_to_end(&mut bytes)?;
    Ok(postcard::from_bytes(&bytes)?)
}

/// Repeats the CONFIG SET of the earlier program, except for parameters that have changed in the configuration since.
/// Returns the reason if a value is refused.
pub fn restore_parameters(store: &ConfigStore, parameters: &[ChangedParameter]) -> Option<String> {
    let config = store.load();
    let mut pairs = Vec::new();
    for ChangedParameter { name, configured, current } in parameters {
        match param::find(name).map(|param| param.print(&config)) {
            Some(own) if own == *current => {}
            Some(own) if own != *configured => {
                warn!("the configuration of {name} has changed, which undoes its CONFIG SET");
            }
            _ => pairs.push((name.as_bytes(), current.as_bytes())),
        }
    }
    // A certificate and its key are valid only together.
    if pairs.is_empty() || store.set(&pairs).is_ok() {
        return None;
    }
    let mut failure = None;
    for pair in pairs {
        if let Err(why) = store.set(&[pair]) {
            let text = format!("the new program runs, but has lost a CONFIG SET: {why}");
            error!("{text}");
            failure = Some(text);
        }
    }
    failure
}

/// Returns a socket from which the message and the descriptors can be received.
fn send_descriptors(message: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<OwnedFd> {
    let (sender, receiver) = UnixStream::pair()?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(descriptors));
    sendmsg(sender, &[IoSlice::new(message)], &mut control, SendFlags::empty())?;
    Ok(receiver.into())
}

/// Receives the descriptors of an upgrade. There are none after an ordinary start.
///
/// # Errors
/// The settings cannot be read. The server must not start, because it could admit clients that were locked out.
pub fn inherit() -> anyhow::Result<Inherited> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let mut message = [0; MESSAGE_BYTES_MAX];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::DONTWAIT;
    let receive = |_| recvmsg(io::stdin(), &mut [IoSliceMut::new(&mut message)], &mut control, flags).ok();
    let length = env::var_os(UPGRADE_VARIABLE).and_then(receive).map_or(0, |received| received.bytes);
    let Some((&kind, failure)) = message[..length].split_first() else { return Ok(Inherited::default()) };
    let failure = (!failure.is_empty()).then(|| String::from_utf8_lossy(failure).into_owned());
    if failure.is_some() {
        OS.set_process_name("larder");
    }
    let mut descriptors: Vec<OwnedFd> = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(received) = message {
            descriptors.extend(received);
        }
    }
    for descriptor in &descriptors {
        fcntl_setfd(descriptor, FdFlags::CLOEXEC)
            .context("cannot keep the sockets of the earlier program")?;
    }
    let Settings { parameters, users, rules, primary } =
        load_settings(descriptors.pop()).context("cannot read the settings of the earlier program")?;
    let snapshot = if kind == WITH_SNAPSHOT { descriptors.pop().map(File::from) } else { None };
    let listeners = descriptors.into_iter().map(TcpListener::from).collect();
    Ok(Inherited {
        listeners,
        snapshot,
        parameters,
        users: Some(users),
        rules: Some(rules),
        primary,
        failure,
    })
}

/// Writes a snapshot to a file without a name, in memory.
pub(crate) fn save_in_memory(hub: &Hub, options: SaveOptions<'_>) -> io::Result<File> {
    let file = OS.memory_file("larder-snapshot")?;
    let saved = write_snapshot(hub, &file, Recipient::Successor, options)?;
    info!("passing {} ({}) on to the new program", counted(saved.keys, "key"), human_memory(saved.bytes));
    Ok(file)
}
