//! The two places where the sandbox uses Lua's C API, because mlua's safe interface would show its
//! own values to scripts.
//!
//! - The hook. mlua runs a hook like a callback, and so puts its error objects into the present
//!   stack frame. In a hook that is the frame of the script's function, whose closures then keep
//!   these objects as their variables.
//! - The guard of a callback. mlua counts arguments from the top of the stack, where the positions
//!   from 10,000 on mean Lua's registry, the globals and the upvalues.
//!
//! Lua raises an error by a jump over the functions of this module, so they hold no value with a
//! destructor at such a point. The fuzz targets `sandbox` and `scripts` cover the module.
#![allow(unsafe_code)]

use std::ffi::{CStr, c_int, c_void};

use mlua::{Error, Function, Lua, MultiValue, Table, Value, ffi};

use crate::{host_bridge, pace};

/// Most arguments that mlua gets from the stack. It can refer to this many values at a time, of
/// which the engine needs some.
const ARGUMENTS_MAX: c_int = 8000;
/// Most arguments that are not listed. They leave ample references to the engine.
const UNLISTED_MAX: c_int = 7000;
/// The error for more arguments, or for more values than mlua can refer to.
pub(crate) const TOO_MANY_VALUES: &CStr =
    c"too many arguments or results: pass up to 7950 at a time";

/// Its address marks listed arguments. Scripts cannot forge it: their only light userdata is a null
/// pointer.
static LIST_MARK: u8 = 0;

/// The treatment of a call with more arguments than mlua can take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExcessArguments {
    /// The call fails.
    Refuse,
    /// The callback gets all arguments in a table; see [`listed_arguments`].
    List,
}

/// Sets the hook of an interpreter. Coroutines inherit it.
///
/// # Errors
/// Out of memory.
pub(crate) fn set_hook(lua: &Lua) -> Result<(), Error> {
    // SAFETY: the closure gets a valid state, and leaves its stack alone.
    unsafe { lua.exec_raw((), |state| set_stride(state, pace::STRIDE_MAX)) }
}

/// # Safety
/// `state` must be a thread of a live interpreter that mlua has created.
unsafe fn set_stride(state: *mut ffi::lua_State, instructions: c_int) {
    // SAFETY: the caller vouches for the state.
    unsafe { ffi::lua_sethook(state, Some(hook), ffi::LUA_MASKCOUNT, instructions) };
}

/// Ends a script that must stop, with nil as the error. The bridge keeps the reason.
unsafe extern "C-unwind" fn hook(state: *mut ffi::lua_State, _: *mut ffi::lua_Debug) {
    let Some(now_ns) = host_bridge::now_ns() else {
        return;
    };
    // SAFETY: Lua passes the running thread, with free places above the script's frame. The look-up
    // of the interpreter uses one of them, and so does the error. `must_stop` does not use the
    // stack, and catches panics.
    unsafe {
        let stride = ffi::lua_gethookcount(state);
        let step = pace::advance(stride, now_ns);
        if step.stride != stride {
            set_stride(state, step.stride);
        }
        if step.is_checkpoint && host_bridge::must_stop(Lua::get_or_init_from_ptr(state)) {
            ffi::lua_pushnil(state);
            ffi::lua_error(state);
        }
    }
}

/// Wraps a callback of mlua in a function that first counts the arguments.
///
/// The wrapper runs the callback's C function in its own frame, so that errors name the same caller
/// and a call nests no deeper. Its first upvalue is therefore that of the callback. The second is
/// the callback, and the third whether it takes a list.
///
/// # Errors
/// Out of memory, or the callback is not a C function with one upvalue.
pub(crate) fn guard(
    lua: &Lua,
    callback: &Function,
    excess: ExcessArguments,
) -> Result<Function, Error> {
    // SAFETY: the closure runs in a protected call, with the two arguments at 1 and 2 and free
    // places above them.
    unsafe {
        lua.exec_raw((callback, excess == ExcessArguments::List), |state| {
            if ffi::lua_iscfunction(state, 1) == 0
                || !ffi::lua_getupvalue(state, 1, 2).is_null()
                || ffi::lua_getupvalue(state, 1, 1).is_null()
            {
                ffi::luaL_error(
                    state,
                    c"a callback must be a C function with one upvalue".as_ptr(),
                );
            }
            ffi::lua_insert(state, 1);
            ffi::lua_pushcclosure(state, call_guarded, 3);
        })
    }
}

unsafe extern "C-unwind" fn call_guarded(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua calls this function only as a closure of `guard`, so the callback finds its
    // upvalue in the usual place. A C function begins with free places above its arguments. The
    // error text has no `%`.
    unsafe {
        let count = ffi::lua_gettop(state);
        if count > UNLISTED_MAX && ffi::lua_toboolean(state, ffi::lua_upvalueindex(3)) != 0 {
            ffi::lua_createtable(state, count, 0);
            ffi::lua_insert(state, 1);
            for position in (1..=count).rev() {
                ffi::lua_rawseti(state, 1, position.into());
            }
            ffi::lua_pushinteger(state, count.into());
            ffi::lua_pushlightuserdata(state, list_mark());
        } else if count > ARGUMENTS_MAX {
            return ffi::luaL_error(state, TOO_MANY_VALUES.as_ptr());
        }
        ffi::lua_tocfunction(state, ffi::lua_upvalueindex(2)).map_or(0, |callback| callback(state))
    }
}

fn list_mark() -> *mut c_void {
    (&raw const LIST_MARK).cast_mut().cast()
}

/// The table of a call's arguments and their number, if the guard has
/// [listed](ExcessArguments::List) them.
pub(crate) fn listed_arguments(values: &MultiValue) -> Option<(&Table, i64)> {
    match (values.front()?, values.get(1)?, values.get(2)?) {
        (Value::Table(list), Value::Integer(count), Value::LightUserData(mark))
            if mark.0 == list_mark() =>
        {
            Some((list, *count))
        }
        _ => None,
    }
}
