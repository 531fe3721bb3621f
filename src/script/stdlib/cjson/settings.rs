//! The settings of `cjson`, and the functions that change them.
//!
//! Settings belong to a library table: the global one, or one that a script created with
//! `cjson.new`. Its functions share a table as their upvalue. That is empty for the defaults, and
//! has a number for each setting otherwise. In Redis, changes to the global settings affect later
//! scripts; here the engine [undoes them](reset_settings).

use crate::lua::{Anchor, Functions, Result, Stack, Value};

/// Most significant digits for `encode_number_precision`.
const PRECISION_MAX: i32 = 14;
/// The choices of a switch. Only `encode_invalid_numbers` has the third.
const CHOICES: [&str; 3] = ["off", "on", "null"];

#[derive(Clone, Copy)]
pub(super) enum Setting {
    SparseConvert,
    SparseRatio,
    SparseSafe,
    EncodeMaxDepth,
    DecodeMaxDepth,
    NumberPrecision,
    /// Only reported back to scripts: no buffer outlives a call.
    KeepBuffer,
    /// One of [`CHOICES`], for NaN and infinities, which JSON lacks.
    EncodeInvalidNumbers,
    DecodeInvalidNumbers,
}

/// The value of each [`Setting`], in the order of its variants.
#[derive(Clone, Copy)]
pub(super) struct Settings([i32; 9]);

const DEFAULTS: Settings = Settings([0, 2, 10, 1000, 1000, PRECISION_MAX, 1, 0, 1]);

/// What a function takes for a setting.
#[derive(Clone, Copy)]
enum Range {
    /// The first so many of [`CHOICES`].
    Choices(usize),
    Integers(i32, i32),
}

const SWITCH: Range = Range::Choices(2);
const COUNT: Range = Range::Integers(0, i32::MAX);
const DEPTH: Range = Range::Integers(1, i32::MAX);

pub(super) const FUNCTIONS: &Functions = &[
    ("encode_sparse_array", |stack| {
        let settings = [
            (Setting::SparseConvert, SWITCH),
            (Setting::SparseRatio, COUNT),
            (Setting::SparseSafe, COUNT),
        ];
        change(stack, &settings)
    }),
    ("encode_max_depth", |stack| {
        change(stack, &[(Setting::EncodeMaxDepth, DEPTH)])
    }),
    ("decode_max_depth", |stack| {
        change(stack, &[(Setting::DecodeMaxDepth, DEPTH)])
    }),
    ("encode_number_precision", |stack| {
        let range = Range::Integers(1, PRECISION_MAX);
        change(stack, &[(Setting::NumberPrecision, range)])
    }),
    ("encode_keep_buffer", |stack| {
        change(stack, &[(Setting::KeepBuffer, SWITCH)])
    }),
    ("encode_invalid_numbers", |stack| {
        change(stack, &[(Setting::EncodeInvalidNumbers, Range::Choices(3))])
    }),
    ("decode_invalid_numbers", |stack| {
        change(stack, &[(Setting::DecodeInvalidNumbers, SWITCH)])
    }),
];

impl Settings {
    /// The settings of the running function's library table.
    pub(super) fn load(stack: &mut Stack<'_>) -> Result<Self> {
        let mut settings = DEFAULTS;
        let table = stack.push_upvalue(0)?;
        for (at, setting) in (1..).zip(&mut settings.0) {
            stack.push_element(table, at)?;
            let Value::Number(number) = stack.last() else {
                break;
            };
            *setting = number as i32;
        }
        stack.truncate(table - 1);
        Ok(settings)
    }

    fn store(self, stack: &mut Stack<'_>) -> Result {
        stack.context().bridge.has_cjson_settings.set(true);
        let table = stack.push_upvalue(0)?;
        // The first element comes last, so that a lack of memory leaves no older numbers in force.
        for (at, setting) in self.0.into_iter().enumerate().rev() {
            stack.push_number(setting.into())?;
            stack.set_element(table, at as i32 + 1)?;
        }
        stack.pop(1);
        Ok(())
    }

    pub(super) fn number(self, setting: Setting) -> usize {
        self.0[setting as usize] as usize
    }

    pub(super) fn is_on(self, setting: Setting) -> bool {
        self.number(setting) == 1
    }
}

/// Restores the defaults in a table of settings.
pub(crate) fn reset_settings(stack: &mut Stack<'_>, settings: Anchor) -> Result {
    let table = stack.push_anchored(settings)?;
    stack.push_nil()?;
    stack.set_element(table, 1)?;
    stack.pop(1);
    Ok(())
}

/// Sets each setting for which there is an argument, and returns them all.
fn change(stack: &mut Stack<'_>, changeable: &[(Setting, Range)]) -> Result {
    if stack.argument_count() > changeable.len() {
        return Err(stack.bad(changeable.len() + 1, "found too many arguments"));
    }

    let mut settings = Settings::load(stack)?;
    for (position, (setting, range)) in (1..).zip(changeable) {
        if !stack.is_nil(position) {
            settings.0[*setting as usize] = read_argument(stack, position, *range)?;
            settings.store(stack)?;
        }

        match (range, settings.number(*setting)) {
            (Range::Integers(..), number) => stack.push_number(number as f64)?,
            (Range::Choices(_), choice @ ..=1) => stack.push_boolean(choice == 1)?,
            (Range::Choices(_), choice) => stack.push_string(CHOICES[choice])?,
        }
    }
    Ok(())
}

fn read_argument(stack: &mut Stack<'_>, position: usize, range: Range) -> Result<i32> {
    match (range, stack.argument(position)) {
        (Range::Choices(_), Some(Value::Boolean(is_on))) => Ok(is_on.into()),
        (Range::Choices(count), _) => {
            let name = stack.string(position)?;
            let choice = (0..)
                .zip(&CHOICES[..count])
                .find(|(_, known)| name == known.as_bytes());
            choice.map(|(at, _)| at).ok_or_else(|| {
                let name = String::from_utf8_lossy(name);
                stack.bad(position, &format!("invalid option '{name}'"))
            })
        }
        (Range::Integers(least, most), _) => {
            // As in C, only the lowest 32 bits count, and the error names the first argument.
            let value = stack.integer(position)? as i32;
            if !(least..=most).contains(&value) {
                return Err(stack.bad(1, &format!("expected integer between {least} and {most}")));
            }
            Ok(value)
        }
    }
}
