//! Connects the interpreter's functions to the [`Host`] of the current run.
//!
//! The functions live as long as the interpreter, the host as long as one run. A run lends its host
//! to the thread ([`HostBridge::with_host_lent`]), where the functions find it until the run ends.
//! A function that a script kept from an earlier run therefore uses the present run's host, or
//! none. This needs no unsafe code and no new functions for each run, which would cost as much as a
//! whole command.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use mlua::state::{GcIncParams, GcMode};
use mlua::{Error, Lua, Value};
use scoped_tls_hkt::scoped_thread_local;

use crate::callback::Collector;
use crate::engine::SMALL_HEAP_BYTES;
use crate::failure::{self, CaughtError, RaisedError};
use crate::host::{Host, ScriptAbort, ScriptLogLevel};
use crate::pace;
use crate::stdlib::drand48::Drand48;
use larder_resp::args::{Args, Range32};
use larder_resp::reply::Proto;

/// Largest capacity of a buffer that is kept for the next command. Larger requests and replies
/// share the memory limit with the heap.
const KEPT_BUFFER_MAX_BYTES: usize = 64 << 10;

/// Growth of the heap that starts a new garbage collection, in per cent: Lua's default, and the
/// value for a small heap. A larger value would let garbage, above all in the table of strings,
/// push live data out of the CPU cache.
const GC_PAUSE: i32 = 200;
const GC_PAUSE_WHILE_SMALL: i32 = 400;

/// Upper bound of the heap bytes that one byte of a reply takes. The worst case is an array of
/// errors without text: 200 bytes of heap for each 3 bytes of reply.
const HEAP_BYTES_PER_REPLY_BYTE: usize = 96;

/// Largest error, with its traceback, that a script can catch. An error leaks if its finalizer runs
/// at the nesting limit.
const CAUGHT_ERROR_MAX_BYTES: usize = 64 << 10;
const LONG_ERROR: &str = "ERR Script raised an error of more than 64 KB: use shorter names";
const PANICKED: &str = "ERR Error running script, internal error";

scoped_thread_local!(
    /// The host of this thread's current run.
    static mut HOST: for<'a> &'a mut (dyn Host + 'a)
);

/// The time of this thread's host; `None` outside of a run.
#[inline]
pub(crate) fn now_ns() -> Option<u64> {
    HOST.is_set().then(|| HOST.with(|host| host.now_ns()))
}

/// The checkpoint of the hook: returns whether the script must end. It neither uses Lua's stack nor
/// panics. The interpreter must have its bridge as application data.
pub(crate) fn must_stop(lua: &Lua) -> bool {
    let Some(bridge) = lua.app_data_ref::<Rc<HostBridge>>() else {
        return true;
    };
    match catch_unwind(AssertUnwindSafe(|| bridge.checkpoint(lua))) {
        Ok(outcome) => outcome.is_err(),
        Err(_) => {
            bridge.abort(ScriptAbort {
                error: PANICKED.into(),
            });
            true
        }
    }
}

/// A command's arguments on their way to the host.
#[derive(Debug, Default)]
pub struct HostRequest {
    bytes: Vec<u8>,
    ranges: Vec<Range32>,
}

impl HostRequest {
    /// Removes all arguments.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.ranges.clear();
    }

    /// The length of all arguments together.
    pub fn total_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Adds an argument whose bytes `write` appends.
    ///
    /// # Errors
    /// The request is longer than 4 GiB.
    pub fn push(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), Error> {
        let start = self.bytes.len();
        write(&mut self.bytes);
        if self.bytes.len() > u32::MAX as usize {
            return Err(failure::out_of_memory());
        }
        self.ranges.push(Range32 {
            start: start as u32,
            len: (self.bytes.len() - start) as u32,
        });
        Ok(())
    }

    /// Frees the buffers if they are large.
    fn release(&mut self) {
        if self
            .bytes
            .capacity()
            .max(self.ranges.capacity() * size_of::<Range32>())
            > KEPT_BUFFER_MAX_BYTES
        {
            *self = Self::default();
        }
    }

    fn args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.ranges)
    }
}

/// Connects one interpreter to the hosts of its runs.
pub struct HostBridge {
    /// A script is running, and its host is not busy with a call of that script.
    is_open: Cell<bool>,
    /// The command for the next [`Self::call`] or [`Self::may_call`].
    pub request: RefCell<HostRequest>,
    /// The reply to the last [`Self::call`].
    pub reply: RefCell<Vec<u8>>,
    has_long_gc_pause: Cell<bool>,
    pub collector: Rc<Collector>,
    /// The protocol that `redis.setresp` chose, for replies to the script and for its return value.
    pub proto: Cell<Proto>,
    /// The reason for which the script must end.
    abort: RefCell<Option<ScriptAbort>>,
    /// Memory limit of the interpreter, libraries included.
    pub limit_bytes: Cell<usize>,
    /// The error that ended the script, as the error handler recorded it.
    pub caught: RefCell<Option<CaughtError>>,
    /// The script's random numbers; `None` until it uses or seeds them.
    pub random: Cell<Option<Drand48>>,
}

impl HostBridge {
    /// A bridge without a host.
    pub fn new(collector: Rc<Collector>) -> Self {
        Self {
            is_open: Cell::new(false),
            request: RefCell::default(),
            reply: RefCell::default(),
            has_long_gc_pause: Cell::new(false),
            collector,
            proto: Cell::new(Proto::Resp2),
            abort: RefCell::new(None),
            limit_bytes: Cell::new(usize::MAX),
            caught: RefCell::new(None),
            random: Cell::new(None),
        }
    }

    /// Lends `host` to the interpreter while `run` runs. Call [`Self::close`] afterwards, whatever
    /// the outcome.
    pub(crate) fn with_host_lent<R>(&self, host: &mut dyn Host, run: impl FnOnce() -> R) -> R {
        self.proto.set(Proto::Resp2);
        self.random.set(None);
        self.caught.take();
        self.is_open.set(true);
        pace::start(host.now_ns());
        HOST.set(host, run)
    }

    /// Ends a run and frees large buffers. Returns the reason if the script was stopped.
    pub fn close(&self) -> Option<ScriptAbort> {
        self.is_open.set(false);
        self.release_buffers();
        self.abort.take()
    }

    /// Frees the request and the reply if they are large, so that the heap can use their part of
    /// the memory limit.
    #[inline]
    pub(crate) fn release_buffers(&self) {
        self.request.borrow_mut().release();
        let mut reply = self.reply.borrow_mut();
        if reply.capacity() > KEPT_BUFFER_MAX_BYTES {
            *reply = Vec::new();
        }
    }

    /// Checks that a request of `bytes` fits beside the heap.
    ///
    /// # Errors
    /// It does not, even after a garbage collection.
    #[inline]
    pub(crate) fn check_request_size(&self, lua: &Lua, bytes: usize) -> Result<(), Error> {
        if bytes <= KEPT_BUFFER_MAX_BYTES || bytes <= self.room_bytes(lua) {
            return Ok(());
        }
        self.collector.run(lua, Lua::gc_collect)?;
        if bytes <= self.room_bytes(lua) {
            Ok(())
        } else {
            Err(failure::out_of_memory())
        }
    }

    /// Whether a script is running.
    pub fn is_open(&self) -> bool {
        self.is_open.get()
    }

    /// Calls the host.
    ///
    /// # Errors
    /// No script is running, or the script must end.
    fn with_host<R>(
        &self,
        request: impl FnOnce(&mut dyn Host) -> Result<R, ScriptAbort>,
    ) -> Result<R, Error> {
        self.check_aborted()?;
        // A host never runs scripts itself; if it did, they would find no host.
        if !self.is_open.replace(false) {
            return Err(RaisedError::err(
                "redis.call/pcall can only be called inside a script invocation",
            ));
        }
        let outcome = HOST.with(|host| request(host));
        self.is_open.set(true);
        outcome.map_err(|stop| {
            self.abort(stop);
            RaisedError::Stop.into()
        })
    }

    /// Runs the command in [`Self::request`] and leaves its reply in [`Self::reply`].
    ///
    /// # Errors
    /// No script is running, or the script must end.
    pub fn call(&self, lua: &Lua) -> Result<(), Error> {
        self.with_host(|host| {
            let mut request = self.request.borrow_mut();
            let mut reply = self.reply.borrow_mut();
            reply.clear();
            let room_bytes = self.room_bytes(lua).saturating_sub(request.total_bytes());
            let outcome = host.call(
                request.args(),
                &mut reply,
                room_bytes.max(KEPT_BUFFER_MAX_BYTES),
            );
            request.release();
            outcome
        })
    }

    /// Whether the script's user may run the command in [`Self::request`]; `None` if the command
    /// does not exist.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub(crate) fn may_call(&self) -> Result<Option<bool>, Error> {
        self.with_host(|host| Ok(host.may_call(self.request.borrow().args())))
    }

    /// Logs a line through the host.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub fn log(&self, level: ScriptLogLevel, line: &[u8]) -> Result<(), Error> {
        self.with_host(|host| {
            host.log(level, line);
            Ok(())
        })
    }

    /// Sets the protocol for replies to the script and for its return value.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub(crate) fn set_resp(&self, proto: Proto) -> Result<(), Error> {
        self.with_host(|host| {
            self.proto.set(proto);
            host.set_resp(proto);
            Ok(())
        })
    }

    /// The next random number in [0, 1). A script that sets no seed gets unpredictable numbers, and
    /// no run continues another run's sequence.
    ///
    /// # Errors
    /// The script must end.
    pub(crate) fn next_random(&self) -> Result<f64, Error> {
        let mut random = match self.random.get() {
            Some(random) => random,
            None if self.is_open() => Drand48::new(self.with_host(|host| Ok(host.entropy()))?),
            None => Drand48::new(0),
        };
        let fraction = random.next_fraction();
        self.random.set(Some(random));
        Ok(fraction)
    }

    /// Chooses a long pause between garbage collections, or Lua's default. Short scripts should not
    /// pay for repeated scans of the libraries; a growing script must not reach the memory limit
    /// because of garbage.
    pub(crate) fn set_long_gc_pause(&self, lua: &Lua, is_long: bool) {
        if self.has_long_gc_pause.replace(is_long) != is_long {
            let pause = if is_long {
                GC_PAUSE_WHILE_SMALL
            } else {
                GC_PAUSE
            };
            lua.gc_set_mode(GcMode::Incremental(GcIncParams::default().pause(pause)));
        }
    }

    /// Creates the Lua values of a reply of `bytes` bytes.
    ///
    /// Without a memory limit, mlua needs no protected call for each value, which would cost more
    /// than a short value itself. So the limit is lifted while the values are created, if they are
    /// certain to fit and the heap is less than half full.
    ///
    /// # Errors
    /// Those of `make`.
    pub(crate) fn with_room<R>(
        &self,
        lua: &Lua,
        bytes: usize,
        make: impl FnOnce() -> Result<R, Error>,
    ) -> Result<R, Error> {
        let limit_bytes = self.limit_bytes.get();
        // The string table may double its size, but is smaller than the strings.
        let needed_bytes = bytes
            .saturating_add(1)
            .saturating_mul(HEAP_BYTES_PER_REPLY_BYTE);
        let may_exceed = lua
            .used_memory()
            .saturating_mul(2)
            .saturating_add(needed_bytes)
            > limit_bytes;
        if may_exceed && bytes <= KEPT_BUFFER_MAX_BYTES {
            return make();
        }
        if may_exceed && bytes.saturating_mul(3) > self.room_bytes(lua) {
            // Lua does not collect when an allocation fails, and earlier replies may be garbage by
            // now.
            self.collector.run(lua, Lua::gc_collect)?;
        }
        // A long reply takes its part of the limit until its values exist. A limit of 0 means none.
        lua.set_memory_limit(if may_exceed {
            limit_bytes.saturating_sub(bytes).max(1)
        } else {
            0
        })?;
        let made = make();
        lua.set_memory_limit(limit_bytes)?;
        made
    }

    /// The bytes that the interpreter's memory limit leaves.
    pub fn room_bytes(&self, lua: &Lua) -> usize {
        self.limit_bytes.get().saturating_sub(lua.used_memory())
    }

    /// Checks whether the script must end. Called by the hook and by long-running library
    /// functions.
    ///
    /// # Errors
    /// The script must end.
    pub fn checkpoint(&self, lua: &Lua) -> Result<(), Error> {
        // After a panic the host stays closed until the run ends.
        if !self.is_open() {
            return self.check_aborted();
        }
        let heap_bytes = lua.used_memory();
        if self.has_long_gc_pause.get() && heap_bytes > SMALL_HEAP_BYTES * 2 {
            self.set_long_gc_pause(lua, false);
        }
        self.with_host(|host| host.checkpoint(heap_bytes))
    }

    /// Counts the memory that a caught error has outside of the heap. A very long error ends the
    /// script.
    pub(crate) fn count_error(&self, error: &Value) {
        let Value::Error(error) = error else { return };
        let bytes = failure::size_of_error(error);
        if bytes <= CAUGHT_ERROR_MAX_BYTES {
            return self.collector.add_overlooked(bytes);
        }
        self.abort(ScriptAbort {
            error: LONG_ERROR.into(),
        });
        self.collector.add_overlooked(usize::MAX);
    }

    /// Ends the script. The first reason counts.
    fn abort(&self, stop: ScriptAbort) {
        self.abort.borrow_mut().get_or_insert(stop);
    }

    /// Fails if the script was stopped. All that catches errors makes a checkpoint first, so a stop
    /// cannot be caught.
    fn check_aborted(&self) -> Result<(), Error> {
        if self.abort.borrow().is_some() {
            Err(RaisedError::Stop.into())
        } else {
            Ok(())
        }
    }
}
