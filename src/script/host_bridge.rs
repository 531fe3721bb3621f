//! Connects the interpreter's functions to the [`Host`] of the current run.
//!
//! The functions live as long as the interpreter, the host as long as one run. A run lends its host
//! to the thread ([`HostBridge::with_host_lent`]), where the functions find it until the run ends.
//! A function that a script kept from an earlier run therefore uses the present run's host.

use std::cell::{Cell, RefCell};

use scoped_tls_hkt::scoped_thread_local;

use crate::functions::register::LoadingLibrary;
use crate::host::{Host, ScriptAbort, ScriptLogLevel};
use crate::lua::{Error, Position, Result};
use crate::stdlib::drand48::Drand48;
use larder_resp::args::{Args, Range32};
use larder_resp::reply::Proto;

/// Largest capacity of a buffer that is kept for the next command. Larger requests and replies
/// share the memory limit with the heap.
pub(crate) const KEPT_BUFFER_MAX_BYTES: usize = 64 << 10;

scoped_thread_local!(
    /// The host of this thread's current run.
    static mut HOST: for<'a> &'a mut (dyn Host + 'a)
);

/// A command on its way to the host, and its reply.
#[derive(Debug, Default)]
pub(crate) struct Exchange {
    bytes: Vec<u8>,
    ranges: Vec<Range32>,
    pub reply: Vec<u8>,
}

impl Exchange {
    /// The length of all arguments together.
    pub(crate) fn request_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Adds an argument.
    ///
    /// # Errors
    /// The request would be longer than 4 GiB.
    #[inline]
    pub(crate) fn push(&mut self, argument: &[u8]) -> Result {
        let start = self.bytes.len();
        if start + argument.len() > u32::MAX as usize {
            return Err(Error::OutOfMemory);
        }

        self.bytes.extend_from_slice(argument);
        self.ranges.push(Range32 {
            start: start as u32,
            len: argument.len() as u32,
        });
        Ok(())
    }

    /// Empties the buffers, and frees large ones, so that the heap can use their part of the limit.
    #[inline]
    pub(crate) fn clear(&mut self) {
        self.clear_request();
        clear_buffer(&mut self.reply);
    }

    fn clear_request(&mut self) {
        clear_buffer(&mut self.bytes);
        clear_buffer(&mut self.ranges);
    }
}

fn clear_buffer<T>(buffer: &mut Vec<T>) {
    if buffer.capacity() * size_of::<T>() > KEPT_BUFFER_MAX_BYTES {
        *buffer = Vec::new();
    }
    buffer.clear();
}

/// The state of one interpreter's run.
#[derive(Default)]
pub(crate) struct HostBridge {
    /// A script is running, and has not been stopped.
    is_open: Cell<bool>,
    pub exchange: RefCell<Exchange>,
    /// The protocol that `redis.setresp` chose, for replies to the script and for its return value.
    pub proto: Cell<Proto>,
    /// The reason for which the script must end.
    abort: Cell<Option<ScriptAbort>>,
    has_panicked: Cell<bool>,
    /// Set when the error handler has seen an error that no script has caught since.
    pub error_position: Cell<Option<Option<Position>>>,
    /// The script's random numbers; `None` until it uses or seeds them.
    pub random: Cell<Option<Drand48>>,
    /// Most bytes that one call of a library function may produce.
    pub output_max_bytes: Cell<usize>,
    /// A script has changed the settings of a `cjson` table.
    pub has_cjson_settings: Cell<bool>,
    /// `None` if no library is loading.
    pub loading: RefCell<Option<LoadingLibrary>>,
}

impl HostBridge {
    /// Lends `host` to the interpreter while `run` runs. Also returns the reason if the script was
    /// stopped.
    pub(crate) fn with_host_lent<R>(
        &self,
        host: &mut dyn Host,
        run: impl FnOnce() -> R,
    ) -> (R, Option<ScriptAbort>) {
        self.proto.set(Proto::Resp2);
        self.random.set(None);
        self.error_position.set(None);

        self.is_open.set(true);
        let outcome = HOST.set(host, run);
        self.is_open.set(false);
        (outcome, self.abort.take())
    }

    /// Calls the host.
    ///
    /// # Errors
    /// The script must end.
    #[inline]
    fn with_host<R>(
        &self,
        request: impl FnOnce(&mut dyn Host) -> std::result::Result<R, ScriptAbort>,
    ) -> Result<R> {
        self.check_open()?;
        HOST.with(|host| request(host))
            .map_err(|stop| self.abort(stop))
    }

    /// Fails if the script was stopped. All that catches errors calls this, so a stop cannot be
    /// caught.
    #[inline]
    pub(crate) fn check_open(&self) -> Result {
        self.is_open.get().ok_or(Error::Stopped)
    }

    /// The host's time; `None` outside of a run.
    #[inline]
    pub(crate) fn now_ns(&self) -> Option<u64> {
        HOST.is_set().then(|| HOST.with(|host| host.now_ns()))
    }

    /// Runs the command of `exchange`, and leaves its reply there. `room_bytes` is for both.
    pub(crate) fn call(&self, exchange: &mut Exchange, room_bytes: usize) -> Result {
        let args = Args::new(&exchange.bytes, &exchange.ranges);
        let max_bytes = room_bytes
            .saturating_sub(exchange.bytes.len())
            .max(KEPT_BUFFER_MAX_BYTES);
        let outcome = self.with_host(|host| host.call(args, &mut exchange.reply, max_bytes));
        exchange.clear_request();
        outcome
    }

    /// Whether the script's user may run the command of `exchange`; `None` if it does not exist.
    pub(crate) fn may_call(&self, exchange: &Exchange) -> Result<Option<bool>> {
        self.with_host(|host| Ok(host.may_call(Args::new(&exchange.bytes, &exchange.ranges))))
    }

    /// Logs a line through the host.
    pub(crate) fn log(&self, level: ScriptLogLevel, line: &[u8]) -> Result {
        self.with_host(|host| {
            host.log(level, line);
            Ok(())
        })
    }

    /// Sets the protocol for replies to the script and for its return value.
    pub(crate) fn set_resp(&self, proto: Proto) -> Result {
        self.with_host(|host| {
            self.proto.set(proto);
            host.set_resp(proto);
            Ok(())
        })
    }

    /// The next random number in [0, 1). A script that sets no seed gets unpredictable numbers, and
    /// no run continues another run's sequence.
    pub(crate) fn next_random(&self) -> Result<f64> {
        let mut random = match self.random.get() {
            Some(random) => random,
            None => Drand48::new(self.with_host(|host| Ok(host.entropy()))?),
        };
        let fraction = random.next_fraction();
        self.random.set(Some(random));
        Ok(fraction)
    }

    /// Asks the host whether the script must end.
    pub(crate) fn checkpoint(&self, heap_bytes: usize) -> Result {
        self.with_host(|host| host.checkpoint(heap_bytes))
    }

    /// Ends the script, because Rust code has panicked.
    #[cold]
    pub(crate) fn note_panic(&self) -> Error {
        self.has_panicked.set(true);
        self.is_open.set(false);
        Error::Stopped
    }

    pub(crate) fn has_panicked(&self) -> bool {
        self.has_panicked.get()
    }

    #[cold]
    fn abort(&self, stop: ScriptAbort) -> Error {
        self.abort.set(Some(stop));
        self.is_open.set(false);
        Error::Stopped
    }
}
