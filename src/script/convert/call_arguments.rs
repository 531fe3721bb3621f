//! Copies the arguments of `redis.call` from Lua's stack into the request for the host.
//!
//! mlua's safe conversion creates, clones and drops a reference for each string, which takes 600 instructions. That is a
//! tenth of a script with one GET, so this module reads the stack itself. The fuzz target `scripts` covers it.

use std::ffi::c_int;
use std::rc::Rc;

use mlua::state::RawLua;
use mlua::{Error, FromLuaMulti, Lua, MultiValue, ffi};

use crate::script::convert::number_format::format_argument;
use crate::script::failure::RaisedError;
use crate::script::host_bridge::HostBridge;

const NO_ARGUMENT: &str = "Please specify at least one argument for this redis lib call";
const BAD_ARGUMENT: &str = "Lua redis lib command arguments must be strings or integers";

/// The parameter of a Lua function whose arguments are a command. Unless it holds an error, the command is in
/// [`HostBridge::request`]. The interpreter must have its bridge as application data.
pub struct StagedCommand(pub Result<(), Error>);

impl FromLuaMulti for StagedCommand {
    /// mlua does not use this method for the arguments of a function.
    fn from_lua_multi(_: MultiValue, _: &Lua) -> Result<Self, Error> {
        Err(Error::runtime("a command must be on the stack"))
    }

    #[allow(unsafe_code)]
    unsafe fn from_stack_multi(count: c_int, lua: &RawLua) -> Result<Self, Error> {
        // SAFETY: mlua calls this method with `count` values at the top of the running coroutine's stack.
        Ok(Self(unsafe { stage(count, lua) }))
    }
}

/// # Safety
/// The stack of `lua.state()` must have at least `count` values.
#[allow(unsafe_code)]
unsafe fn stage(count: c_int, lua: &RawLua) -> Result<(), Error> {
    if count == 0 {
        return Err(RaisedError::err(NO_ARGUMENT));
    }
    let state = lua.state();
    // SAFETY: mlua has created the state, which outlives this call. A function begins with free places on its stack.
    let lua = unsafe { Lua::get_or_init_from_ptr(state) };
    let bridge = lua.app_data_ref::<Rc<HostBridge>>().expect("the interpreter has its bridge");
    let mut request = bridge.request.borrow_mut();
    request.clear();
    // Each argument may be the same long string.
    let max_bytes = bridge.limit_bytes.get();
    for index in -count..0 {
        // SAFETY: the index is valid. For a value of the checked type, none of these functions allocates, so none can
        // raise an error or run the collector. A string stays valid while it is on the stack, which does not change here.
        unsafe {
            match ffi::lua_type(state, index) {
                ffi::LUA_TSTRING => {
                    let mut length = 0;
                    let start = ffi::lua_tolstring(state, index, &mut length);
                    let text = std::slice::from_raw_parts(start.cast::<u8>(), length);
                    request.push(max_bytes, |bytes| bytes.extend_from_slice(text))?;
                }
                ffi::LUA_TNUMBER => {
                    let number = ffi::lua_tonumber(state, index);
                    request.push(max_bytes, |bytes| format_argument(number, bytes))?;
                }
                _ => return Err(RaisedError::err(BAD_ARGUMENT)),
            }
        }
    }
    Ok(())
}
