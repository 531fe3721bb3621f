//! Freezes of all machines together, as on a laptop or a CI runner that stands still.
//!
//! Nothing runs in such a freeze, so it takes no step. The clocks of all machines jump, and the
//! messages under way arrive afterwards. The time of the [`World`](crate::World) leaves the freeze
//! out, and so do the timeouts of its clients.
//!
//! A script runs within one step. So that a freeze can meet it, the script writes a line to the log
//! between its writes, and the [listener](script_listener) of the log lets the clocks jump then.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use larder::base::clock::Clock;
use larder::base::rng::Rng;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::spawn_local;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

/// The lengths of freezes, in ms.
pub const LENGTHS_MS: [u64; 6] = [500, 1_000, 2_000, 4_500, 12_000, 60_000];
/// The same in a script. After five seconds, its worker would start a real thread, which the
/// simulation cannot run. The history checker for real processes has the longer freezes.
pub const SCRIPT_LENGTHS_MS: [u64; 4] = [500, 1_000, 2_000, 4_500];
/// Those of them that no lease outlasts.
pub const LEASE_ENDING_MS: [u64; 3] = [1_000, 2_000, 4_500];
/// The target of the lines that scripts write to the log.
pub const SCRIPT_LOG: &str = "larder_command::scripting::host";
/// Lua code at which a freeze can meet a script. The loops make the server look at its clock before
/// and after that, as it does in any script with more than a few commands.
pub const SCRIPT_MIDDLE: &str =
    "for i = 1, 300 do end redis.log(redis.LOG_WARNING, 'middle') for i = 1, 30 do end";

thread_local! {
    static TOTAL_MS: Cell<u64> = const { Cell::new(0) };
    static PROCESSES: RefCell<Vec<Process>> = const { RefCell::new(Vec::new()) };
    /// The freeze that meets the next script.
    static PLANNED: Cell<Option<Freeze>> = const { Cell::new(None) };
}

/// The parts of a process that notice a freeze.
struct Process {
    clock: Clock,
    rate: f64,
    /// Advances its timers. The channel closes when the process ends.
    timers: UnboundedSender<Duration>,
}

/// A freeze of all machines.
#[derive(Clone, Copy, Debug)]
pub struct Freeze {
    pub for_ms: u64,
    /// Whether timers count the time, as after SIGSTOP. They do not while a machine is suspended.
    pub advances_timers: bool,
}

impl Freeze {
    /// A freeze with one of these lengths.
    pub fn random(rng: &mut Rng, lengths_ms: &[u64]) -> Self {
        Self {
            for_ms: lengths_ms[rng.below(lengths_ms.len() as u64) as usize],
            advances_timers: rng.below(2) == 0,
        }
    }

    /// Lets the whole freeze pass.
    pub fn happen(self) {
        TOTAL_MS.set(TOTAL_MS.get() + self.for_ms);

        PROCESSES.with_borrow_mut(|processes| {
            processes.retain(|process| !process.timers.is_closed());
            for process in processes {
                process
                    .clock
                    .advance_ms((self.for_ms as f64 * process.rate) as u64);
                if self.advances_timers {
                    let length = Duration::from_millis(self.for_ms);
                    process.timers.send(length).expect("the process runs");
                }
            }
        });
    }

    /// Lets the freeze happen when the next script reaches [`SCRIPT_MIDDLE`].
    pub fn plan_for_next_script(self) {
        PLANNED.set(Some(self));
    }
}

/// Gives up the freeze that waits for a script. Returns it unless it has happened.
pub fn cancel_plan() -> Option<Freeze> {
    PLANNED.take()
}

/// The length of all freezes so far, in ms.
pub fn total_ms() -> u64 {
    TOTAL_MS.get()
}

/// Lets the process that starts on the current machine take part in all freezes.
pub fn enroll(clock: Clock, rate: f64) {
    let (timers, mut lengths) = unbounded_channel();
    spawn_local(async move {
        while let Some(length) = lengths.recv().await {
            tokio::time::advance(length).await;
        }
    });

    PROCESSES.with_borrow_mut(|processes| {
        processes.push(Process {
            clock,
            rate,
            timers,
        })
    });
}

/// A request for a script that runs a command on each of two keys, and returns both replies. A
/// freeze can meet it between them.
pub fn script_with_two_writes(command: &str, keys: &[String; 2], argument: u64) -> String {
    let [first, second] = keys;
    let call = |key: usize| format!("redis.call('{command}', KEYS[{key}], ARGV[1])");
    let script = format!(
        "local first = {} {SCRIPT_MIDDLE} return {{first, {}}}",
        call(1),
        call(2)
    );
    format!("EVAL \"{script}\" 2 {first} {second} {argument}")
}

struct ScriptListener;

impl<S: Subscriber> Layer<S> for ScriptListener {
    fn on_event(&self, _: &Event<'_>, _: Context<'_, S>) {
        if let Some(freeze) = PLANNED.take() {
            freeze.happen();
        }
    }
}

/// The part of the log that lets a planned freeze happen when a script writes a line.
pub fn script_listener<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    ScriptListener.with_filter(Targets::new().with_target(SCRIPT_LOG, Level::WARN))
}
