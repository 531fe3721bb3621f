//! `cjson`: JSON with the results, settings and errors of lua-cjson 2.1.0, as in Redis.

mod read;
mod settings;
mod write;

use smallvec::SmallVec;

use self::read::{JsonEvent, JsonReader};
pub(crate) use self::settings::reset_settings;
use self::settings::{Setting, Settings};
use super::DEPTH_MAX;
use crate::lua::{Functions, Result, Stack};

const NAME: &str = "cjson";
const VERSION: &str = "2.1.0";

const FUNCTIONS: &Functions = &[
    ("encode", encode),
    ("decode", decode),
    ("new", |stack| {
        let settings = stack.push_table(1, 0)?;
        stack.pin();
        open(stack, settings)
    }),
];

/// Pushes a library table. `settings` is the slot of the empty table that will hold its settings.
pub(crate) fn open(stack: &mut Stack<'_>, settings: usize) -> Result {
    let table = stack.push_table(0, 0)?;
    stack.set_functions(table, settings::FUNCTIONS, &[settings])?;
    stack.set_functions(table, FUNCTIONS, &[settings])?;

    stack.set_field(table, "null", Stack::push_null)?;
    stack.set_field(table, "_NAME", |stack| stack.push_string(NAME))?;
    stack.set_field(table, "_VERSION", |stack| stack.push_string(VERSION))
}

/// The position of the first special byte. Whole blocks are tested without a branch, which lets the
/// compiler use vector instructions.
#[inline]
fn find_byte(text: &[u8], is_special: impl Fn(u8) -> bool) -> Option<usize> {
    const BLOCK_BYTES: usize = 16;
    let is_plain = |block: &&[u8; BLOCK_BYTES]| {
        !block
            .iter()
            .fold(false, |found, byte| found | is_special(*byte))
    };
    let skipped = text.as_chunks().0.iter().take_while(is_plain).count() * BLOCK_BYTES;
    let at = text[skipped..].iter().position(|byte| is_special(*byte))?;
    Some(skipped + at)
}

fn check_one_argument(stack: &mut Stack<'_>) -> Result {
    if stack.argument_count() != 1 {
        return Err(stack.bad(1, "expected 1 argument"));
    }
    Ok(())
}

fn encode(stack: &mut Stack<'_>) -> Result {
    check_one_argument(stack)?;
    let settings = Settings::load(stack)?;

    stack.push_copy(1)?;
    let text = write::pop_as_json(stack, settings)?;
    stack.push_string(text)
}

/// An array or object that is being decoded. The key of an object's next value lies above it.
struct DecodedTable {
    table: usize,
    /// The elements so far; `None` for an object.
    length: Option<i32>,
}

fn decode(stack: &mut Stack<'_>) -> Result {
    check_one_argument(stack)?;
    let text = stack.string(1)?;
    let settings = Settings::load(stack)?;
    let depth_max = settings.number(Setting::DecodeMaxDepth).min(DEPTH_MAX);
    let allows_invalid = settings.is_on(Setting::DecodeInvalidNumbers);
    let mut reader = JsonReader::new(text, allows_invalid, depth_max)
        .map_err(|error| stack.fail(error.to_string()))?;

    let mut open: SmallVec<DecodedTable, 8> = SmallVec::new();
    loop {
        stack.context().count_steps(1)?;
        let event = reader.next_event();
        match event.map_err(|error| stack.fail(error.to_string()))? {
            JsonEvent::Null => stack.push_null()?,
            JsonEvent::Boolean(is_true) => stack.push_boolean(is_true)?,
            JsonEvent::Number(number) => stack.push_number(number)?,
            JsonEvent::Text => stack.push_string(reader.text())?,
            JsonEvent::End => drop(open.pop()),
            JsonEvent::Done => return Ok(()),
            JsonEvent::Key => {
                stack.push_string(reader.text())?;
                continue;
            }
            event @ (JsonEvent::Array | JsonEvent::Object) => {
                // The table grows as in Redis, because its size decides the order of its keys.
                let table = stack.push_table(0, 0)?;
                let length = (event == JsonEvent::Array).then_some(0);
                open.push(DecodedTable { table, length });
                continue;
            }
        }

        match open.last_mut() {
            Some(DecodedTable {
                table,
                length: Some(length),
            }) => {
                *length = length.wrapping_add(1);
                stack.set_element(*table, *length)?;
            }
            Some(object) => stack.set(object.table)?,
            None => {}
        }
    }
}
