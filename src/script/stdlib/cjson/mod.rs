//! `cjson`: JSON with the results, settings and errors of lua-cjson 2.1.0, as in Redis.
//!
//! Settings belong to a library table: the global one, or one that a script created with
//! `cjson.new`. In Redis, changes to the global one affect later scripts; here the engine undoes
//! them ([`DefaultSettings::reset`]).

pub(crate) mod read;
mod write;

use self::read::{JsonError, JsonEvent, JsonReader};
use self::write::JsonWriter;
use super::DEPTH_MAX;
use super::args::{CallArgs, function};
use mlua::{Function, IntoLuaMulti, Lua, LuaString, MultiValue, Result, Table, Value};
use std::cell::Cell;
use std::rc::Rc;

const NAME: &str = "cjson";
const VERSION: &str = "2.1.0";
/// Most significant digits for `encode_number_precision`.
const PRECISION_MAX: i64 = 14;
/// C's largest `int`.
const INT_MAX: i64 = i32::MAX as i64;

/// Treatment of NaN and infinities, which JSON lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InvalidNumbers {
    Reject,
    Accept,
    /// Written as `null`. Does not apply to decoding.
    Null,
}

/// The settings of one library table.
#[derive(Clone, Copy, Debug)]
struct CjsonSettings {
    encode_sparse_convert: bool,
    encode_sparse_ratio: i32,
    encode_sparse_safe: i32,
    encode_max_depth: usize,
    decode_max_depth: usize,
    encode_number_precision: usize,
    /// Only reported back to scripts: no buffer outlives a call.
    encode_keep_buffer: bool,
    encode_invalid_numbers: InvalidNumbers,
    decode_invalid_numbers: bool,
}

impl Default for CjsonSettings {
    fn default() -> Self {
        Self {
            encode_sparse_convert: false,
            encode_sparse_ratio: 2,
            encode_sparse_safe: 10,
            encode_max_depth: 1000,
            decode_max_depth: 1000,
            encode_number_precision: 14,
            encode_keep_buffer: true,
            encode_invalid_numbers: InvalidNumbers::Reject,
            decode_invalid_numbers: true,
        }
    }
}

type SharedSettings = Rc<Cell<CjsonSettings>>;

/// The settings of the global library table.
#[derive(Clone)]
pub(crate) struct DefaultSettings(SharedSettings);

impl DefaultSettings {
    /// Restores the defaults.
    pub(crate) fn reset(&self) {
        self.0.take();
    }
}

/// Creates the global library table. Needs the global function `next`.
///
/// # Errors
/// Out of memory, or `next` is missing.
pub fn open(lua: &Lua) -> Result<Table> {
    let settings = SharedSettings::default();
    lua.set_app_data(DefaultSettings(Rc::clone(&settings)));
    let next: Function = lua.globals().raw_get("next")?;
    library(lua, settings, next)
}

/// The settings of the table that [`open`] created last. Keep the result: the look-up is not free.
pub(crate) fn default_settings(lua: &Lua) -> Option<DefaultSettings> {
    lua.app_data_ref::<DefaultSettings>()
        .map(|root| root.clone())
}

fn library(lua: &Lua, settings: SharedSettings, next: Function) -> Result<Table> {
    let table = lua.create_table()?;
    let with = |name: &str, run: fn(&CallArgs<'_>, &Cell<CjsonSettings>) -> Result<MultiValue>| {
        let settings = Rc::clone(&settings);
        table.raw_set(name, function(lua, move |args| run(args, &settings))?)
    };
    with("encode_sparse_array", set_sparse_array)?;
    with("encode_max_depth", |args, shared| {
        set_integer(args, shared, INT_MAX, |all| &mut all.encode_max_depth)
    })?;
    with("decode_max_depth", |args, shared| {
        set_integer(args, shared, INT_MAX, |all| &mut all.decode_max_depth)
    })?;
    with("encode_number_precision", |args, shared| {
        set_integer(args, shared, PRECISION_MAX, |all| {
            &mut all.encode_number_precision
        })
    })?;
    with("encode_keep_buffer", |args, shared| {
        set_switch(args, shared, |all| &mut all.encode_keep_buffer)
    })?;
    with("encode_invalid_numbers", set_encode_invalid_numbers)?;
    with("decode_invalid_numbers", |args, shared| {
        set_switch(args, shared, |all| &mut all.decode_invalid_numbers)
    })?;

    let shared = Rc::clone(&settings);
    let own_next = next.clone();
    table.raw_set(
        "encode",
        function(lua, move |args| encode(args, shared.get(), &own_next))?,
    )?;
    let shared = Rc::clone(&settings);
    table.raw_set(
        "decode",
        function(lua, move |args| decode(args, shared.get()))?,
    )?;

    let fresh =
        move |args: &CallArgs<'_>| library(args.lua(), SharedSettings::default(), next.clone());
    table.raw_set("new", function(lua, fresh)?)?;
    table.raw_set("null", Value::NULL)?;
    table.raw_set("_NAME", NAME)?;
    table.raw_set("_VERSION", VERSION)?;
    Ok(table)
}

fn encode(args: &CallArgs<'_>, settings: CjsonSettings, next: &Function) -> Result<LuaString> {
    match args.get(1) {
        Some(value) if args.count() == 1 => {
            let text = JsonWriter::new(args, settings, next)
                .text_of(value)
                .map_err(|problem| problem.into_lua_error(args))?;
            args.lua().create_string(text)
        }
        _ => Err(args.bad(1, "expected 1 argument")),
    }
}

fn decode(args: &CallArgs<'_>, settings: CjsonSettings) -> Result<Value> {
    if args.count() != 1 {
        return Err(args.bad(1, "expected 1 argument"));
    }
    let text = args.string(1)?;
    let bytes = text.as_bytes();
    let fail = |error: JsonError| args.fail(&error.to_string());
    let depth_max = settings.decode_max_depth.min(DEPTH_MAX);
    let mut reader =
        JsonReader::new(&bytes, settings.decode_invalid_numbers, depth_max).map_err(fail)?;
    let mut builder = ValueBuilder {
        lua: args.lua(),
        open: Vec::new(),
        result: Value::Nil,
    };
    let mut steps = args.steps();
    loop {
        steps.step()?;
        match reader.next_event().map_err(fail)? {
            JsonEvent::Done => return Ok(builder.result),
            event => builder.handle_event(event, reader.text())?,
        }
    }
}

/// An array or object that is being decoded, with the place of its next value.
enum OpenTable {
    Array(Table, i64),
    Object(Table, Value),
}

/// Builds Lua values from the reader's events.
struct ValueBuilder<'a> {
    lua: &'a Lua,
    open: Vec<OpenTable>,
    result: Value,
}

impl ValueBuilder<'_> {
    fn handle_event(&mut self, event: JsonEvent, text: &[u8]) -> Result<()> {
        match event {
            JsonEvent::Null => self.put(Value::NULL),
            JsonEvent::Boolean(is_true) => self.put(Value::Boolean(is_true)),
            JsonEvent::Number(number) => self.put(Value::Number(number)),
            JsonEvent::Text => self.put(Value::String(self.lua.create_string(text)?)),
            JsonEvent::Key => {
                let name = Value::String(self.lua.create_string(text)?);
                if let Some(OpenTable::Object(_, key)) = self.open.last_mut() {
                    *key = name;
                }
                Ok(())
            }
            JsonEvent::Array => {
                let table = self.lua.create_table()?;
                self.put(Value::Table(table.clone()))?;
                self.open.push(OpenTable::Array(table, 0));
                Ok(())
            }
            JsonEvent::Object => {
                let table = self.lua.create_table()?;
                self.put(Value::Table(table.clone()))?;
                self.open.push(OpenTable::Object(table, Value::Nil));
                Ok(())
            }
            JsonEvent::End | JsonEvent::Done => {
                self.open.pop();
                Ok(())
            }
        }
    }

    fn put(&mut self, value: Value) -> Result<()> {
        match self.open.last_mut() {
            None => {
                self.result = value;
                Ok(())
            }
            Some(OpenTable::Array(table, length)) => {
                *length += 1;
                table.raw_set(*length, value)
            }
            Some(OpenTable::Object(table, key)) => table.raw_set(std::mem::take(key), value),
        }
    }
}

// ---- settings ----

fn check_argument_count(args: &CallArgs<'_>, count: usize) -> Result<()> {
    if args.count() > count {
        Err(args.bad(count + 1, "found too many arguments"))
    } else {
        Ok(())
    }
}

/// An integer option between `least` and `most`; `None` for nil.
fn integer_option(
    args: &CallArgs<'_>,
    position: usize,
    least: i64,
    most: i64,
) -> Result<Option<i32>> {
    if args.is_nil(position) {
        return Ok(None);
    }
    // As in C, only the lowest 32 bits count, and the error names the first argument.
    let value = args.integer(position)? as i32;
    if (least..=most).contains(&i64::from(value)) {
        return Ok(Some(value));
    }
    Err(args.bad(1, &format!("expected integer between {least} and {most}")))
}

/// The index in `names` of an option; `None` for nil. Booleans count as 0 and 1.
fn named_option(args: &CallArgs<'_>, position: usize, names: &[&str]) -> Result<Option<usize>> {
    match args.get(position) {
        None | Some(Value::Nil) => Ok(None),
        Some(Value::Boolean(is_on)) => Ok(Some(usize::from(*is_on))),
        Some(_) => {
            let name = args.string(position)?;
            let found = names
                .iter()
                .position(|known| name.as_bytes() == known.as_bytes());
            let unknown = || {
                args.bad(
                    position,
                    &format!("invalid option '{}'", name.to_string_lossy()),
                )
            };
            found.map(Some).ok_or_else(unknown)
        }
    }
}

fn set_sparse_array(args: &CallArgs<'_>, shared: &Cell<CjsonSettings>) -> Result<MultiValue> {
    check_argument_count(args, 3)?;
    let mut settings = shared.get();

    if let Some(choice) = named_option(args, 1, &["off", "on"])? {
        settings.encode_sparse_convert = choice == 1;
        shared.set(settings);
    }
    if let Some(ratio) = integer_option(args, 2, 0, INT_MAX)? {
        settings.encode_sparse_ratio = ratio;
        shared.set(settings);
    }
    if let Some(safe) = integer_option(args, 3, 0, INT_MAX)? {
        settings.encode_sparse_safe = safe;
        shared.set(settings);
    }

    let CjsonSettings {
        encode_sparse_convert,
        encode_sparse_ratio,
        encode_sparse_safe,
        ..
    } = settings;
    (
        encode_sparse_convert,
        encode_sparse_ratio,
        encode_sparse_safe,
    )
        .into_lua_multi(args.lua())
}

/// Sets an integer setting between 1 and `most` if an argument is given. Returns the setting.
fn set_integer(
    args: &CallArgs<'_>,
    shared: &Cell<CjsonSettings>,
    most: i64,
    field: fn(&mut CjsonSettings) -> &mut usize,
) -> Result<MultiValue> {
    check_argument_count(args, 1)?;
    let mut settings = shared.get();
    if let Some(value) = integer_option(args, 1, 1, most)? {
        *field(&mut settings) = value.unsigned_abs() as usize;
        shared.set(settings);
    }
    (*field(&mut settings)).into_lua_multi(args.lua())
}

/// Sets an on/off setting if an argument is given. Returns the setting.
fn set_switch(
    args: &CallArgs<'_>,
    shared: &Cell<CjsonSettings>,
    field: fn(&mut CjsonSettings) -> &mut bool,
) -> Result<MultiValue> {
    check_argument_count(args, 1)?;
    let mut settings = shared.get();
    if let Some(choice) = named_option(args, 1, &["off", "on"])? {
        *field(&mut settings) = choice == 1;
        shared.set(settings);
    }
    (*field(&mut settings)).into_lua_multi(args.lua())
}

fn set_encode_invalid_numbers(
    args: &CallArgs<'_>,
    shared: &Cell<CjsonSettings>,
) -> Result<MultiValue> {
    check_argument_count(args, 1)?;
    let mut settings = shared.get();
    if let Some(choice) = named_option(args, 1, &["off", "on", "null"])? {
        settings.encode_invalid_numbers = match choice {
            0 => InvalidNumbers::Reject,
            1 => InvalidNumbers::Accept,
            _ => InvalidNumbers::Null,
        };
        shared.set(settings);
    }
    match settings.encode_invalid_numbers {
        InvalidNumbers::Reject => false.into_lua_multi(args.lua()),
        InvalidNumbers::Accept => true.into_lua_multi(args.lua()),
        InvalidNumbers::Null => "null".into_lua_multi(args.lua()),
    }
}
