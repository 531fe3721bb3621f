//! Copies the arguments of `redis.call` into the request for the host.

use crate::convert::number_format::NumberText;
use crate::failure;
use crate::host_bridge::{Exchange, KEPT_BUFFER_MAX_BYTES};
use crate::lua::{Error, Result, Stack, Value};

const NO_ARGUMENT: &str = "Please specify at least one argument for this redis lib call";
const BAD_ARGUMENT: &str = "Lua redis lib command arguments must be strings or integers";

/// Makes the arguments of the running function the request of `exchange`.
///
/// # Errors
/// There is no argument, or one is neither a string nor a number: that raises an error table. Or
/// they do not fit beside the heap.
pub(crate) fn stage(stack: &mut Stack<'_>, exchange: &mut Exchange) -> Result {
    if stack.argument_count() == 0 {
        return Err(failure::raise_reply(stack, NO_ARGUMENT));
    }

    for position in 1..=stack.argument_count() {
        match stack.argument(position) {
            Some(Value::String(text)) => {
                // Each argument may be the same long string.
                let bytes = exchange.request_bytes() + text.len();
                if bytes > KEPT_BUFFER_MAX_BYTES && !make_room(stack, bytes)? {
                    return Err(Error::OutOfMemory);
                }
                exchange.push(text)?;
            }
            Some(Value::Number(number)) => {
                exchange.push(NumberText::of_argument(number).as_ref())?;
            }
            _ => return Err(failure::raise_reply(stack, BAD_ARGUMENT)),
        }
    }
    Ok(())
}

/// Returns whether this many bytes fit beside the heap, if need be after a garbage collection. Lua
/// does not collect when an allocation fails, and earlier replies may be garbage by now.
pub(crate) fn make_room(stack: &mut Stack<'_>, bytes: usize) -> Result<bool> {
    let heap = &stack.context().heap;
    if bytes > heap.room_bytes() {
        stack.collect_garbage()?;
    }
    Ok(bytes <= heap.room_bytes())
}
