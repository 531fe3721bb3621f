//! A network of network namespaces, each with its own address, which can be partitioned.
//!
//! A bridge in a namespace of its own joins the places. Each place has a static neighbour table. A
//! cut points its entries to a hardware address that no place has, so that frames vanish in that
//! direction only, as with a firewall that drops. This needs only namespaces, veth and bridge from
//! the kernel. In a [slow](Network::slow) network, `slow_network.py` replaces the bridge and delays
//! or drops frames, because most test kernels lack netem. Needs root and `ip` (iproute2).
//!
//! Names contain the process id. Dropping the value removes everything, also after a panic. The
//! next run removes namespaces and processes that a killed run left behind, and touches nothing
//! else.

use super::paths::in_repository;
use super::tool::Background;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{LazyLock, Mutex, Once};
use std::thread;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// The folder in which `ip` keeps named namespaces.
const NAMED: &str = "/run/netns";
/// Prefix of all namespace names.
const PREFIX: &str = "larder-";
/// A hardware address that no place has.
const NOWHERE: &str = "02:00:00:00:ff:ff";

static NUMBERS: AtomicU32 = AtomicU32::new(0);
static CLEANED_UP: Once = Once::new();

/// Places and the bridge between them.
pub struct Network {
    name: String,
    places: usize,
    /// The program that replaces the bridge of a slow network.
    switch: Option<Mutex<Background>>,
}

/// Faults of a slow network, or of the link of one place.
#[derive(Clone, Copy, Debug, Default)]
pub struct NetworkFaults {
    /// Delay of a frame in ms.
    pub delay_ms: f64,
    /// Variation of the delay in ms, up or down. It reorders frames.
    pub jitter_ms: u32,
    /// Percentage of frames lost.
    pub loss_percent: u32,
    /// The rate at which all frames pass one queue; 0 for no limit.
    pub mbit_per_s: u32,
}

impl NetworkFaults {
    /// A healthy local network, with 1 ms of round trip.
    pub const LOCAL: Self = Self {
        delay_ms: 0.5,
        jitter_ms: 0,
        loss_percent: 0,
        mbit_per_s: 0,
    };
}

/// Whether namespaces can be created. If not, the test is [skipped](super::tool::skip).
#[track_caller]
pub fn are_possible() -> bool {
    CLEANED_UP.call_once(remove_leftovers);
    let name = format!("{PREFIX}{}-trial", std::process::id());
    // A name for each attempt: other tests of this process may try at the same time.
    let name = format!("{name}-{}", NUMBERS.fetch_add(1, Ordering::Relaxed));
    let tried = ip(&["netns", "add", &name]).and_then(|()| {
        batch(
            &name,
            "link add name trial0 type bridge\nlink add name trial1 type veth peer name trial2\n",
        )
    });
    let removed = ip(&["netns", "del", &name]);
    let why = match tried.and(removed) {
        Ok(()) => return true,
        Err(why) => why,
    };
    let reason = format!("network namespaces cannot be created: {}", why.trim());
    super::tool::skip(&reason, "install iproute2, and run the tests as root");
    false
}

/// Whether [`replace_files`] works here.
pub fn can_replace_files() -> bool {
    static WORKS: LazyLock<bool> = LazyLock::new(|| {
        let trial = [
            "--mount",
            "--uts",
            "mount",
            "--bind",
            "/etc/hosts",
            "/etc/hosts",
        ];
        let output = Command::new("unshare").args(trial).output();
        output.is_ok_and(|output| output.status.success())
    });
    *WORKS
}

/// Makes a command of `unshare` become `program`, which sees the files of `folder` in place of
/// those in `/etc`. The file `hostname` names its machine. The program's arguments may follow.
pub fn replace_files(unshare: &mut Command, folder: &Path, program: &str) {
    let script = r#"
        for file in "$0"/*; do
            case ${file##*/} in
                '*') ;;
                hostname) hostname -F "$file" ;;
                *) mount --bind "$file" "/etc/${file##*/}" ;;
            esac
        done
        exec "$@""#;
    unshare.args(["--mount", "--uts", "sh", "-ec", script]);
    unshare.arg(folder).arg(program);
}

impl Network {
    /// A network with this number of places and no faults.
    #[track_caller]
    pub fn new(places: usize) -> Network {
        let network = Network::create(places);
        network.hub("link add name bridge type bridge\nlink set bridge up\n");
        let ports: String = (0..places)
            .map(|place| format!("link set p{place} master bridge\n"))
            .collect();
        network.hub(&ports);
        network
    }

    /// A network that delays and drops frames.
    #[track_caller]
    pub fn slow(places: usize, faults: NetworkFaults) -> Network {
        let mut network = Network::create(places);
        let script = in_repository("tests/support/slow_network.py");
        let NetworkFaults {
            delay_ms,
            jitter_ms,
            loss_percent,
            mbit_per_s,
        } = faults;
        assert_eq!(mbit_per_s, 0, "only the link of one place can be narrow");
        let mut switch = Background::start(
            inside(&network.namespace("hub"), "python3")
                .arg(script)
                .arg(delay_ms.to_string())
                .args([jitter_ms, loss_percent].map(|number| number.to_string()))
                .args((0..places).map(|place| format!("p{place}")))
                .stdin(Stdio::piped())
                .stdout(Stdio::piped()),
        );
        wait_for_switch(&mut switch);
        network.switch = Some(Mutex::new(switch));
        network
    }

    /// Gives one place of a [slow](Self::slow) network further faults, in both directions.
    #[track_caller]
    pub fn spoil_network(&self, place: usize, faults: NetworkFaults) {
        let NetworkFaults {
            delay_ms,
            jitter_ms,
            loss_percent,
            mbit_per_s,
        } = faults;
        let line = format!("p{place} {delay_ms} {jitter_ms} {loss_percent} {mbit_per_s}\n");
        let switch = self.switch.as_ref().expect("the network is a slow one");
        let mut switch = switch.lock().expect("no order has failed");
        let input = switch.0.stdin.as_mut().expect("standard input is a pipe");
        input.write_all(line.as_bytes()).expect("the switch runs");
        wait_for_switch(&mut switch);
    }

    /// Creates places, each with its end in the hub.
    #[track_caller]
    fn create(places: usize) -> Network {
        CLEANED_UP.call_once(remove_leftovers);
        assert!(
            (1..=250).contains(&places),
            "addresses end with a number of a byte"
        );
        let number = NUMBERS.fetch_add(1, Ordering::Relaxed);
        // Created before its namespaces, so that dropping it also removes a part of them.
        let name = format!("{PREFIX}{}-{number}", std::process::id());
        let network = Network {
            name,
            places,
            switch: None,
        };
        for name in network.namespaces() {
            must(ip(&["netns", "add", &name]));
        }
        let mut ends = String::new();
        for place in 0..places {
            let peer = network.namespace(&place.to_string());
            let hardware = hardware(place);
            let _ = writeln!(
                ends,
                "link add name p{place} type veth peer name eth0 address {hardware} netns {peer}\nlink set p{place} up"
            );
        }
        network.hub(&ends);
        for place in 0..places {
            let address = network.address(place);
            let up = format!("link set lo up\naddr add {address}/24 dev eth0\nlink set eth0 up\n");
            network.at_place(place, &up);
        }
        network.heal();
        network
    }

    pub fn address(&self, place: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, 0, place as u8 + 1)
    }

    /// A command that runs at a place. Its process is the program itself, without a shell around
    /// it.
    pub fn command(&self, place: usize, program: &str) -> Command {
        inside(&self.namespace(&place.to_string()), program)
    }

    /// Moves the calling thread to a place permanently. New sockets of the thread are there.
    #[track_caller]
    pub fn enter(&self, place: usize) {
        let path = Path::new(NAMED).join(self.namespace(&place.to_string()));
        let file = File::open(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
            .unwrap_or_else(|error| panic!("cannot enter {}: {error}", path.display()));
    }

    /// Runs `work` at a place, on a thread of its own. A panic in it panics here.
    pub fn at<T: Send>(&self, place: usize, work: impl FnOnce() -> T + Send) -> T {
        let done = thread::scope(|scope| {
            let there = scope.spawn(|| {
                self.enter(place);
                work()
            });
            there.join()
        });
        done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Drops all frames from the first places to the second ones.
    #[track_caller]
    pub fn drop_frames(&self, from: &[usize], to: &[usize]) {
        for place in from {
            self.set_neighbours(*place, to.iter().map(|other| (*other, NOWHERE.to_owned())));
        }
    }

    /// Drops all frames between two groups of places, in both directions.
    #[track_caller]
    pub fn partition(&self, one: &[usize], other: &[usize]) {
        self.drop_frames(one, other);
        self.drop_frames(other, one);
    }

    /// Delivers all frames again.
    #[track_caller]
    pub fn heal(&self) {
        for place in 0..self.places {
            self.set_neighbours(
                place,
                (0..self.places).map(|other| (other, hardware(other))),
            );
        }
    }

    /// Sets the hardware addresses that a place has for others.
    #[track_caller]
    fn set_neighbours(&self, place: usize, others: impl Iterator<Item = (usize, String)>) {
        let mut lines = String::new();
        for (other, hardware) in others.filter(|(other, _)| *other != place) {
            let address = self.address(other);
            let _ = writeln!(
                lines,
                "neigh replace {address} lladdr {hardware} dev eth0 nud permanent"
            );
        }
        self.at_place(place, &lines);
    }

    /// Runs lines for `ip` at a place.
    #[track_caller]
    pub fn at_place(&self, place: usize, lines: &str) {
        must(batch(&self.namespace(&place.to_string()), lines));
    }

    #[track_caller]
    fn hub(&self, lines: &str) {
        must(batch(&self.namespace("hub"), lines));
    }

    fn namespace(&self, part: &str) -> String {
        format!("{}-{part}", self.name)
    }

    fn namespaces(&self) -> Vec<String> {
        let places = (0..self.places).map(|place| self.namespace(&place.to_string()));
        places.chain([self.namespace("hub")]).collect()
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // The switch ends before its ports vanish.
        self.switch = None;
        for name in self.namespaces() {
            // The namespace is missing if the network was created only in part.
            let _ = ip(&["netns", "del", &name]);
        }
    }
}

#[track_caller]
fn wait_for_switch(switch: &mut Background) {
    let output = switch.0.stdout.as_mut().expect("standard output is a pipe");
    let mut line = [0; 6];
    output.read_exact(&mut line).expect("the switch runs");
    assert_eq!(&line, b"ready\n");
}

fn hardware(place: usize) -> String {
    format!("02:00:00:00:00:{:02x}", place + 1)
}

/// A command in a namespace. `ip netns exec` also mounts filesystems, which may be forbidden.
fn inside(namespace: &str, program: &str) -> Command {
    let mut command = Command::new("nsenter");
    command
        .arg(format!("--net={NAMED}/{namespace}"))
        .arg("--")
        .arg(program);
    command
}

#[track_caller]
fn must(done: Result<(), String>) {
    done.unwrap_or_else(|why| panic!("{why}"));
}

fn ip(arguments: &[&str]) -> Result<(), String> {
    let output = Command::new("ip")
        .args(arguments)
        .stdin(Stdio::null())
        .output();
    let output = output.map_err(|error| format!("ip: {error}"))?;
    let why = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("ip {arguments:?}: {why}"))
    }
}

/// Runs lines for `ip` in a namespace with a single process.
fn batch(namespace: &str, lines: &str) -> Result<(), String> {
    if lines.is_empty() {
        return Ok(());
    }
    let mut child = Command::new("ip")
        .args(["-n", namespace, "-batch", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| format!("ip: {error}"))?;
    let written = child
        .stdin
        .take()
        .map(|mut pipe| pipe.write_all(lines.as_bytes()));
    let output = child
        .wait_with_output()
        .map_err(|error| format!("ip: {error}"))?;
    let why = String::from_utf8_lossy(&output.stderr);
    match written {
        Some(Ok(())) if output.status.success() => Ok(()),
        _ => Err(format!("ip -n {namespace}: {why}in\n{lines}")),
    }
}

/// Removes namespaces that killed processes left behind, with all processes in them.
fn remove_leftovers() {
    let Ok(entries) = fs::read_dir(NAMED) else {
        return;
    };
    for name in entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()) {
        let owner = name
            .strip_prefix(PREFIX)
            .and_then(|rest| rest.split('-').next());
        let is_alive = |owner: &str| PathBuf::from("/proc").join(owner).exists();
        if owner.is_none_or(|owner| owner.parse::<u32>().is_err() || is_alive(owner)) {
            continue;
        }
        let pids = Command::new("ip").args(["netns", "pids", &name]).output();
        let pids = pids
            .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
            .unwrap_or_default();
        for pid in pids.split_whitespace() {
            // The process may have ended by now.
            let _ = Command::new("kill").args(["-KILL", pid]).status();
        }
        // Another test program may remove it at the same time.
        let _ = ip(&["netns", "del", &name]);
    }
}
