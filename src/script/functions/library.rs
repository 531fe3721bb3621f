//! Loads function libraries into an interpreter, and records the functions that they register.
//!
//! While a library loads, its code sees only a reduced table `redis`, which has
//! `register_function`. Its functions see all globals when they run later. The engine therefore
//! replaces the globals during loading and always restores them.

use std::cell::RefCell;
use std::collections::HashSet;
use std::rc::Rc;

use mlua::{Error, Function, Lua, Table, Value, Variadic};

use crate::callback;
use crate::engine::code_table::CodeTable;
use crate::engine::{CompiledCode, Engine, LuaEnvironment};
use crate::failure::{Failure, RaisedError};
use crate::functions::flags::ScriptFlags;
use crate::functions::header;
use crate::functions::header::LibraryError;
use crate::host::Host;
use crate::redis_api;
use larder_base::version::RedisVersion;

/// Source name of every library, as error messages show it.
const SOURCE: &str = "@user_function";

/// Members of `redis` that a loading library shares with running functions.
const LOAD_TIME_API: &[&str] = &[
    "log",
    "LOG_DEBUG",
    "LOG_VERBOSE",
    "LOG_NOTICE",
    "LOG_WARNING",
    "REDIS_VERSION",
    "REDIS_VERSION_NUM",
];

/// Most functions in one library.
const FUNCTIONS_MAX: usize = 100_000;
/// Longest name or description of a function, and the most for all of a library. They are outside
/// of Lua's heap.
const TEXT_MAX_BYTES: usize = 64 << 10;
const TEXTS_MAX_BYTES: usize = 4 << 20;

/// A function that a library registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisteredFunction {
    /// Identifies the function in [`FunctionInterpreter::function`].
    pub number: i64,
    pub name: String,
    pub description: Option<Vec<u8>>,
    pub flags: ScriptFlags,
}

/// The registered functions of all libraries.
struct RegisteredFunctions {
    functions: RefCell<CodeTable>,
    /// `None` if no library is loading.
    loading: RefCell<Option<LoadingLibrary>>,
}

/// The functions that a loading library has registered so far.
#[derive(Default)]
struct LoadingLibrary {
    functions: Vec<RegisteredFunction>,
    /// Their names in lower case, because names are case-insensitive.
    names: HashSet<String>,
    /// Bytes of their names and descriptions.
    text_bytes: usize,
}

/// An interpreter for functions, with its loaded libraries.
pub struct FunctionInterpreter {
    engine: Engine,
    registry: Rc<RegisteredFunctions>,
    /// The globals of a loading library.
    load_globals: Table,
}

impl FunctionInterpreter {
    /// Creates an interpreter without libraries. `limit_bytes` is its memory limit.
    ///
    /// # Errors
    /// Out of memory.
    pub fn new(limit_bytes: usize, version: RedisVersion) -> Result<Self, Failure> {
        let mut prepared = None;
        let engine = Engine::new(LuaEnvironment::Functions, limit_bytes, |lua, full| {
            redis_api::add_version(full, version)?;
            prepared = Some(prepare(lua, full)?);
            Ok(())
        })?;
        let broken = || {
            Failure::new(
                "ERR Not enough memory to start the Lua interpreter for functions: raise lua-memory-limit",
            )
        };
        let (registry, apis) = prepared.ok_or_else(broken)?;
        let load_globals = engine.load_globals(&apis).map_err(|_| broken())?;
        Ok(Self {
            engine,
            registry,
            load_globals,
        })
    }

    /// The engine that runs the functions.
    pub fn engine(&mut self) -> &mut Engine {
        &mut self.engine
    }

    /// Loads a library: compiles its code and runs it once.
    ///
    /// # Errors
    /// The code does not compile, fails, or registers no function; the text is Redis's.
    pub fn load(
        &mut self,
        host: &mut dyn Host,
        code: &[u8],
    ) -> Result<Vec<RegisteredFunction>, LibraryError> {
        let compiled = self.engine.compile_named(code, SOURCE);
        let compiled =
            compiled.map_err(|error| LibraryError(format!("Error compiling function: {error}")))?;

        self.registry
            .loading
            .replace(Some(LoadingLibrary::default()));
        let outcome = self
            .engine
            .run_with_globals(&self.load_globals, host, &compiled);
        let registered = self.registry.loading.take().unwrap_or_default().functions;

        if let Err(failure) = outcome {
            self.unregister(registered.iter().map(|function| function.number));
            let line = String::from_utf8_lossy(&failure.line);
            return Err(LibraryError(format!("Error registering functions: {line}")));
        }
        if registered.is_empty() {
            return Err("No functions registered".into());
        }
        Ok(registered)
    }

    /// Removes functions by number.
    pub fn unregister(&mut self, numbers: impl Iterator<Item = i64>) {
        let mut functions = self.registry.functions.borrow_mut();
        for number in numbers {
            functions.remove(number);
        }
    }

    /// The function with this number, ready for [`Engine::run`]; `None` if it was unregistered.
    pub fn function(&mut self, number: i64) -> Option<CompiledCode> {
        self.registry.functions.borrow_mut().get(number)
    }
}

/// The reduced table `redis`, under both of its names.
type Apis = [(&'static str, Table); 2];

/// Creates the function registry and the reduced tables. `full` is the table `redis` of running
/// functions.
fn prepare(lua: &Lua, full: &Table) -> Result<(Rc<RegisteredFunctions>, Apis), Error> {
    let functions = RefCell::new(CodeTable::new(lua)?);
    let registry = Rc::new(RegisteredFunctions {
        functions,
        loading: RefCell::new(None),
    });
    let api = |name: &'static str| {
        let api = lua.create_table()?;
        for shared in LOAD_TIME_API {
            api.raw_set(*shared, full.raw_get::<Value>(*shared)?)?;
        }
        let own = Rc::clone(&registry);
        let register = move |lua: &Lua, args: Variadic<Value>| {
            RegisterCall { lua, api: name }.register(&own, &args)
        };
        api.raw_set("register_function", callback::create(lua, register)?)?;
        Ok::<_, Error>((name, api))
    };
    let apis = [api("redis")?, api("server")?];
    Ok((registry, apis))
}

/// One call of `register_function`.
struct RegisterCall<'a> {
    lua: &'a Lua,
    /// The name of the table that it was called through, for error messages.
    api: &'static str,
}

impl RegisterCall<'_> {
    fn register(&self, registry: &RegisteredFunctions, args: &[Value]) -> Result<(), Error> {
        let mut loading = registry.loading.borrow_mut();
        let Some(library) = loading.as_mut() else {
            return Err(self.refuse("@ can only be called on FUNCTION LOAD command"));
        };

        let FunctionDraft {
            name,
            description,
            flags,
            function,
        } = match args {
            [Value::Table(named)] => self.named_arguments(named)?,
            [_] => {
                return Err(self.refuse(
                    "calling @ with a single argument is only applicable to Lua table (representing named arguments).",
                ));
            }
            [name, function] => self.positional_arguments(name, function)?,
            _ => return Err(self.refuse("wrong number of arguments to @")),
        };

        let name = header::checked_name(&name).map_err(RaisedError::err)?;
        if library.names.contains(&name.to_ascii_lowercase()) {
            return Err(RaisedError::err("Function already exists in the library"));
        }
        if library.functions.len() >= FUNCTIONS_MAX {
            return Err(RaisedError::err(
                "Library exceeds the limit of 100000 functions",
            ));
        }
        library.text_bytes += name.len() + description.as_ref().map_or(0, Vec::len);
        if library.text_bytes > TEXTS_MAX_BYTES {
            return Err(RaisedError::err(
                "Library exceeds the limit of 4 MB for names and descriptions",
            ));
        }

        let number = registry
            .functions
            .borrow_mut()
            .add(CompiledCode::from_function(function))?;
        library.names.insert(name.to_ascii_lowercase());
        library.functions.push(RegisteredFunction {
            number,
            name,
            description,
            flags,
        });
        Ok(())
    }

    /// An error in which `@` stands for the called function's name.
    fn refuse(&self, text: &str) -> Error {
        RaisedError::err(&text.replace('@', &format!("{}.register_function", self.api)))
    }

    /// The bytes of a string or number.
    ///
    /// # Errors
    /// `refusal`, if the value has another type. The text is too long.
    fn text(&self, value: &Value, refusal: &str) -> Result<Vec<u8>, Error> {
        let text = match value {
            Value::String(_) | Value::Integer(_) | Value::Number(_) => {
                self.lua.coerce_string(value.clone())?
            }
            _ => None,
        };
        let text = text.ok_or_else(|| self.refuse(refusal))?.as_bytes();
        if text.len() > TEXT_MAX_BYTES {
            return Err(self.refuse("argument given to @ is longer than 64 KB"));
        }
        Ok(text.to_vec())
    }

    /// Parses `register_function(name, function)`.
    fn positional_arguments(&self, name: &Value, function: &Value) -> Result<FunctionDraft, Error> {
        let name = self.text(name, "first argument to @ must be a string")?;
        let Value::Function(function) = function else {
            return Err(self.refuse("second argument to @ must be a function"));
        };
        Ok(FunctionDraft {
            name,
            description: None,
            flags: ScriptFlags::default(),
            function: function.clone(),
        })
    }

    /// Parses `register_function{function_name=…, callback=…, …}`.
    fn named_arguments(&self, arguments: &Table) -> Result<FunctionDraft, Error> {
        let mut name = None;
        let mut description = None;
        let mut function = None;
        let mut flags = ScriptFlags::default();

        for pair in arguments.pairs::<Value, Value>() {
            let (key, value) = pair?;
            let key = self.text(&key, "named argument key given to @ is not a string")?;
            match (key.to_ascii_lowercase().as_slice(), &value) {
                (b"function_name", _) => {
                    name = Some(
                        self.text(&value, "function_name argument given to @ must be a string")?,
                    );
                }
                (b"description", _) => {
                    description = Some(
                        self.text(&value, "description argument given to @ must be a string")?,
                    );
                }
                (b"callback", Value::Function(callback)) => function = Some(callback.clone()),
                (b"callback", _) => {
                    return Err(self.refuse("callback argument given to @ must be a function"));
                }
                (b"flags", Value::Table(names)) => flags = self.flags(names)?,
                (b"flags", _) => {
                    return Err(self.refuse(
                        "flags argument to @ must be a table representing function flags",
                    ));
                }
                _ => return Err(self.refuse("unknown argument given to @")),
            }
        }

        let name = name.ok_or_else(|| self.refuse("@ must get a function name argument"))?;
        let function = function.ok_or_else(|| self.refuse("@ must get a callback argument"))?;
        Ok(FunctionDraft {
            name,
            description,
            flags,
            function,
        })
    }

    fn flags(&self, names: &Table) -> Result<ScriptFlags, Error> {
        const UNKNOWN: &str = "unknown flag given";
        let mut flags = ScriptFlags::default();
        for index in 1.. {
            let name: Value = names.raw_get(index)?;
            if name.is_nil() {
                break;
            }
            let name = self.text(&name, UNKNOWN)?;
            flags.add(
                ScriptFlags::from_name(&name.to_ascii_lowercase())
                    .ok_or_else(|| self.refuse(UNKNOWN))?,
            );
        }
        Ok(flags)
    }
}

/// The arguments of `register_function`.
struct FunctionDraft {
    name: Vec<u8>,
    description: Option<Vec<u8>>,
    flags: ScriptFlags,
    function: Function,
}
