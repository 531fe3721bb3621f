//! A safe interface to Lua 5.1 that works on Lua's stack, as its C API does. It puts no value
//! into the registry just to read it, and rarely needs `lua_pcall`. So a function in Rust is as
//! fast as one in C.
//!
//! - [`interpreter`]: the state, and the functions through which Lua calls Rust.
//! - [`stack`]: the values of one call.
//! - [`args`]: checks of arguments, with the errors of Lua's own libraries.
//! - [`heap`]: the memory limit.
//! - [`pace`]: when a script makes a checkpoint.
//!
//! # The invariant
//!
//! Only the first two modules use the C API. Lua raises an error by a jump, which runs no
//! destructor, so **no error may be raised beneath a frame of safe Rust:**
//!
//! - An operation that allocates runs in a protected call, unless the heap
//!   [surely has room](heap::Heap::surely_has_room).
//! - Tables are read and written raw. No userdata with a finalizer exists, so the garbage collector
//!   runs no code. Lua functions are called in protected mode.
//! - [`Stack`] checks each slot, type and key before Lua sees it.
//! - A Rust function returns its [`Error`], which is raised after the function has ended.
//!
//! The fuzz targets `sandbox` and `scripts` cover the module, also with a full heap.

mod args;
pub(crate) mod heap;
mod interpreter;
pub(crate) mod pace;
mod stack;

pub(crate) use interpreter::{Context, Interpreter};
pub(crate) use stack::{Anchor, Frame, Position, Stack, Walk};

/// Why an operation failed. The stack is then of no further use to the running function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Error {
    /// The value on top of the stack is the error.
    Raised,
    OutOfMemory,
    /// A call has room for 8,000 values.
    StackOverflow,
    /// The script must end. The bridge keeps the reason.
    Stopped,
}

pub(crate) type Result<T = ()> = std::result::Result<T, Error>;

/// A Rust function that scripts call. Its results are the values that it leaves above the
/// [pinned](Stack::pin) ones.
pub(crate) type Native = fn(&mut Stack<'_>) -> Result;

/// Functions with their names.
pub(crate) type Functions = [(&'static str, Native)];

/// The view of one value on the stack.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Value<'a> {
    Nil,
    Boolean(bool),
    Number(f64),
    String(&'a [u8]),
    Table,
    Function,
    Coroutine,
    /// `cjson.null`, a light userdata.
    Null,
}

impl Value<'_> {
    /// The type as Lua names it.
    pub(crate) fn type_name(self) -> &'static str {
        match self {
            Self::Nil => "nil",
            Self::Boolean(_) => "boolean",
            Self::Number(_) => "number",
            Self::String(_) => "string",
            Self::Table => "table",
            Self::Function => "function",
            Self::Coroutine => "thread",
            Self::Null => "userdata",
        }
    }

    /// Whether a condition takes the value as true.
    pub(crate) fn is_true(self) -> bool {
        !matches!(self, Self::Nil | Self::Boolean(false))
    }
}
