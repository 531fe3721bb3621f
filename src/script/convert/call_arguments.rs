//! Copies the arguments of `redis.call` into the request for the host.

use mlua::{Error, MultiValue, Value};

use crate::script::c_api;
use crate::script::convert::number_format::format_argument;
use crate::script::failure::RaisedError;
use crate::script::host_bridge::{HostBridge, HostRequest};

const NO_ARGUMENT: &str = "Please specify at least one argument for this redis lib call";
const BAD_ARGUMENT: &str = "Lua redis lib command arguments must be strings or integers";

/// Makes the arguments of a function from [`create_for_command`](crate::script::callback::create_for_command) the
/// [request](HostBridge::request) of the bridge.
///
/// # Errors
/// There is no argument, one is neither a string nor a number, or all together exceed the memory limit.
pub fn stage(bridge: &HostBridge, values: &MultiValue) -> Result<(), Error> {
    if values.is_empty() {
        return Err(RaisedError::err(NO_ARGUMENT));
    }
    let mut request = bridge.request.borrow_mut();
    request.clear();
    // Each argument may be the same long string.
    let max_bytes = bridge.limit_bytes.get();
    if let Some((list, count)) = c_api::listed_arguments(values) {
        for position in 1..=count {
            push(&mut request, max_bytes, &list.raw_get(position)?)?;
        }
    } else {
        for value in values {
            push(&mut request, max_bytes, value)?;
        }
    }
    Ok(())
}

fn push(request: &mut HostRequest, max_bytes: usize, value: &Value) -> Result<(), Error> {
    match value {
        Value::String(text) => request.push(max_bytes, |bytes| bytes.extend_from_slice(&text.as_bytes())),
        Value::Integer(number) => request.push(max_bytes, |bytes| format_argument(*number as f64, bytes)),
        Value::Number(number) => request.push(max_bytes, |bytes| format_argument(*number, bytes)),
        _ => Err(RaisedError::err(BAD_ARGUMENT)),
    }
}
