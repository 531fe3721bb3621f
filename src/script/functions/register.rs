//! `redis.register_function`, through which a loading library names its functions.

use std::collections::HashSet;

use crate::convert::number_format::NumberText;
use crate::engine::CompiledCode;
use crate::failure::raise_reply;
use crate::functions::flags::ScriptFlags;
use crate::functions::header;
use crate::functions::library::RegisteredFunction;
use crate::lua::{Error, Functions, Result, Stack, Value};

/// Most functions in one library.
const FUNCTIONS_MAX: usize = 100_000;
/// Longest name or description of a function, and the most for all of a library. They are outside
/// of Lua's heap.
const TEXT_MAX_BYTES: usize = 64 << 10;
const TEXTS_MAX_BYTES: usize = 4 << 20;

/// The function in the table `redis`, under both names of that table.
const APIS: &Functions = &[
    ("redis", |stack| RegisterCall::new(stack, "redis").run()),
    ("server", |stack| RegisterCall::new(stack, "server").run()),
];

/// The functions that a loading library has registered so far.
#[derive(Default)]
pub(crate) struct LoadingLibrary {
    pub functions: Vec<RegisteredFunction>,
    /// Their names in lower case, because names are case-insensitive.
    names: HashSet<String>,
    /// Bytes of their names and descriptions.
    text_bytes: usize,
}

/// Pushes the globals of a loading library, and returns their slot. `globals.lua` completes them.
pub(crate) fn push_globals(stack: &mut Stack<'_>) -> Result<usize> {
    let globals = stack.push_table(0, 0)?;
    for (name, native) in APIS {
        stack.set_field(globals, name, |stack| {
            stack
                .push_library(&[("register_function", *native)])
                .map(drop)
        })?;
    }
    Ok(globals)
}

/// The arguments of `register_function`, without the function.
#[derive(Default)]
struct FunctionDraft {
    name: Vec<u8>,
    description: Option<Vec<u8>>,
    flags: ScriptFlags,
}

/// One call of `register_function`.
struct RegisterCall<'a, 's> {
    stack: &'a mut Stack<'s>,
    /// The name of the table that it was called through, for error messages.
    api: &'static str,
}

impl<'a, 's> RegisterCall<'a, 's> {
    fn new(stack: &'a mut Stack<'s>, api: &'static str) -> Self {
        Self { stack, api }
    }

    fn run(mut self) -> Result {
        let mut loading = self.stack.context().bridge.loading.borrow_mut();
        let Some(library) = loading.as_mut() else {
            return Err(self.refuse("@ can only be called on FUNCTION LOAD command"));
        };

        let draft = match self.stack.argument_count() {
            1 if self.stack.get(1) == Value::Table => self.named_arguments()?,
            1 => {
                return Err(self.refuse(
                    "calling @ with a single argument is only applicable to Lua table (representing named arguments).",
                ));
            }
            2 => self.positional_arguments()?,
            _ => return Err(self.refuse("wrong number of arguments to @")),
        };

        let name = library
            .admit(&draft)
            .map_err(|refusal| raise_reply(self.stack, refusal))?;
        library.functions.push(RegisteredFunction {
            code: CompiledCode(self.stack.anchor()?),
            name,
            description: draft.description,
            flags: draft.flags,
        });
        Ok(())
    }

    /// An error in which `@` stands for the called function's name.
    fn refuse(&mut self, text: &str) -> Error {
        let text = text.replace('@', &format!("{}.register_function", self.api));
        raise_reply(self.stack, &text)
    }

    /// The bytes of a string or number. `refusal` is the error for another type.
    fn text(&mut self, slot: usize, refusal: &str) -> Result<Vec<u8>> {
        match self.stack.get(slot) {
            Value::String(text) if text.len() > TEXT_MAX_BYTES => {
                Err(self.refuse("argument given to @ is longer than 64 KB"))
            }
            Value::String(text) => Ok(text.to_vec()),
            Value::Number(number) => Ok(NumberText::of(number).as_ref().to_vec()),
            _ => Err(self.refuse(refusal)),
        }
    }

    /// Parses `register_function(name, function)`, and pushes the function.
    fn positional_arguments(&mut self) -> Result<FunctionDraft> {
        let name = self.text(1, "first argument to @ must be a string")?;
        if self.stack.get(2) != Value::Function {
            return Err(self.refuse("second argument to @ must be a function"));
        }

        self.stack.push_copy(2)?;
        Ok(FunctionDraft {
            name,
            ..FunctionDraft::default()
        })
    }

    /// Parses `register_function{function_name=…, callback=…, …}`, and pushes the function.
    fn named_arguments(&mut self) -> Result<FunctionDraft> {
        let mut draft = FunctionDraft::default();
        let mut name = None;
        let mut callback_key = None;

        let mut walk = self.stack.start_walk(1)?;
        while self.stack.next_pair(&mut walk) {
            let key = self.text(walk.key, "named argument key given to @ is not a string")?;
            let value = walk.key + 1;
            match (key.to_ascii_lowercase().as_slice(), self.stack.get(value)) {
                (b"function_name", _) => {
                    let refusal = "function_name argument given to @ must be a string";
                    name = Some(self.text(value, refusal)?);
                }
                (b"description", _) => {
                    let refusal = "description argument given to @ must be a string";
                    draft.description = Some(self.text(value, refusal)?);
                }
                (b"callback", Value::Function) => callback_key = Some(key),
                (b"callback", _) => {
                    return Err(self.refuse("callback argument given to @ must be a function"));
                }
                (b"flags", Value::Table) => draft.flags = self.flags(value)?,
                (b"flags", _) => {
                    return Err(self.refuse(
                        "flags argument to @ must be a table representing function flags",
                    ));
                }
                _ => return Err(self.refuse("unknown argument given to @")),
            }
        }

        draft.name = name.ok_or_else(|| self.refuse("@ must get a function name argument"))?;
        let key = callback_key.ok_or_else(|| self.refuse("@ must get a callback argument"))?;
        self.stack.push_field(1, key)?;
        Ok(draft)
    }

    fn flags(&mut self, names: usize) -> Result<ScriptFlags> {
        const UNKNOWN: &str = "unknown flag given";
        let mut flags = ScriptFlags::default();
        for at in 1.. {
            self.stack.context().count_steps(1)?;
            self.stack.push_element(names, at)?;
            if self.stack.last() == Value::Nil {
                break;
            }

            let name = self.text(self.stack.top(), UNKNOWN)?;
            let flag = ScriptFlags::from_name(&name.to_ascii_lowercase());
            flags.add(flag.ok_or_else(|| self.refuse(UNKNOWN))?);
            self.stack.pop(1);
        }
        Ok(flags)
    }
}

impl LoadingLibrary {
    /// Takes the name and the room for one more function, and returns the name.
    fn admit(&mut self, draft: &FunctionDraft) -> std::result::Result<String, &'static str> {
        let name = header::checked_name(&draft.name)?;
        if self.names.contains(&name.to_ascii_lowercase()) {
            return Err("Function already exists in the library");
        }
        if self.functions.len() >= FUNCTIONS_MAX {
            return Err("Library exceeds the limit of 100000 functions");
        }

        self.text_bytes += name.len() + draft.description.as_ref().map_or(0, Vec::len);
        if self.text_bytes > TEXTS_MAX_BYTES {
            return Err("Library exceeds the limit of 4 MB for names and descriptions");
        }
        self.names.insert(name.to_ascii_lowercase());
        Ok(name)
    }
}
