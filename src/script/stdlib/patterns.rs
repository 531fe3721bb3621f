//! `find`, `match`, `gmatch` and `gsub` of `string`. Lua's own recurse without a limit, and cannot
//! be interrupted.

use super::OUTPUT_FIRST_BYTES;
use super::lua_pattern::{self, Capture, Match, MatchError, Matcher};
use crate::convert::number_format::NumberText;
use crate::lua::{Error, Functions, Result, Stack, Value};

/// The upvalues of these functions: the error handler, and a Lua function that returns `t[key]`.
const HANDLER: u8 = 0;
const INDEX: u8 = 1;

pub(super) const FUNCTIONS: &Functions = &[
    ("find", |stack| search(stack, true)),
    ("match", |stack| search(stack, false)),
    ("gmatch", match_all),
    ("gfind", match_all),
    ("gsub", substitute),
];

/// The upvalues of the iterator of `gmatch`.
const SUBJECT: u8 = 0;
const PATTERN: u8 = 1;
const FROM: u8 = 2;

/// The argument of `gsub` that has the replacement.
const REPLACEMENT: usize = 3;

/// Turns an error of the matcher into one of the script.
#[inline]
fn or_raise<T>(stack: &mut Stack<'_>, outcome: std::result::Result<T, MatchError>) -> Result<T> {
    outcome.map_err(|error| match error {
        MatchError::Malformed(why) => stack.fail(why),
        MatchError::Stopped => Error::Stopped,
    })
}

fn push_capture(
    stack: &mut Stack<'_>,
    matcher: &Matcher<'_>,
    index: usize,
    found: Match,
) -> Result {
    match or_raise(stack, matcher.capture(index, found))? {
        Capture::Text(start, end) => stack.push_string(&matcher.subject()[start..end]),
        Capture::Position(at) | Capture::Open(at) => stack.push_number((at + 1) as f64),
    }
}

/// Pushes the captures, or the whole match if there are none. Returns their number.
fn push_captures(stack: &mut Stack<'_>, matcher: &Matcher<'_>, found: Match) -> Result<usize> {
    let count = matcher.captures().max(1);
    for index in 0..count {
        push_capture(stack, matcher, index, found)?;
    }
    Ok(count)
}

fn push_bounds(stack: &mut Stack<'_>, start: usize, end: usize) -> Result {
    stack.push_number((start + 1) as f64)?;
    stack.push_number(end as f64)
}

/// `string.find` and `string.match`.
fn search(stack: &mut Stack<'_>, is_find: bool) -> Result {
    let subject = stack.string(1)?;
    let pattern = stack.string(2)?;
    let from = match stack.is_nil(3) {
        true => 1,
        false => stack.clamped_integer(3)?,
    };
    let from = if from < 0 {
        from + subject.len() as i64 + 1
    } else {
        from
    };
    let from = (from.max(1) as usize - 1).min(subject.len());

    let is_plain = stack.argument(4).is_some_and(Value::is_true);
    if is_find && (is_plain || lua_pattern::is_literal(pattern)) {
        return match memchr::memmem::find(&subject[from..], pattern) {
            Some(at) => push_bounds(stack, from + at, from + at + pattern.len()),
            None => stack.push_nil(),
        };
    }

    let mut matcher = Matcher::new(subject, pattern, true, stack.context());
    let Some(found) = or_raise(stack, matcher.find(from))? else {
        return stack.push_nil();
    };

    if is_find {
        push_bounds(stack, found.start, found.end)?;
    }
    if !is_find || matcher.captures() > 0 {
        push_captures(stack, &matcher, found)?;
    }
    Ok(())
}

/// `string.gmatch`.
fn match_all(stack: &mut Stack<'_>) -> Result {
    stack.string(1)?;
    stack.string(2)?;
    stack.push_number(0.0)?;
    stack.pin();
    stack.push_function(next_match, &[1, 2, stack.top()])
}

fn next_match(stack: &mut Stack<'_>) -> Result {
    let subject = stack.push_upvalue(SUBJECT)?;
    let pattern = stack.push_upvalue(PATTERN)?;
    let from = stack.push_upvalue(FROM)?;
    stack.pin();
    let subject = stack.string(subject)?;
    let pattern = stack.string(pattern)?;
    let from = stack.number(from)? as usize;

    let mut matcher = Matcher::new(subject, pattern, false, stack.context());
    let Some(found) = or_raise(stack, matcher.find(from))? else {
        return Ok(());
    };

    stack.push_number(found.next_start() as f64)?;
    stack.set_upvalue(FROM);
    push_captures(stack, &matcher, found).map(drop)
}

/// `string.gsub`.
fn substitute(stack: &mut Stack<'_>) -> Result {
    let subject = stack.string(1)?;
    let pattern = stack.string(2)?;
    let mut replaced_max = match stack.is_nil(4) {
        true => i64::MAX,
        false => stack.clamped_integer(4)?,
    };
    if pattern.starts_with(b"^") {
        replaced_max = replaced_max.min(1);
    }

    let template = stack.coerce_string(REPLACEMENT)?;
    let is_lookup = matches!(
        stack.argument(REPLACEMENT),
        Some(Value::Function | Value::Table)
    );
    if template.is_none() && !is_lookup {
        return Err(stack.bad(REPLACEMENT, "string/function/table expected"));
    }

    let mut result = Substitution {
        matcher: Matcher::new(subject, pattern, true, stack.context()),
        bytes: Vec::with_capacity(OUTPUT_FIRST_BYTES),
    };
    let mut replaced = 0;
    let mut copied = 0;
    let mut from = 0;
    while replaced < replaced_max
        && let Some(found) = or_raise(stack, result.matcher.find(from))?
    {
        result.append(stack, &subject[copied..found.start])?;
        match template {
            Some(template) => result.expand(stack, template, found)?,
            None => result.look_up(stack, found)?,
        }
        replaced += 1;
        copied = found.end;
        from = found.next_start();
    }

    // An unchanged subject needs no room.
    if replaced == 0 {
        stack.push_copy(1)?;
    } else {
        result.append(stack, &subject[copied..])?;
        stack.push_string(result.bytes)?;
    }
    stack.push_number(replaced as f64)
}

/// The result of a `string.gsub` so far.
struct Substitution<'a> {
    matcher: Matcher<'a>,
    bytes: Vec<u8>,
}

impl Substitution<'_> {
    #[inline]
    fn append(&mut self, stack: &Stack<'_>, part: &[u8]) -> Result {
        if self.bytes.len() + part.len() > stack.context().heap.room_bytes() {
            return Err(Error::OutOfMemory);
        }
        self.bytes.extend_from_slice(part);
        Ok(())
    }

    /// Appends `template`, in which `%0` to `%9` stand for captures.
    fn expand(&mut self, stack: &mut Stack<'_>, template: &[u8], found: Match) -> Result {
        or_raise(stack, self.matcher.count_steps(template.len()))?;
        let subject = self.matcher.subject();

        let mut rest = template;
        while let Some(at) = rest.iter().position(|byte| *byte == b'%') {
            self.append(stack, &rest[..at])?;
            // C reads the terminating NUL if nothing follows.
            match rest.get(at + 1).copied().unwrap_or(0) {
                b'0' => self.append(stack, &subject[found.start..found.end])?,
                digit @ b'1'..=b'9' => {
                    let capture = self.matcher.capture(usize::from(digit - b'1'), found);
                    match or_raise(stack, capture)? {
                        Capture::Text(start, end) => self.append(stack, &subject[start..end])?,
                        Capture::Position(at) | Capture::Open(at) => {
                            self.append(stack, NumberText::of((at + 1) as f64).as_ref())?;
                        }
                    }
                }
                other => self.append(stack, &[other])?,
            }
            rest = rest.get(at + 2..).unwrap_or_default();
        }
        self.append(stack, rest)
    }

    /// Appends what the replacement function returns for a match, or what the table has for it.
    fn look_up(&mut self, stack: &mut Stack<'_>, found: Match) -> Result {
        stack.context().count_steps(1)?;
        let handler = stack.push_upvalue(HANDLER)?;
        let arguments = if stack.get(REPLACEMENT) == Value::Function {
            stack.push_copy(REPLACEMENT)?;
            push_captures(stack, &self.matcher, found)?
        } else {
            stack.push_upvalue(INDEX)?;
            stack.push_copy(REPLACEMENT)?;
            push_capture(stack, &self.matcher, 0, found)?;
            2
        };

        // Calls may nest, and their results together must stay within the limit.
        let heap = &stack.context().heap;
        heap.with_buffer_counted(self.bytes.len(), || stack.call(arguments, handler))?;

        match stack.last() {
            Value::Nil | Value::Boolean(false) => {
                self.append(stack, &self.matcher.subject()[found.start..found.end])?;
            }
            Value::String(text) => self.append(stack, text)?,
            Value::Number(number) => self.append(stack, NumberText::of(number).as_ref())?,
            other => {
                let kind = other.type_name();
                return Err(stack.fail(format!("invalid replacement value (a {kind})")));
            }
        }
        stack.pop(2);
        Ok(())
    }
}
