//! Twice the input costs each command at most 2.5 times the instructions, which callgrind counts.
//!
//! The requests come from the command table, so a new command is covered. Everything doubles at
//! once: repeated arguments, counts, strings and the stored data.

mod prepared;
mod requests;

use std::fs;

use larder::command::core::registry::Command;
use larder::command::families;
use support::client::{Client, encode};
use support::paths::in_repository;
use support::program::larder_path;
use support::server::Server;
use support::tool;
use tempfile::TempDir;

use crate::security::doubling::requests::{Case, Keys};

/// The smaller input. Collections of this size have left their compact encodings, whose cost is
/// bounded.
const SIZE: usize = 260;
const GROWTH_MAX: f64 = 2.5;
/// Instructions that a request may need by chance, for example for a new slab of memory.
const NOISE: u64 = 20_000;
/// Most pairs of counts for one request. Sampling skews at most one pair in four.
const PAIRS_MAX: usize = 8;

/// Commands that are not measured, with all their subcommands.
const LEFT_OUT: &[&str] = &[
    // They end or change the connection or the server, and have no input that could grow.
    "quit",
    "reset",
    "multi",
    "monitor",
    "shutdown",
    "sync",
    "psync",
    "replicaof",
    "slaveof",
    "client|pause",
    "client|reply",
    "client|kill",
    "hello",
    "debug",
    "pfselftest",
    // They wait or report, and have no input that could grow.
    "overview",
    "wait",
    "waitaof",
    // The markers of the measurement.
    "time",
    "lolwut",
    // Its algorithm is quadratic, and `proto-max-bulk-len` bounds its table.
    "lcs",
];

/// A server under callgrind. TIME resets the count of instructions, and LOLWUT writes it to a file.
struct Counter {
    server: Server,
    dir: TempDir,
    files: usize,
}

impl Counter {
    fn start() -> Self {
        let dir = TempDir::new().expect("a folder");
        let options = format!(
            "--tool=callgrind --callgrind-out-file={}/out --collect-atstart=no --dump-line=no --cache-sim=no \
             '--toggle-collect=*Connection>::execute' \
             --zero-before=larder_command::admin::server::time --dump-before=larder_command::admin::server::lolwut",
            dir.path().display()
        );
        let script = format!(
            "#!/bin/sh\nexec {} {options} {} \"$@\"\n",
            in_repository("tests/support/valgrind.py").display(),
            larder_path()
        );
        let path = dir.path().join("larder");
        tool::write_script(&path, &script);
        let flags = "--threads 1 --shards 1 --slowlog-log-slower-than -1 --maxmemory 0 --hash-max-listpack-entries 128 \
                     --hll-sparse-max-bytes 100";
        let flags: Vec<&str> = flags.split(' ').collect();
        Self {
            server: Server::start_program(&path.to_string_lossy(), &flags),
            dir,
            files: 0,
        }
    }

    /// Returns the instructions of a request, and whether it has succeeded.
    fn count(&mut self, case: &Case, size: usize) -> (u64, bool) {
        let mut client = self.server.connect().hello3();
        exchange(&mut client, &case.setup(size));
        self.count_requests(client, &[case.request(size)])
    }

    fn count_requests<A: AsRef<[u8]>>(
        &mut self,
        mut client: Client,
        requests: &[Vec<A>],
    ) -> (u64, bool) {
        client.line("TIME");
        let has_succeeded = exchange(&mut client, requests);
        client.line("LOLWUT");
        self.files += 1;
        let path = self.dir.path().join(format!("out.{}", self.files));
        let profile = fs::read_to_string(&path)
            .unwrap_or_else(|error| panic!("{error}\n{}", self.server.output()));
        fs::remove_file(path).expect("a file");
        let total = profile
            .lines()
            .find_map(|line| line.strip_prefix("totals: ")?.parse().ok());
        (
            total.filter(|total| *total > 0).expect("instructions"),
            has_succeeded,
        )
    }
}

/// Sends requests and reads all replies. Returns whether none is an error.
fn exchange<A: AsRef<[u8]>>(client: &mut Client, requests: &[Vec<A>]) -> bool {
    let bytes: Vec<u8> = requests
        .iter()
        .flat_map(|request| encode(request))
        .collect();
    client.send_raw(&[bytes, encode(&["ECHO", "the end"])].concat());
    let replies = std::iter::repeat_with(|| client.receive());
    let errors = replies
        .take_while(|reply| reply.to_string() != "\"the end\"")
        .filter(|reply| reply.is_error());
    errors.count() == 0
}

fn is_linear(small: u64, large: u64) -> bool {
    large as f64 <= (small + NOISE) as f64 * GROWTH_MAX
}

fn is_measured(command: &&Command) -> bool {
    let container = command.full_name.split('|').next().unwrap_or_default();
    command.spec.subcommands.is_empty()
        && !LEFT_OUT
            .iter()
            .any(|name| [&*command.full_name, container].contains(name))
}

#[test]
#[ignore = "nightly: it runs under callgrind for minutes"]
fn no_command_is_quadratic() {
    if !tool::is_installed("valgrind", &["--version"]) {
        return;
    }
    let mut counter = Counter::start();
    let mut faults = Vec::new();
    for command in families::table().all().iter().filter(is_measured) {
        // Names the command if the server fails.
        println!("{}", command.full_name);
        let mut has_succeeded = false;
        for case in Case::all_of(command) {
            let (mut small, is_ok) = counter.count(&case, SIZE);
            let (mut large, _) = counter.count(&case, 2 * SIZE);
            // The statistics sample the keys of random requests, which costs up to a half more. So
            // a pair is skewed if only its large request is a sample, whereas quadratic work is in
            // every pair. Other commands count only once, because their second run may find its
            // work done.
            for _ in 1..PAIRS_MAX {
                if is_linear(small, large) || !command.spec.has_keys() {
                    break;
                }
                (small, _) = counter.count(&case, SIZE);
                (large, _) = counter.count(&case, 2 * SIZE);
            }
            has_succeeded |= is_ok && case.keys != Keys::Absent;
            if !is_linear(small, large) {
                faults.push(format!(
                    "{:?} with {:?} keys: {small} and {large}",
                    case.request(2),
                    case.keys
                ));
            }
        }
        // An error costs little, so it would hide the cost of a command on data.
        if !has_succeeded
            && command.spec.has_keys()
            && !requests::FAILING.contains(&&*command.full_name)
        {
            faults.push(format!(
                "no request succeeds, such as {:?}",
                Case::all_of(command)[0].request(2)
            ));
        }
    }
    for (name, prepare) in prepared::all() {
        println!("{name}");
        let [(small, is_ok), (large, _)] = [SIZE, 2 * SIZE].map(|size| {
            let mut client = counter.server.connect().hello3();
            client.check("FLUSHALL", "OK");
            let requests = prepare(&mut client, size);
            counter.count_requests(client, &requests)
        });
        if !is_ok || !is_linear(small, large) {
            faults.push(format!("{name}: {small} and {large}, succeeded: {is_ok}"));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}
