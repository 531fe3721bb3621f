//! Copies the arguments of `redis.call` into the request for the host.

use mlua::{Error, Lua, MultiValue, Value};

use crate::c_api;
use crate::convert::number_format::format_argument;
use crate::failure::RaisedError;
use crate::host_bridge::{HostBridge, HostRequest};

const NO_ARGUMENT: &str = "Please specify at least one argument for this redis lib call";
const BAD_ARGUMENT: &str = "Lua redis lib command arguments must be strings or integers";

/// Makes the arguments of a function from
/// [`create_for_command`](crate::callback::create_for_command) the [request](HostBridge::request)
/// of the bridge.
///
/// # Errors
/// There is no argument, one is neither a string nor a number, or they do not fit beside the heap.
pub(crate) fn stage(lua: &Lua, bridge: &HostBridge, values: &MultiValue) -> Result<(), Error> {
    if values.is_empty() {
        return Err(RaisedError::err(NO_ARGUMENT));
    }
    let mut request = bridge.request.borrow_mut();
    request.clear();
    if let Some((list, count)) = c_api::listed_arguments(values) {
        for position in 1..=count {
            push(lua, bridge, &mut request, &list.raw_get(position)?)?;
        }
    } else {
        for value in values {
            push(lua, bridge, &mut request, value)?;
        }
    }
    Ok(())
}

fn push(
    lua: &Lua,
    bridge: &HostBridge,
    request: &mut HostRequest,
    value: &Value,
) -> Result<(), Error> {
    match value {
        Value::String(text) => {
            let text = text.as_bytes();
            // Each argument may be the same long string.
            bridge.check_request_size(lua, request.total_bytes() + text.len())?;
            request.push(|bytes| bytes.extend_from_slice(&text))
        }
        Value::Integer(number) => request.push(|bytes| format_argument(*number as f64, bytes)),
        Value::Number(number) => request.push(|bytes| format_argument(*number, bytes)),
        _ => Err(RaisedError::err(BAD_ARGUMENT)),
    }
}
