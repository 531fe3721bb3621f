//! Rust functions that scripts call, and the garbage collector while they run.
//!
//! Lua 5.1 runs finalizers in the middle of any allocation, and mlua's errors have finalizers. At
//! Lua's nesting limit the call of a finalizer fails. That error jumps over the Rust function,
//! whose memory then leaks, and can leave the memory limit switched off. So the collector rests
//! while a function runs that may be near this limit.
//!
//! The collector also sees only the small Lua part of an error, and not its text on the Rust heap.
//! [`Collector`] counts the bytes that Lua overlooks, and collects when they add up.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Error, FromLuaMulti, Function, IntoLuaMulti, Lua, MultiValue};

use crate::c_api::{self, ExcessArguments};

/// Stack levels from which a call counts as near the nesting limit, which is 200 calls through C.
const DEEP_LEVELS: usize = 100;
/// The overlooked bytes may reach the memory limit divided by this number.
const OVERLOOKED_SHARE: usize = 4;

/// Controls the garbage collector of one interpreter.
pub struct Collector {
    /// The stack of a coroutine does not show how deep it is nested, so all calls count as deep.
    pub has_coroutines: Cell<bool>,
    is_stopped: Cell<bool>,
    /// Possible garbage that has not advanced the collector, since the last full collection.
    overlooked_bytes: Cell<usize>,
    overlooked_max_bytes: Cell<usize>,
}

/// Creates a Lua function that calls `body`. It takes up to 7,950 arguments.
///
/// # Errors
/// Out of memory.
pub(crate) fn create<A: FromLuaMulti, R: IntoLuaMulti>(
    lua: &Lua,
    body: impl Fn(&Lua, A) -> Result<R, Error> + 'static,
) -> Result<Function, Error> {
    create_guarded(lua, ExcessArguments::Refuse, body)
}

/// Creates a Lua function whose arguments are a command of any length. `body` must pass them to
/// [`stage`](crate::convert::call_arguments::stage).
///
/// # Errors
/// Out of memory.
pub(crate) fn create_for_command<R: IntoLuaMulti>(
    lua: &Lua,
    body: impl Fn(&Lua, MultiValue) -> Result<R, Error> + 'static,
) -> Result<Function, Error> {
    create_guarded(lua, ExcessArguments::List, body)
}

fn create_guarded<A: FromLuaMulti, R: IntoLuaMulti>(
    lua: &Lua,
    excess: ExcessArguments,
    body: impl Fn(&Lua, A) -> Result<R, Error> + 'static,
) -> Result<Function, Error> {
    let collector = Collector::of(lua);
    let callback = lua.create_function(move |lua, args: A| {
        let used_bytes = collector.stop_if_deep(lua);
        // After an error the collector stays stopped, because mlua allocates a traceback. The
        // function that catches the error restarts it.
        let results = body(lua, args)?;
        if let Some(used_bytes) = used_bytes {
            collector.add_overlooked(lua.used_memory().saturating_sub(used_bytes));
        }
        collector.catch_up(lua);
        Ok(results)
    })?;
    c_api::guard(lua, &callback, excess)
}

impl Collector {
    /// The collector of an interpreter.
    pub fn of(lua: &Lua) -> Rc<Self> {
        if let Some(collector) = lua.app_data_ref::<Rc<Self>>() {
            return Rc::clone(&collector);
        }
        let collector = Rc::new(Self {
            has_coroutines: Cell::new(false),
            is_stopped: Cell::new(false),
            overlooked_bytes: Cell::new(0),
            overlooked_max_bytes: Cell::new(usize::MAX),
        });
        lua.set_app_data(Rc::clone(&collector));
        collector
    }

    /// Adapts to the interpreter's memory limit.
    pub fn set_limit(&self, limit_bytes: usize) {
        self.overlooked_max_bytes
            .set(limit_bytes / OVERLOOKED_SHARE);
    }

    /// Counts bytes that only a collection frees, and that Lua does not know.
    pub(crate) fn add_overlooked(&self, bytes: usize) {
        self.overlooked_bytes
            .set(self.overlooked_bytes.get().saturating_add(bytes));
    }

    /// Stops the collector if the running function may be near the nesting limit. Then returns the
    /// size of the heap.
    fn stop_if_deep(&self, lua: &Lua) -> Option<usize> {
        if !self.has_coroutines.get() && lua.inspect_stack(DEEP_LEVELS, |_| ()).is_none() {
            return None;
        }
        self.is_stopped.set(true);
        lua.gc_stop();
        Some(lua.used_memory())
    }

    /// Restarts a stopped collector, and runs a full collection if too many bytes were overlooked.
    #[inline]
    pub fn catch_up(&self, lua: &Lua) {
        // The collection fails at the nesting limit. A later call then repeats it.
        if self.overlooked_bytes.get() > self.overlooked_max_bytes.get()
            && self.run(lua, Lua::gc_collect).is_ok()
        {
            self.overlooked_bytes.set(0);
        }
        if self.is_stopped.replace(false) {
            lua.gc_restart();
        }
    }

    /// Calls `work`, which makes Lua restart its collector, and stops the collector again if it was
    /// stopped.
    pub fn run<T>(&self, lua: &Lua, work: impl FnOnce(&Lua) -> T) -> T {
        let outcome = work(lua);
        if self.is_stopped.get() {
            lua.gc_stop();
        }
        outcome
    }
}
