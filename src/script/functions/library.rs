//! Loads function libraries into an interpreter.
//!
//! While a library loads, its code sees only a reduced table `redis`, which has
//! [`register_function`](super::register). Its functions see all globals when they run later. The
//! engine therefore replaces the globals during loading and always restores them.

use crate::engine::{CompiledCode, Engine};
use crate::functions::flags::ScriptFlags;
use crate::functions::header::LibraryError;
use crate::functions::register::LoadingLibrary;
use crate::host::Host;

/// Source name of every library, as error messages show it.
const SOURCE: &str = "@user_function";

/// A function that a library registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisteredFunction {
    pub code: CompiledCode,
    pub name: String,
    pub description: Option<Vec<u8>>,
    pub flags: ScriptFlags,
}

/// Loads a library into an interpreter for functions: compiles its code and runs it once.
///
/// # Errors
/// The code does not compile, fails, or registers no function; the text is Redis's.
pub fn load(
    engine: &mut Engine,
    host: &mut dyn Host,
    source: &[u8],
) -> Result<Vec<RegisteredFunction>, LibraryError> {
    let code = engine
        .compile_named(source, SOURCE)
        .map_err(|error| LibraryError(format!("Error compiling function: {error}")))?;

    let loading = &engine.context().bridge.loading;
    loading.replace(Some(LoadingLibrary::default()));
    let outcome = engine.run_loading(host, code);
    let library = engine.context().bridge.loading.take().unwrap_or_default();
    engine.release(code);

    if let Err(failure) = outcome {
        for function in library.functions {
            engine.release(function.code);
        }
        let line = String::from_utf8_lossy(&failure.line);
        return Err(LibraryError(format!("Error registering functions: {line}")));
    }
    if library.functions.is_empty() {
        return Err("No functions registered".into());
    }
    Ok(library.functions)
}
