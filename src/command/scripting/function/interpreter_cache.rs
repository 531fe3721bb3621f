//! A worker's interpreter for functions, and the node's libraries that it has loaded.
//!
//! The interpreter is created when the worker first needs a library. A library is loaded on the
//! first call of one of its functions, and unloaded when a later look-up finds it deleted. A
//! tainted interpreter is replaced, and its libraries are loaded again on demand. FUNCTION LOAD
//! runs a library only to learn its functions.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use ahash::RandomState;

use crate::core::context::Cx;
use crate::scripting::host::log_line;
use crate::scripting::interpreter_cache::ReportedMemory;
use larder_base::clock::Clock;
use larder_hub::Hub;
use larder_hub::scripting::functions::{Function, Library};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::{Proto, Reply};
use larder_script::engine::{CompiledCode, Engine, LuaEnvironment};
use larder_script::functions::header;
use larder_script::functions::library::{self, RegisteredFunction};
use larder_script::host::{Host, ScriptAbort, ScriptLogLevel};

/// Longest time to load a function library.
const LIBRARY_LOAD_MAX_MS: u64 = 500;

/// A function that is loaded and ready to run.
pub(crate) struct LoadedFunction {
    library: Arc<Library>,
    index: usize,
    pub code: CompiledCode,
}

impl LoadedFunction {
    /// The function's description.
    pub(crate) fn function(&self) -> &Function {
        &self.library.functions[self.index]
    }
}

/// The error for an unknown function.
const NOT_FOUND: Error = Error::Fixed("ERR Function not found");

/// A library in the interpreter.
struct LoadedLibrary {
    name: String,
    /// Its functions, in order of registration.
    functions: Vec<CompiledCode>,
}

/// A worker's interpreter for functions and its loaded libraries.
#[derive(Default)]
pub(crate) struct FunctionCache {
    interpreter: Option<Engine>,
    /// The node's count of removals at the last look-up.
    removals: u64,
    /// Loaded libraries by library ID.
    loaded: HashMap<u64, LoadedLibrary, RandomState>,
    /// The functions that were called, by name. A call so changes no reference count that the
    /// workers share.
    called: HashMap<Vec<u8>, Rc<LoadedFunction>, RandomState>,
    reported_memory: ReportedMemory,
    /// The buffer for replies of `redis.call`; empty between runs.
    pub reply: Option<Box<Reply>>,
}

impl FunctionCache {
    /// Finds a function by name, and loads its library if necessary.
    ///
    /// # Errors
    /// The function is unknown, or its library fails to load.
    pub(crate) fn find(
        &mut self,
        cx: &mut Cx<'_>,
        name: &[u8],
    ) -> Result<Rc<LoadedFunction>, Error> {
        self.clear_if_tainted();
        self.unload_removed(cx.hub);
        if let Some(function) = self.called.get(name) {
            return Ok(Rc::clone(function));
        }
        let function = Rc::new(self.find_in_libraries(cx, name)?);
        self.called.insert(
            function.function().name.as_bytes().to_vec(),
            Rc::clone(&function),
        );
        Ok(function)
    }

    fn find_in_libraries(&mut self, cx: &mut Cx<'_>, name: &[u8]) -> Result<LoadedFunction, Error> {
        let found = cx
            .hub
            .scripting
            .functions
            .current()
            .find(name)
            .map(|(library, at)| (Arc::clone(library), at));
        let (library, at) = found.ok_or(NOT_FOUND)?;

        if !self.loaded.contains_key(&library.id) {
            let registered = self.load(cx, &library.source)?.1;
            let is_same = registered
                .iter()
                .map(|one| &one.name)
                .eq(library.functions.iter().map(|one| &one.name));
            let functions = registered.iter().map(|function| function.code);
            if !is_same {
                // A library must register the same functions on every worker.
                self.unload(functions);
                return Err(Error::err(format_args!(
                    "Library '{}' registered other functions than on FUNCTION LOAD: load it again",
                    library.name
                )));
            }

            self.loaded.insert(
                library.id,
                LoadedLibrary {
                    name: library.name.clone(),
                    functions: functions.collect(),
                },
            );
        }

        let code = self
            .loaded
            .get(&library.id)
            .and_then(|loaded| loaded.functions.get(at).copied());
        Ok(LoadedFunction {
            library,
            index: at,
            code: code.ok_or(NOT_FOUND)?,
        })
    }

    /// Unloads libraries that the node no longer has.
    fn unload_removed(&mut self, hub: &Hub) {
        let removals = hub.scripting.functions.removals();
        if self.removals == removals {
            return;
        }
        self.removals = removals;
        self.called.clear();
        let current = hub.scripting.functions.current();
        let removed: Vec<CompiledCode> = self
            .loaded
            .extract_if(|id, loaded| {
                current
                    .get(&loaded.name)
                    .is_none_or(|library| library.id != *id)
            })
            .flat_map(|(_, loaded)| loaded.functions)
            .collect();
        self.unload(removed.into_iter());
    }

    fn unload(&mut self, functions: impl Iterator<Item = CompiledCode>) {
        if let Some(interpreter) = &mut self.interpreter {
            for code in functions {
                interpreter.release(code);
            }
        }
    }

    /// Drops a tainted interpreter. Call only where no code of a function is in use: in the next
    /// interpreter, that would name another function.
    fn clear_if_tainted(&mut self) {
        if self.interpreter.as_ref().is_some_and(Engine::is_tainted) {
            self.clear();
        }
    }

    /// The interpreter, created if there is none.
    pub(crate) fn interpreter(&mut self, cx: &Cx<'_>) -> &mut Engine {
        let config = cx.worker.config();
        let limit_bytes = cx.hub.heap_limit_bytes(config);
        let interpreter = self.interpreter.get_or_insert_with(|| {
            Engine::new(LuaEnvironment::Functions, limit_bytes, config.redis_version)
        });
        interpreter.set_limit(limit_bytes);
        interpreter
    }

    /// Runs a new library to learn its functions. It does not stay loaded.
    ///
    /// # Errors
    /// The header is invalid, or the code fails to compile or run.
    pub(crate) fn describe(&mut self, cx: &mut Cx<'_>, source: &[u8]) -> Result<Library, Error> {
        self.clear_if_tainted();
        let (name, registered) = self.load(cx, source)?;
        self.unload(registered.iter().map(|function| function.code));

        let functions = registered
            .into_iter()
            .map(|function| Function {
                name: function.name,
                description: function.description,
                flags: function.flags,
            })
            .collect();

        Ok(Library {
            id: cx.hub.scripting.functions.next_library_id(),
            name,
            source: source.into(),
            functions,
        })
    }

    /// Loads a library. Returns its name and the functions that it registered.
    fn load(
        &mut self,
        cx: &mut Cx<'_>,
        source: &[u8],
    ) -> Result<(String, Vec<RegisteredFunction>), Error> {
        let library = header::parse(source).map_err(Error::err)?;
        if !library.engine.eq_ignore_ascii_case("lua") {
            return Err(Error::err(format_args!(
                "Engine '{}' not found",
                library.engine
            )));
        }
        let clock = cx.worker.clock.clone();
        let deadline_ns = clock
            .mono_ns()
            .saturating_add(LIBRARY_LOAD_MAX_MS * 1_000_000);
        let mut host = LoadHost { clock, deadline_ns };
        let registered =
            library::load(self.interpreter(cx), &mut host, library.code).map_err(Error::err)?;
        Ok((library.name, registered))
    }

    /// Reports the interpreter's memory to the hub. Call after every run.
    pub(crate) fn report_memory(&mut self, hub: &Hub) {
        let used_bytes = self.interpreter.as_mut().map_or(0, Engine::free_result);
        if let Some(change) = self.reported_memory.update(used_bytes) {
            hub.scripting.functions.add_interpreter_bytes(change);
        }
    }

    /// Drops the interpreter and every loaded library.
    pub(crate) fn clear(&mut self) {
        self.loaded.clear();
        self.called.clear();
        self.interpreter = None;
    }
}

/// The host of a library that is being loaded: it provides logging and a time limit, but no
/// commands.
struct LoadHost {
    clock: Clock,
    deadline_ns: u64,
}

impl Host for LoadHost {
    fn call(&mut self, _: Args<'_>, reply: &mut Vec<u8>, _: usize) -> Result<(), ScriptAbort> {
        reply.extend_from_slice(
            b"-ERR redis.call/pcall can only be called inside a script invocation\r\n",
        );
        Ok(())
    }

    fn checkpoint(&mut self, _: usize) -> Result<(), ScriptAbort> {
        if self.now_ns() < self.deadline_ns {
            Ok(())
        } else {
            Err(ScriptAbort {
                error: "ERR FUNCTION LOAD timeout".into(),
            })
        }
    }

    fn now_ns(&self) -> u64 {
        self.clock.mono_ns()
    }

    fn log(&mut self, level: ScriptLogLevel, message: &[u8]) {
        log_line("library", level, message);
    }

    fn set_resp(&mut self, _: Proto) {}

    fn may_call(&mut self, _: Args<'_>) -> Option<bool> {
        None
    }

    fn entropy(&mut self) -> u32 {
        0
    }
}
