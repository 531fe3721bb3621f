//! The Lua state, and the functions through which Lua calls Rust: the allocator, the hook, and the
//! entry of all [native functions](Native).
//!
//! The last two raise errors by a jump, so they hold no value with a destructor at that point.
#![allow(unsafe_code)]

use std::alloc::{self, Layout};
use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;
use std::rc::Rc;

use mlua_sys as ffi;

use super::heap::Heap;
use super::pace::{self, Pace};
use super::stack::{self, Operation};
use super::{Error, Native, Result, Stack};
use crate::failure::OUT_OF_MEMORY;
use crate::host_bridge::HostBridge;

/// Texts that Lua creates outside of a protected call (`resume_error` and `luaD_seterrorobj` in
/// `ldo.c`). They need no allocation while the registry holds them.
const UNPROTECTED_TEXTS: [&CStr; 3] = [
    c"C stack overflow",
    c"cannot resume non-suspended coroutine",
    c"error in error handling",
];

/// Lua's objects hold doubles and pointers.
const ALIGNMENT: usize = 8;

/// Growth of the heap that starts a new garbage collection, in per cent: Lua's default, and the
/// value for a small heap. Short scripts should not pay for repeated scans of the libraries, but a
/// growing script must not reach the memory limit because of garbage. A larger value would let
/// garbage, above all in the table of strings, push live data out of the CPU cache.
const GC_PAUSE: c_int = 200;
const GC_PAUSE_WHILE_SMALL: c_int = 400;
const SMALL_HEAP_BYTES: usize = 2 << 20;

/// One Lua state with Lua's libraries `base`, `table`, `string` and `math`.
pub(crate) struct Interpreter {
    /// Lua points to it, which a `Box` would not allow.
    context: Rc<Context>,
}

/// What all functions of an interpreter share.
pub(crate) struct Context {
    pub bridge: HostBridge,
    pub heap: Heap,
    pace: Pace,
    /// Steps of library functions until the end of their stride.
    steps_left: Cell<isize>,
    /// The main thread; null while Lua creates or closes it.
    main: Cell<*mut ffi::lua_State>,
    /// Where Lua's registry keeps the C function [`stack::run_operation`].
    pub(super) run_operation: Cell<c_int>,
    /// The operation that this function runs next.
    pub(super) operation: Cell<Option<*const Operation<'static>>>,
}

impl Interpreter {
    /// Creates an interpreter without a memory limit.
    pub(crate) fn new() -> Self {
        let context = Rc::new(Context {
            bridge: HostBridge::default(),
            heap: Heap::new(),
            pace: Pace::default(),
            steps_left: Cell::new(0),
            main: Cell::new(ptr::null_mut()),
            run_operation: Cell::new(0),
            operation: Cell::new(None),
        });

        // SAFETY: the context outlives the state. Without a limit no allocation fails, so nothing
        // here raises an error. A new state has room for twenty values.
        unsafe {
            let state = ffi::lua_newstate(reallocate, Rc::as_ptr(&context).cast_mut().cast());
            let libraries: [ffi::lua_CFunction; _] = [
                ffi::luaopen_base,
                ffi::luaopen_table,
                ffi::luaopen_string,
                ffi::luaopen_math,
            ];
            for open in libraries {
                ffi::lua_pushcfunction(state, open);
                ffi::lua_call(state, 0, 0);
            }

            // It would create userdata with finalizers.
            ffi::lua_pushnil(state);
            ffi::lua_setglobal(state, c"newproxy".as_ptr());

            for text in UNPROTECTED_TEXTS {
                ffi::lua_pushstring(state, text.as_ptr());
                ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
            }
            ffi::lua_pushcfunction(state, stack::run_operation);
            let index = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
            context.run_operation.set(index);
            context.main.set(state);
        }

        context.heap.set_limit(usize::MAX);
        Self { context }
    }

    pub(crate) fn context(&self) -> &Context {
        &self.context
    }

    /// The stack outside of all calls, with the values that its last user has left.
    pub(crate) fn stack(&mut self) -> Stack<'_> {
        // SAFETY: the borrow excludes other stacks, and no function is running.
        unsafe { Stack::outside_of_calls(self.context.main.get(), &self.context) }
    }
}

impl Drop for Interpreter {
    fn drop(&mut self) {
        // SAFETY: no stack borrows the state any more.
        unsafe { ffi::lua_close(self.context.main.replace(ptr::null_mut())) }
    }
}

impl Context {
    /// # Safety
    /// `state` must be a thread of an [`Interpreter`] that lives for `'a`.
    #[inline]
    pub(super) unsafe fn of<'a>(state: *mut ffi::lua_State) -> &'a Self {
        let mut context = ptr::null_mut();
        // SAFETY: the allocator's argument is the context.
        unsafe {
            ffi::lua_getallocf(state, &raw mut context);
            &*context.cast()
        }
    }

    /// Begins a run at this time.
    pub(crate) fn start_run(&self, now_ns: u64) {
        let stride = self.stride_max();
        self.pace.start(now_ns);
        self.steps_left.set(stride as isize);
        // SAFETY: only a live interpreter lends its context.
        unsafe { set_stride(self.main.get(), stride) };
        self.adapt_gc_pause();
    }

    /// Counts steps of a library function, each of which takes no longer than an instruction can.
    ///
    /// # Errors
    /// The script must end.
    #[inline]
    pub(crate) fn count_steps(&self, steps: usize) -> Result {
        self.steps_left.update(|left| left - steps.cast_signed());
        if self.steps_left.get() > 0 {
            Ok(())
        } else {
            self.end_stride_of_steps()
        }
    }

    #[cold]
    fn end_stride_of_steps(&self) -> Result {
        let stride = self.stride_max();
        self.steps_left.set(stride as isize);
        self.end_stride(stride).map(drop)
    }

    /// Counts work whose time the heap does not bound, such as a command.
    ///
    /// # Errors
    /// The script must end.
    pub(crate) fn count_long_step(&self) -> Result {
        self.end_stride(1).map(drop)
    }

    /// Makes a checkpoint if one is due, and returns whether the script is slow.
    fn end_stride(&self, stride: c_int) -> Result<bool> {
        let Some(now_ns) = self.bridge.now_ns() else {
            return Ok(false);
        };

        let outcome = self.pace.advance(stride, now_ns);
        if outcome.is_checkpoint {
            self.checkpoint()?;
        }
        Ok(outcome.is_slow)
    }

    /// Checks now whether the script must end.
    ///
    /// # Errors
    /// It must.
    pub(crate) fn checkpoint(&self) -> Result {
        self.adapt_gc_pause();
        self.bridge.checkpoint(self.heap.used_bytes())
    }

    fn stride_max(&self) -> c_int {
        pace::stride_max(self.heap.block_max_bytes())
    }

    fn adapt_gc_pause(&self) {
        let pause = if self.heap.used_bytes() < SMALL_HEAP_BYTES {
            GC_PAUSE_WHILE_SMALL
        } else {
            GC_PAUSE
        };
        // SAFETY: this option only sets a number.
        unsafe { ffi::lua_gc(self.main.get(), ffi::LUA_GCSETPAUSE, pause) };
    }

    /// Books a large block, and shortens the strides that are under way for it.
    #[cold]
    fn count_large_block(&self, old_bytes: usize, new_bytes: usize) {
        self.heap.count_large_block(old_bytes, new_bytes);

        let stride = self.stride_max();
        self.steps_left.update(|left| left.min(stride as isize));
        let main = self.main.get();
        // SAFETY: Lua allows a new hook at any time, even in a signal handler. The stride begins
        // anew, but cannot do so without end, because it only gets shorter here.
        unsafe {
            if !main.is_null() && stride < ffi::lua_gethookcount(main) {
                set_stride(main, stride);
            }
        }
    }

    /// Runs Rust code for Lua. A panic stops the script.
    #[inline]
    fn catching<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(self.bridge.note_panic()))
    }
}

/// Lua's allocator. It refuses only what exceeds the limit.
unsafe extern "C" fn reallocate(
    context: *mut c_void,
    block: *mut c_void,
    old_bytes: usize,
    new_bytes: usize,
) -> *mut c_void {
    // SAFETY: this is the pointer that `Interpreter::new` gave to Lua.
    let context = unsafe { &*context.cast::<Context>() };
    let Ok(layout) = Layout::from_size_align(new_bytes, ALIGNMENT) else {
        return ptr::null_mut();
    };
    if !context.heap.try_resize(old_bytes, new_bytes) {
        return ptr::null_mut();
    }
    if Heap::is_large(old_bytes, new_bytes) {
        context.count_large_block(old_bytes, new_bytes);
    }

    // SAFETY: Lua 5.1 passes a block of this function with its size, or null and 0.
    let block = unsafe {
        let old_layout = Layout::from_size_align_unchecked(old_bytes, ALIGNMENT);
        match (old_bytes, new_bytes) {
            (0, 0) => return ptr::null_mut(),
            (_, 0) => {
                alloc::dealloc(block.cast(), old_layout);
                return ptr::null_mut();
            }
            (0, _) => alloc::alloc(layout),
            _ => alloc::realloc(block.cast(), old_layout, new_bytes),
        }
    };
    if block.is_null() {
        alloc::handle_alloc_error(layout);
    }
    block.cast()
}

/// # Safety
/// `state` must be a thread of a live [`Interpreter`].
pub(super) unsafe fn set_stride(state: *mut ffi::lua_State, instructions: c_int) {
    // SAFETY: the caller vouches for the state.
    unsafe { ffi::lua_sethook(state, Some(hook), ffi::LUA_MASKCOUNT, instructions) };
}

/// Ends a script that must stop, with nil as the error.
unsafe extern "C-unwind" fn hook(state: *mut ffi::lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: Lua passes the running thread, with free stack slots above the script's frame.
    unsafe {
        let context = Context::of(state);
        let stride = ffi::lua_gethookcount(state);
        let Ok(is_slow) = context.catching(|| context.end_stride(stride)) else {
            ffi::lua_pushnil(state);
            ffi::lua_error(state);
        };

        let stride_max = if state == context.main.get() {
            context.stride_max()
        } else {
            pace::SHORT_STRIDE
        };
        let next = if is_slow { 1 } else { 2 * stride };
        set_stride(state, next.min(stride_max));
    }
}

/// The C function of each native function, which is its first upvalue.
pub(super) unsafe extern "C-unwind" fn call_native(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: only `Stack::push_function` creates closures of this function. The stack and all
    // that the native function owned are gone when an error is raised.
    unsafe {
        let context = Context::of(state);
        let native = ffi::lua_touserdata(state, ffi::lua_upvalueindex(1));
        let native = std::mem::transmute::<*mut c_void, Native>(native);
        let mut stack = Stack::of_call(state, context);

        let text = match context.catching(|| native(&mut stack)) {
            Ok(()) => match stack.fallback {
                Some(function) => return function(state),
                None => return stack.result_count(),
            },
            Err(Error::Raised) => ffi::lua_error(state),
            Err(Error::OutOfMemory) => OUT_OF_MEMORY,
            Err(Error::StackOverflow) => "stack overflow",
            Err(Error::Stopped) => "",
        };
        ffi::lua_settop(state, 0);
        ffi::lua_pushlstring_(state, text.as_ptr().cast(), text.len());
        ffi::lua_error(state)
    }
}
