//! Runs each simulation in a process of its own, so that its seed determines everything.
//!
//! Libraries draw random numbers through the C library's `getrandom`: for the order of hash maps,
//! the peers of gossip, and the branches of `select!`. mad-turmoil replaces that function by a
//! seeded generator. A new process has no counters from other simulations. A new thread draws its
//! keys for hash maps after the seed is set. mad-turmoil also stops the clocks, so that this code
//! must not wait for them.
//!
//! ahash also mixes addresses into its keys, and those differ between processes. So it gets a
//! counter instead.

use std::env;
use std::panic::resume_unwind;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use ahash::random_state::{RandomSource, set_random_source};
use rand::SeedableRng;
use rand::rngs::StdRng;

/// The variable with the name of the simulation.
const NAME: &str = "LARDER_SIM_ALONE";
/// The variable with its seed.
const SEED: &str = "LARDER_SIM_ALONE_SEED";

/// The name and seed of this process's simulation. `None` in the process that starts the others.
pub fn own() -> Option<(String, u64)> {
    Some((env::var(NAME).ok()?, env::var(SEED).ok()?.parse().ok()?))
}

/// Gives each of ahash's maps the next number as its seed.
struct CountingSource(AtomicUsize);

impl RandomSource for CountingSource {
    fn gen_hasher_seed(&self) -> usize {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

/// Runs a simulation in this process, which must run no other.
pub fn play(seed: u64, simulation: impl FnOnce() + Send) {
    mad_turmoil::rand::set_rng(StdRng::seed_from_u64(seed));
    set_random_source(CountingSource(AtomicUsize::new(0))).expect("no map exists yet");
    thread::scope(|scope| {
        scope
            .spawn(simulation)
            .join()
            .unwrap_or_else(|panic| resume_unwind(panic))
    });
}

fn process(name: &str, seed: u64) -> Command {
    let program = env::current_exe().expect("this program has a path");
    let mut command = Command::new(program);
    command
        .env(NAME, name)
        .env(SEED, seed.to_string())
        .stdin(Stdio::null());
    command
}

/// Runs a simulation in another process and returns its output.
///
/// # Errors The output of a failed simulation.
pub fn start(name: &str, seed: u64) -> Result<String, String> {
    let output = process(name, seed)
        .output()
        .map_err(|error| error.to_string())?;
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(said);
    }
    Err(format!(
        "{said}{}{}",
        String::from_utf8_lossy(&output.stderr),
        output.status
    ))
}

/// As [`start`], but prints the output directly. Returns whether the simulation succeeded.
pub fn show(name: &str, seed: u64) -> bool {
    process(name, seed)
        .status()
        .is_ok_and(|status| status.success())
}
