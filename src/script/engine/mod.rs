//! One Lua interpreter, and how it runs scripts and functions. [`code_table`] keeps their compiled
//! code.
//!
//! An engine belongs to one thread. A run leaves nothing behind that a later run could see. If an
//! interpreter may be damaged (a callback panicked) or keeps too much memory,
//! [`Engine::is_tainted`] is true and its owner replaces it. Its memory is limited: an allocation
//! beyond the limit raises an error in the script.

pub(crate) mod code_table;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use mlua::{Error, Function, IntoLua, Lua, LuaOptions, StdLib, Table, Value};

use crate::c_api;
use crate::callback::{self, Collector};
use crate::convert::keys_argv;
use crate::convert::lua_to_resp::{self, PassOn};
use crate::engine::code_table::CodeTable;
use crate::failure::{self, CaughtError, Failure, RaisedError};
use crate::host::{Host, ScriptAbort};
use crate::host_bridge::HostBridge;
use crate::readonly_tables;
use crate::redis_api;
use crate::sandbox::{self, Sandbox};
use crate::stdlib;
use larder_resp::args::Args;
use larder_resp::reply::{Proto, Reply};

/// Texts that Lua creates outside of a protected call (`resume_error` and `luaD_seterrorobj` in
/// `ldo.c`). It would end the process if the memory limit refused them. They need no allocation
/// while the registry holds them.
const UNPROTECTED_TEXTS: [&str; 3] = [
    "C stack overflow",
    "cannot resume non-suspended coroutine",
    "error in error handling",
];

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
/// Least memory of an element of `KEYS` or `ARGV`, beside its bytes.
const WORD_BYTES: usize = 40;

/// Heap size, beyond that of the libraries, up to which garbage collections are rare, in bytes.
pub(crate) const SMALL_HEAP_BYTES: usize = 2 << 20;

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

/// A compiled script or function. It runs only on the engine that compiled it.
#[derive(Clone, Debug)]
pub struct CompiledCode {
    function: Function,
}

impl CompiledCode {
    /// Source and line where a library defines the function; `None` for a script.
    fn definition(&self) -> Option<(String, usize)> {
        let info = self.function.info();
        info.source
            .filter(|source| source.starts_with('@'))
            .zip(info.line_defined.filter(|line| *line > 0))
    }

    /// Wraps a compiled chunk, or a function that a library registered.
    pub(crate) fn from_function(function: Function) -> Self {
        Self { function }
    }
}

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

/// The value that a script returned.
pub struct ReturnValue {
    value: Value,
    proto: Proto,
    flatten: Function,
}

impl ReturnValue {
    /// Writes the value as a reply. Returns whether that is an error.
    pub fn write(self, reply: &mut Reply, pass_on: PassOn<'_>) -> bool {
        lua_to_resp::write(reply, self.value, self.proto, &self.flatten, pass_on)
    }

    /// The Lua value, for callers that do not reply with it.
    pub fn into_value(self) -> Value {
        self.value
    }
}

/// An interpreter with its sandbox.
pub struct Engine {
    lua: Lua,
    bridge: Rc<HostBridge>,
    sandbox: Sandbox,
    /// Called with the error that ends a script, before the stack is unwound.
    error_handler: Function,
    /// The `cjson` settings that scripts can change; reset after each run.
    cjson_settings: Option<stdlib::cjson::DefaultSettings>,
    environment: LuaEnvironment,
    /// Compiled scripts that the engine's owner wants to run again.
    pub scripts: CodeTable,
    limit_bytes: usize,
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
    /// Creates an interpreter that may use `limit_bytes` beyond its libraries. `extend` can add to
    /// the table `redis` before that becomes read-only.
    ///
    /// # Errors
    /// Out of memory.
    pub fn new(
        environment: LuaEnvironment,
        limit_bytes: usize,
        extend: impl FnOnce(&Lua, &Table) -> Result<(), Error>,
    ) -> Result<Self, Failure> {
        Self::build(environment, limit_bytes, extend)
            .map_err(|error| failure_outside_script(&error))
    }

    fn build(
        environment: LuaEnvironment,
        limit_bytes: usize,
        extend: impl FnOnce(&Lua, &Table) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        let options = LuaOptions::new().catch_rust_panics(false);
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, options)?;
        lua.set_named_registry_value(
            "unprotected texts",
            lua.create_sequence_from(UNPROTECTED_TEXTS)?,
        )?;

        let bridge = Rc::new(HostBridge::new(Collector::of(&lua)));
        lua.set_app_data(Rc::clone(&bridge));
        let api = redis_api::table(&lua, &bridge, environment == LuaEnvironment::Functions)?;
        extend(&lua, &api)?;
        let error_handler = create_error_handler(&lua, &bridge)?;

        let libraries = vec![
            ("cjson", stdlib::cjson::open(&lua)?),
            ("cmsgpack", stdlib::cmsgpack::open(&lua)?),
            ("struct", stdlib::structs::open(&lua)?),
            ("bit", stdlib::bit::open(&lua)?),
        ];
        let cjson_settings = stdlib::cjson::default_settings(&lua);

        let sandbox = sandbox::build(&lua, &bridge, &api, libraries)?;
        let scripts = CodeTable::new(&lua)?;

        // The limit is added to the memory of the empty interpreter. That is measured after a
        // collection, or the garbage of the setup would raise the limit.
        lua.gc_collect()?;
        let base_bytes = lua.used_memory();
        lua.set_memory_limit(base_bytes + limit_bytes)?;
        bridge.limit_bytes.set(base_bytes + limit_bytes);
        bridge.collector.set_limit(limit_bytes);
        stdlib::limit_output(&lua, limit_bytes);

        let own = Rc::clone(&bridge);
        stdlib::set_interrupt_check(&lua, move |lua| own.checkpoint(lua));
        c_api::set_hook(&lua)?;
        bridge.set_long_gc_pause(&lua, true);

        Ok(Self {
            lua,
            bridge,
            sandbox,
            error_handler,
            cjson_settings,
            environment,
            scripts,
            limit_bytes,
            base_bytes,
            live_bytes: base_bytes,
            has_large_result: false,
            interpreters: Arc::clone(&INTERPRETERS),
            tainted: false,
        })
    }

    /// Compiles a script's source.
    ///
    /// # Errors
    /// The source does not compile; the text says where and why.
    pub fn compile(&self, source: &[u8]) -> Result<CompiledCode, CompileError> {
        self.compile_named(source, SCRIPT_SOURCE)
    }

    /// Compiles a script's source and adds the code to [`Self::scripts`]. Returns its number there.
    ///
    /// # Errors
    /// As [`Self::compile`].
    pub fn compile_to_keep(&mut self, source: &[u8]) -> Result<i64, CompileError> {
        let code = self.compile(source)?;
        self.scripts
            .add(code)
            .map_err(|error| CompileError(readonly_tables::full_message(&error)))
    }

    /// Compiles source code under another source name, such as `@user_function`.
    ///
    /// # Errors
    /// As [`Self::compile`].
    pub(crate) fn compile_named(
        &self,
        source: &[u8],
        name: &str,
    ) -> Result<CompiledCode, CompileError> {
        sandbox::compile(&self.lua, &self.sandbox.readonly_globals, source, name)
            .map(CompiledCode::from_function)
            .map_err(|error| CompileError(readonly_tables::full_message(&error)))
    }

    /// Creates globals that consist of these tables only, by name.
    ///
    /// # Errors
    /// Out of memory.
    pub(crate) fn load_globals(&self, tables: &[(&str, Table)]) -> Result<Table, Error> {
        let Sandbox {
            readonly_tables: readonly,
            missing,
            ..
        } = &self.sandbox;
        let globals = self.lua.create_table()?;
        for (name, table) in tables {
            let front = readonly.protect(&self.lua, table, Some(missing), Value::Boolean(false))?;
            globals.raw_set(*name, front)?;
        }
        let behind = self.lua.create_table()?;
        behind.raw_set("__index", missing)?;
        globals.set_metatable(Some(behind))?;
        Ok(globals)
    }

    /// Runs code with other globals. Its errors do not say where they were raised.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub(crate) fn run_with_globals(
        &mut self,
        globals: &Table,
        host: &mut dyn Host,
        code: &CompiledCode,
    ) -> Result<(), Failure> {
        let Some(shown) = self.sandbox.readonly_globals.metatable() else {
            self.tainted = true;
            return Err(Failure::new(
                "ERR Lua interpreter is damaged: call the function again",
            ));
        };

        let replaced = shown.raw_set("__index", globals);
        let none = Args::new(&[], &[]);
        let result = match replaced {
            Ok(()) => self.run(
                host,
                code,
                RunInput {
                    name: "",
                    keys: none,
                    argv: none,
                },
            ),
            Err(error) => Err(failure_outside_script(&error)),
        };
        self.tainted |= shown.raw_set("__index", &self.sandbox.globals).is_err();
        result.map(drop)
    }

    /// Runs a script, or a function in an interpreter for functions.
    ///
    /// # Errors
    /// The script failed or was stopped.
    pub fn run(
        &mut self,
        host: &mut dyn Host,
        function: &CompiledCode,
        run: RunInput<'_>,
    ) -> Result<ReturnValue, Failure> {
        let outcome = catch_unwind(AssertUnwindSafe(|| self.call_function(host, function, run)));
        let stop = self.bridge.close();
        let stopped = stop.is_some();

        let mut result = match outcome {
            Ok(Ok((true, value))) if !stopped => Ok(ReturnValue {
                value,
                proto: self.bridge.proto.get(),
                flatten: self.sandbox.flatten.clone(),
            }),
            Ok(Ok((_, value))) => Err(self.failure(run.name, function, &value, stop)),
            Ok(Err(error)) => {
                Err(self.failure(run.name, function, &Value::Error(Box::new(error)), stop))
            }
            Err(_) => {
                self.tainted = true;
                Err(Failure::new(format!(
                    "ERR Error running script {}, internal error",
                    run.name
                )))
            }
        };

        if let Err(failure) = &mut result {
            // The error may have come while the limit was lifted.
            self.tainted |= self
                .lua
                .set_memory_limit(self.bridge.limit_bytes.get())
                .is_err();
            failure.stopped = stopped;
            failure.explain_memory();
        }
        self.clean_up();
        result
    }

    fn call_function(
        &self,
        host: &mut dyn Host,
        code: &CompiledCode,
        run: RunInput<'_>,
    ) -> Result<(bool, Value), Error> {
        let Self {
            lua,
            bridge,
            sandbox,
            error_handler,
            ..
        } = self;

        // Lua does not collect when an allocation fails, so the data and garbage of other runs must
        // take no room from this one.
        bridge.limit_bytes.set(lua.used_memory() + self.limit_bytes);
        let word_bytes = (run.keys.len() + run.argv.len()) * WORD_BYTES;
        if word_bytes.max(run.keys.span_bytes() + run.argv.span_bytes()) > self.limit_bytes {
            return Err(failure::out_of_memory());
        }

        // That bounds the bytes of `KEYS` and `ARGV`. Without a limit mlua creates them without
        // protected calls, and cannot fail. If an error returns before the limit is set again,
        // `run` sets it.
        lua.set_memory_limit(0)?;
        let keys = keys_argv::sequence(lua, run.keys)?;
        let argv = keys_argv::sequence(lua, run.argv)?;

        if self.environment == LuaEnvironment::Functions {
            lua.set_memory_limit(bridge.limit_bytes.get())?;
            return bridge.with_host_lent(host, || {
                sandbox
                    .run
                    .call((&code.function, error_handler, keys, argv))
            });
        }
        self.set_keys_argv(keys, argv)?;
        lua.set_memory_limit(bridge.limit_bytes.get())?;
        bridge.with_host_lent(host, || sandbox.run.call((&code.function, error_handler)))
    }

    fn set_keys_argv<T: IntoLua>(&self, keys: T, argv: T) -> Result<(), Error> {
        self.sandbox.globals.raw_set("KEYS", keys)?;
        self.sandbox.globals.raw_set("ARGV", argv)
    }

    /// The failure for the error value that ended a script. The reason for a stop replaces that
    /// value.
    fn failure(
        &self,
        name: &str,
        code: &CompiledCode,
        value: &Value,
        stop: Option<ScriptAbort>,
    ) -> Failure {
        let stop_line = stop.map(|stop| stop.error.as_bytes().to_vec());
        match (self.bridge.caught.take(), stop_line) {
            (Some(mut caught), stop_line) => {
                caught.line = stop_line.unwrap_or(caught.line);
                // A last call `return f(…)` removes a function from the stack.
                caught.position = caught.position.or_else(|| code.definition());
                caught.into_failure(name)
            }
            (None, Some(stop_line)) => Failure::new(stop_line),
            // The error handler did not run or failed itself: out of memory, or an error in the
            // handler.
            (None, None) => {
                let message = match value {
                    Value::String(text) => text.to_string_lossy(),
                    Value::Error(error) => readonly_tables::first_line(error),
                    _ => "execution failure".to_owned(),
                };
                Failure::new(format!("ERR Error running script {name}, {message}"))
            }
        }
    }

    /// Restores the interpreter's settings, and collects garbage if the heap is large.
    fn clean_up(&mut self) {
        if let Some(setting) = &self.cjson_settings {
            setting.reset();
        }
        // Only a function can keep a coroutine for a later run.
        let runs_scripts = self.environment == LuaEnvironment::Scripts;
        if runs_scripts {
            self.bridge.collector.has_coroutines.set(false);
        }

        self.bridge.collector.catch_up(&self.lua);
        let used_bytes = self.lua.used_memory();
        self.bridge
            .set_long_gc_pause(&self.lua, used_bytes < self.base_bytes + SMALL_HEAP_BYTES);
        self.live_bytes = self.live_bytes.min(used_bytes);

        // A collection visits all live data, so it is not worth less garbage than that.
        let all_garbage_bytes = self.limit_bytes / GARBAGE_SHARE;
        let part_bytes = all_garbage_bytes / (Arc::strong_count(&self.interpreters) - 1);
        let max_bytes = self.live_bytes + self.live_bytes.clamp(part_bytes, all_garbage_bytes);
        if used_bytes <= max_bytes {
            return;
        }

        let is_released = !runs_scripts || self.set_keys_argv(Value::Nil, Value::Nil).is_ok();
        let is_collected = is_released && self.lua.gc_collect().is_ok();
        self.live_bytes = self.lua.used_memory();
        self.has_large_result = self.live_bytes > max_bytes;
        let kept_bytes = (self.limit_bytes / 4)
            .max(KEPT_MIN_BYTES)
            .min(self.limit_bytes / 2);
        self.tainted |= !is_collected || self.live_bytes > self.base_bytes + kept_bytes;
    }

    /// Frees a large result of the last run, after its caller has dropped it. Returns the memory
    /// that the interpreter keeps.
    #[inline]
    pub fn free_result(&mut self) -> usize {
        if std::mem::take(&mut self.has_large_result) {
            self.tainted |= self.lua.gc_collect().is_err();
            self.live_bytes = self.lua.used_memory();
        }
        self.used_bytes()
    }

    /// Whether the interpreter must be replaced before the next run.
    pub fn is_tainted(&self) -> bool {
        self.tainted
    }

    /// Memory of the interpreter, libraries included.
    #[inline]
    pub fn used_bytes(&self) -> usize {
        self.lua.used_memory()
    }

    /// Changes the memory limit, in bytes beyond the libraries.
    #[inline]
    pub fn set_limit(&mut self, limit_bytes: usize) {
        if self.limit_bytes != limit_bytes {
            self.limit_bytes = limit_bytes;
            self.bridge.limit_bytes.set(self.base_bytes + limit_bytes);
            self.tainted |= self
                .lua
                .set_memory_limit(self.base_bytes + limit_bytes)
                .is_err();
            self.bridge.collector.set_limit(limit_bytes);
            stdlib::limit_output(&self.lua, limit_bytes);
        }
    }
}

/// The failure for an error outside of the script's own code.
fn failure_outside_script(error: &Error) -> Failure {
    Failure::new(format!(
        "ERR Error running script, {}",
        readonly_tables::first_line(error)
    ))
}

/// Creates the error handler, which records the error's line and position before the stack is
/// unwound.
fn create_error_handler(lua: &Lua, bridge: &Rc<HostBridge>) -> Result<Function, Error> {
    let bridge = Rc::clone(bridge);
    callback::create(lua, move |lua, value: Value| {
        if let Value::Error(error) = &value {
            bridge
                .collector
                .add_overlooked(failure::size_of_error(error));
        }
        let (line, from_command) = match value {
            Value::Error(error) => match RaisedError::find(&error) {
                Some(RaisedError::Text(text)) => ([b"ERR ", &text[..]].concat(), false),
                Some(RaisedError::Reply { line, from_command }) => (line.clone(), *from_command),
                Some(RaisedError::Stop) | None => (
                    format!("ERR {}", readonly_tables::first_line(&error)).into_bytes(),
                    false,
                ),
            },
            Value::Table(table) => match table.raw_get::<Value>("err")? {
                Value::String(line) => {
                    let from_command = table.raw_get::<Value>("ignore_error_stats_update")?;
                    (
                        line.as_bytes().to_vec(),
                        from_command == Value::Boolean(true),
                    )
                }
                _ => (b"ERR unknown error".to_vec(), false),
            },
            other => (format!("ERR {}", text_of(lua, other)?).into_bytes(), false),
        };

        *bridge.caught.borrow_mut() = Some(CaughtError {
            line,
            from_command,
            position: failure::script_position(lua),
        });
        Ok(())
    })
}

/// A value as `tostring` shows it.
fn text_of(lua: &Lua, value: Value) -> Result<String, Error> {
    Ok(match value {
        Value::Nil => "nil".to_owned(),
        Value::Boolean(value) => value.to_string(),
        Value::String(_) | Value::Integer(_) | Value::Number(_) => lua
            .coerce_string(value)?
            .map(|text| text.to_string_lossy())
            .unwrap_or_default(),
        other => format!(
            "{}: {:p}",
            readonly_tables::type_name(&other),
            other.to_pointer()
        ),
    })
}

#[cfg(test)]
mod tests;
