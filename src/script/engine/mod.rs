//! One Lua interpreter, and how it runs scripts and functions.
//!
//! An engine belongs to one thread. A run leaves nothing behind that a later run could see. If an
//! interpreter may be damaged (a native function panicked) or keeps too much memory,
//! [`Engine::is_tainted`] is true and its owner replaces it. Its memory is limited: an allocation
//! beyond the limit raises an error in the script.

use std::sync::{Arc, LazyLock};

use crate::compile;
use crate::convert::lua_to_resp::{self, PassOn};
use crate::failure::{self, Failure};
use crate::host::{Host, ScriptAbort};
use crate::lua::{self, Anchor, Error, Interpreter, Stack};
use crate::sandbox::Sandbox;
use crate::stdlib::{self, cjson};
use larder_base::version::RedisVersion;
use larder_resp::args::Args;
use larder_resp::reply::Reply;

/// Source name of every script, as error messages show it.
const SCRIPT_SOURCE: &str = "@user_script";

/// Least live data with which an interpreter is replaced after a run, unless that is over half of
/// its limit.
const KEPT_MIN_BYTES: usize = 8 << 20;
/// A run ends with a full garbage collection if the heap has grown by its part of the garbage,
/// since the last one. All interpreters together may keep the limit divided by this.
const GARBAGE_SHARE: usize = 8;
/// Each interpreter of the process has a reference, so that they can be counted.
static INTERPRETERS: LazyLock<Arc<()>> = LazyLock::new(Arc::default);

/// The globals of an interpreter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LuaEnvironment {
    Scripts,
    Functions,
}

/// Lua's message for a source that does not compile; it says where and why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CompileError(pub String);

/// A compiled script or function. It runs only on the engine that compiled it, which keeps it until
/// it is [released](Engine::release).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompiledCode(pub(crate) Anchor);

/// The input of one run.
#[derive(Clone, Copy)]
pub struct RunInput<'a> {
    /// A script's SHA1 or a function's name, for error messages. If it is empty, errors do not say
    /// where they were raised.
    pub name: &'a str,
    /// `KEYS` of a script, the first parameter of a function.
    pub keys: Args<'a>,
    /// `ARGV` of a script, the second parameter of a function.
    pub argv: Args<'a>,
}

/// The value that a script returned. It lies on top of the stack.
pub struct ReturnValue<'a>(&'a mut Interpreter);

impl ReturnValue<'_> {
    /// Writes the value as a reply. Returns whether that is an error.
    pub fn write(self, reply: &mut Reply, pass_on: PassOn<'_>) -> bool {
        lua_to_resp::write(self.0.stack(), reply, pass_on)
    }
}

/// An interpreter with its sandbox.
pub struct Engine {
    lua: Interpreter,
    sandbox: Sandbox,
    environment: LuaEnvironment,
    /// The memory that a run may add to the heap.
    limit_bytes: usize,
    /// The limit of the whole heap for the last run, and for compilations. Between them the heap
    /// has none, so that a full one can still be read and collected.
    heap_limit_bytes: usize,
    /// Memory of the new interpreter with its libraries.
    base_bytes: usize,
    /// The smallest size of the heap since the last full collection.
    live_bytes: usize,
    /// The last collection has found much more live data than the one before, probably the result
    /// of its run.
    has_large_result: bool,
    interpreters: Arc<()>,
    tainted: bool,
}

impl Engine {
    /// Creates an interpreter that may use `limit_bytes` beyond its libraries. `version` is the one
    /// that the server reports.
    pub fn new(environment: LuaEnvironment, limit_bytes: usize, version: RedisVersion) -> Self {
        let mut lua = Interpreter::new();
        let mut stack = lua.stack();
        // The limit is added to the memory of the empty interpreter. That is measured after a
        // collection, or the garbage of the setup would raise the limit.
        let sandbox = Sandbox::build(&mut stack, environment, version)
            .and_then(|sandbox| stack.collect_garbage().map(|()| sandbox))
            .unwrap_or_else(|error| panic!("the sandbox: {}", failure::message(&stack, error)));

        let base_bytes = lua.context().heap.used_bytes();
        let mut engine = Self {
            lua,
            sandbox,
            environment,
            limit_bytes: 0,
            heap_limit_bytes: base_bytes,
            base_bytes,
            live_bytes: base_bytes,
            has_large_result: false,
            interpreters: Arc::clone(&INTERPRETERS),
            tainted: false,
        };
        engine.set_limit(limit_bytes);
        engine
    }

    /// Compiles a script's source.
    ///
    /// # Errors
    /// The source does not compile; the text says where and why.
    pub fn compile(&mut self, source: &[u8]) -> Result<CompiledCode, CompileError> {
        self.compile_named(source, SCRIPT_SOURCE)
    }

    /// Compiles source code under another source name, such as `@user_function`.
    pub(crate) fn compile_named(
        &mut self,
        source: &[u8],
        name: &str,
    ) -> Result<CompiledCode, CompileError> {
        let mut stack = empty_stack(&mut self.lua);
        let heap = &stack.context().heap;

        heap.set_limit(self.heap_limit_bytes);
        let code = compile::push_compiled(&mut stack, source, name.as_bytes())
            .and_then(|()| stack.anchor());
        heap.set_limit(usize::MAX);

        code.map(CompiledCode)
            .map_err(|error| CompileError(failure::message(&stack, error)))
    }

    /// Lets the interpreter free code that will not run again.
    pub fn release(&mut self, code: CompiledCode) {
        self.tainted |= empty_stack(&mut self.lua).release(code.0).is_err();
    }

    /// Runs the code of a library with the globals of a loading one. Its errors do not say where
    /// they were raised.
    pub(crate) fn run_loading(
        &mut self,
        host: &mut dyn Host,
        code: CompiledCode,
    ) -> Result<(), Failure> {
        let none = Args::new(&[], &[]);
        let input = RunInput {
            name: "",
            keys: none,
            argv: none,
        };

        self.set_loading(true);
        let outcome = self.run(host, code, input).map(drop);
        self.set_loading(false);
        outcome
    }

    fn set_loading(&mut self, is_loading: bool) {
        let mut stack = empty_stack(&mut self.lua);
        self.tainted |= self.sandbox.set_loading(&mut stack, is_loading).is_err();
    }

    pub(crate) fn context(&self) -> &lua::Context {
        self.lua.context()
    }

    /// Runs a script, or a function in an interpreter for functions.
    ///
    /// # Errors
    /// The script failed or was stopped.
    pub fn run(
        &mut self,
        host: &mut dyn Host,
        code: CompiledCode,
        input: RunInput<'_>,
    ) -> Result<ReturnValue<'_>, Failure> {
        let mut stack = empty_stack(&mut self.lua);
        let context = stack.context();

        // Lua does not collect when an allocation fails, so the data and garbage of other runs must
        // take no room from this one.
        self.heap_limit_bytes = context.heap.used_bytes().saturating_add(self.limit_bytes);
        context.heap.set_limit(self.heap_limit_bytes);
        context.start_run(host.now_ns());
        let (outcome, stop) = context.bridge.with_host_lent(host, || {
            call(&mut stack, &self.sandbox, self.environment, code, input)
        });
        context.heap.set_limit(usize::MAX);

        let has_panicked = context.bridge.has_panicked();
        let failure = match (outcome, stop) {
            _ if has_panicked => Some(Failure::new("ERR Error running script, internal error")),
            (Ok(()), None) => None,
            (outcome, stop) => {
                let error = outcome.err().unwrap_or(Error::Stopped);
                Some(describe_failure(&mut stack, error, stop, code, input.name))
            }
        };

        self.tainted |= has_panicked || self.clean_up().is_err();
        match failure {
            None => Ok(ReturnValue(&mut self.lua)),
            Some(failure) => Err(failure),
        }
    }

    /// Restores the interpreter's settings, and collects garbage if the heap is large.
    fn clean_up(&mut self) -> lua::Result {
        let mut stack = self.lua.stack();
        let context = stack.context();
        if context.bridge.has_cjson_settings.take() {
            cjson::reset_settings(&mut stack, self.sandbox.cjson_settings)?;
        }

        let used_bytes = context.heap.used_bytes();
        self.live_bytes = self.live_bytes.min(used_bytes);

        // A collection visits all live data, so it is not worth less garbage than that.
        let all_garbage_bytes = self.limit_bytes / GARBAGE_SHARE;
        let part_bytes = all_garbage_bytes / (Arc::strong_count(&self.interpreters) - 1);
        let max_bytes = self.live_bytes + self.live_bytes.clamp(part_bytes, all_garbage_bytes);
        if used_bytes <= max_bytes {
            return Ok(());
        }

        let globals = stack.push_anchored(self.sandbox.globals)?;
        for name in ["KEYS", "ARGV"] {
            stack.set_field(globals, name, Stack::push_nil)?;
        }
        stack.pop(1);
        stack.collect_garbage()?;

        self.live_bytes = context.heap.used_bytes();
        self.has_large_result = self.live_bytes > max_bytes;
        let kept_bytes = (self.limit_bytes / 4)
            .max(KEPT_MIN_BYTES)
            .min(self.limit_bytes / 2);
        self.tainted |= self.live_bytes > self.base_bytes + kept_bytes;
        Ok(())
    }

    /// Frees a large result of the last run. Returns the memory that the interpreter keeps.
    #[inline]
    pub fn free_result(&mut self) -> usize {
        if std::mem::take(&mut self.has_large_result) {
            self.tainted |= empty_stack(&mut self.lua).collect_garbage().is_err();
            self.live_bytes = self.context().heap.used_bytes();
        }
        self.context().heap.used_bytes()
    }

    /// Whether the interpreter must be replaced before the next run.
    pub fn is_tainted(&self) -> bool {
        self.tainted
    }

    /// Changes the memory limit, in bytes beyond the libraries.
    #[inline]
    pub fn set_limit(&mut self, limit_bytes: usize) {
        if self.limit_bytes != limit_bytes {
            self.limit_bytes = limit_bytes;
            self.heap_limit_bytes = self.base_bytes.saturating_add(limit_bytes);
            let output_max_bytes = limit_bytes.min(stdlib::OUTPUT_MAX_BYTES);
            self.context().bridge.output_max_bytes.set(output_max_bytes);
        }
    }
}

/// The stack without the result of the last run.
fn empty_stack(lua: &mut Interpreter) -> Stack<'_> {
    let mut stack = lua.stack();
    stack.truncate(0);
    stack
}

/// Calls the code, and leaves its result on top.
fn call(
    stack: &mut Stack<'_>,
    sandbox: &Sandbox,
    environment: LuaEnvironment,
    code: CompiledCode,
    input: RunInput<'_>,
) -> lua::Result {
    let handler = stack.push_anchored(sandbox.error_handler)?;
    match environment {
        LuaEnvironment::Functions => {
            stack.push_anchored(code.0)?;
            push_words(stack, input.keys)?;
            push_words(stack, input.argv)?;
            stack.call(2, handler)
        }
        LuaEnvironment::Scripts => {
            let globals = stack.push_anchored(sandbox.globals)?;
            stack.set_field(globals, "KEYS", |stack| push_words(stack, input.keys))?;
            stack.set_field(globals, "ARGV", |stack| push_words(stack, input.argv))?;
            stack.push_anchored(code.0)?;
            stack.call(0, handler)
        }
    }
}

/// Pushes a new table with one string for each word.
fn push_words(stack: &mut Stack<'_>, words: Args<'_>) -> lua::Result {
    let table = stack.push_table(words.len(), 0)?;
    for (at, word) in (1..).zip(words.iter()) {
        stack.push_string(word)?;
        stack.set_element(table, at)?;
    }
    Ok(())
}

/// The failure for the error that ended a script. The reason for a stop replaces the error.
#[cold]
fn describe_failure(
    stack: &mut Stack<'_>,
    error: Error,
    stop: Option<ScriptAbort>,
    code: CompiledCode,
    name: &str,
) -> Failure {
    // Lua does not call the handler if an allocation fails.
    let handled = stack.context().bridge.error_position.take();
    let mut failure = if let Some(stop) = stop {
        Failure {
            stopped: true,
            ..Failure::new(stop.error.as_bytes())
        }
    } else if handled.is_some()
        && let Ok(failure) = Failure::of_value(stack)
    {
        failure
    } else {
        let message = failure::message(stack, error);
        Failure::new(format!("ERR Error running script {name}, {message}"))
    };

    // A last call `return f(…)` removes a function from the stack, so its definition must do.
    let definition = || {
        stack.push_anchored(code.0).ok()?;
        Some(stack.pop_definition()).filter(failure::is_in_script)
    };
    if !name.is_empty()
        && let Some(position) = handled.and_then(|position| position.or_else(definition))
    {
        failure.add_position(name, position);
    }

    failure.explain_memory();
    failure
}

#[cfg(test)]
pub(crate) mod tests;
