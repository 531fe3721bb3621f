//! Replacements for functions of Lua's `string` whose C code may run long or allocate much without
//! a chance for the hook to interrupt it.

use std::rc::Rc;

use mlua::{Error, Function, IntoLuaMulti, Lua, LuaString, Table, Value, Variadic};

use crate::callback;
use crate::failure::{self, RaisedError};
use crate::host_bridge::HostBridge;
use crate::sandbox::{integer, string};
use crate::stdlib::lua_pattern::{self, Capture, Match, MatchError, Matcher};

/// Adds `rep`, `find` and `match` to the table `strings`. Adds to `hidden` the functions from which
/// the prelude builds `gmatch` and `gsub`. Those keep their state in Lua, where the memory limit
/// counts it.
///
/// # Errors
/// Out of memory.
pub(crate) fn add(
    lua: &Lua,
    bridge: &Rc<HostBridge>,
    strings: &Table,
    hidden: &Table,
) -> Result<(), Error> {
    strings.raw_set("rep", with_bridge(lua, bridge, repeat)?)?;
    for (name, find) in [("find", true), ("match", false)] {
        let function = with_bridge(lua, bridge, move |lua, bridge, args| {
            search(lua, bridge, args, find)
        })?;
        strings.raw_set(name, function)?;
    }

    hidden.raw_set("gsub_text", with_bridge(lua, bridge, substitute_text)?)?;
    hidden.raw_set("next_match", with_bridge(lua, bridge, next_match)?)?;
    let gsub_arguments = callback::create(lua, |lua, args: Variadic<Value>| {
        let GsubArguments {
            subject,
            pattern,
            replaced_max,
        } = GsubArguments::parse(lua, &args)?;
        Ok((subject, pattern, replaced_max))
    })?;
    hidden.raw_set("gsub_arguments", gsub_arguments)?;
    let gmatch_arguments = callback::create(lua, |lua, args: Variadic<Value>| {
        Ok((
            string(lua, &args, 0, "gmatch")?,
            string(lua, &args, 1, "gmatch")?,
        ))
    })?;
    hidden.raw_set("gmatch_arguments", gmatch_arguments)
}

fn with_bridge<R: IntoLuaMulti>(
    lua: &Lua,
    bridge: &Rc<HostBridge>,
    body: impl Fn(&Lua, &Rc<HostBridge>, &[Value]) -> Result<R, Error> + 'static,
) -> Result<Function, Error> {
    let bridge = Rc::clone(bridge);
    callback::create(lua, move |lua, args: Variadic<Value>| {
        body(lua, &bridge, &args)
    })
}

/// `string.rep`.
fn repeat(lua: &Lua, bridge: &Rc<HostBridge>, args: &[Value]) -> Result<LuaString, Error> {
    let text = string(lua, args, 0, "rep")?.as_bytes();
    let times = integer(lua, args, 1, "rep", None)?.max(0) as usize;
    if text.len().saturating_mul(times) > bridge.room_bytes(lua) {
        return Err(failure::out_of_memory());
    }
    lua.create_string(text.repeat(if text.is_empty() { 0 } else { times }))
}

/// Runs `with` on a matcher that regularly checks whether the script must end.
fn matching<R>(
    lua: &Lua,
    bridge: &Rc<HostBridge>,
    subject: &[u8],
    pattern: &[u8],
    anchors: bool,
    with: impl FnOnce(&mut Matcher<'_>) -> Result<R, MatchError>,
) -> Result<R, Error> {
    let mut stopped = None;
    let mut keep_going = || match bridge.checkpoint(lua) {
        Ok(()) => true,
        Err(error) => {
            stopped = Some(error);
            false
        }
    };
    let outcome = with(&mut Matcher::new(
        subject,
        pattern,
        anchors,
        &mut keep_going,
    ));
    outcome.map_err(|error| stopped.unwrap_or_else(|| malformed(lua, error)))
}

fn malformed(lua: &Lua, error: MatchError) -> Error {
    match error {
        MatchError::Malformed(why) => RaisedError::at_caller(lua, why),
        MatchError::Stopped => RaisedError::at_caller(lua, "pattern too complex"),
    }
}

/// The captures of a match, each of which may be invalid. With `whole`, a match without captures
/// counts as one.
fn captures_of(matcher: &Matcher<'_>, found: Match, whole: bool) -> Captures {
    let count = if matcher.captures() == 0 && whole {
        1
    } else {
        matcher.captures()
    };
    (0..count)
        .map(|index| matcher.capture(index, found))
        .collect()
}

type Captures = Vec<Result<Capture, MatchError>>;

fn capture_value(
    lua: &Lua,
    subject: &[u8],
    capture: Result<Capture, MatchError>,
) -> Result<Value, Error> {
    match capture.map_err(|error| malformed(lua, error))? {
        Capture::Text(start, end) => lua.create_string(&subject[start..end]).map(Value::String),
        Capture::Position(at) | Capture::Open(at) => Ok(Value::Number((at + 1) as f64)),
    }
}

/// `string.find` and `string.match`.
fn search(
    lua: &Lua,
    bridge: &Rc<HostBridge>,
    args: &[Value],
    find: bool,
) -> Result<Variadic<Value>, Error> {
    let function = if find { "find" } else { "match" };
    let subject = string(lua, args, 0, function)?.as_bytes();
    let pattern = string(lua, args, 1, function)?.as_bytes();
    let from = integer(lua, args, 2, function, Some(1))?;
    let from = if from < 0 {
        from + subject.len() as i64 + 1
    } else {
        from
    };
    let from = (from.max(1) as usize - 1).min(subject.len());

    let is_literal =
        matches!(args.get(3), Some(value) if !matches!(value, Value::Nil | Value::Boolean(false)));
    let position = |at: usize| Value::Number(at as f64);
    if find && (is_literal || lua_pattern::is_literal(&pattern)) {
        return Ok(match memchr::memmem::find(&subject[from..], &pattern) {
            Some(at) => {
                Variadic::from_iter([position(from + at + 1), position(from + at + pattern.len())])
            }
            None => Variadic::from_iter([Value::Nil]),
        });
    }

    let found = matching(lua, bridge, &subject, &pattern, true, |matcher| {
        let Some(found) = matcher.find(from)? else {
            return Ok(None);
        };
        Ok(Some((found, captures_of(matcher, found, !find))))
    })?;
    let Some((found, captures)) = found else {
        return Ok(Variadic::from_iter([Value::Nil]));
    };

    let mut values = Vec::new();
    if find {
        values.extend([position(found.start + 1), position(found.end)]);
    }
    for capture in captures {
        values.push(capture_value(lua, &subject, capture)?);
    }
    Ok(Variadic::from(values))
}

/// `(subject, pattern, from, anchors)`: the start of the first match at `from` or later, its end,
/// and its captures. Positions count from 0. With `anchors`, a leading `^` ties the match to
/// `from`. Returns nothing without a match.
fn next_match(
    lua: &Lua,
    bridge: &Rc<HostBridge>,
    args: &[Value],
) -> Result<Variadic<Value>, Error> {
    let subject = string(lua, args, 0, "match")?.as_bytes();
    let pattern = string(lua, args, 1, "match")?.as_bytes();
    let from = integer(lua, args, 2, "match", None)? as usize;
    let anchors = args.get(3) == Some(&Value::Boolean(true));

    let found = matching(lua, bridge, &subject, &pattern, anchors, |matcher| {
        Ok(matcher
            .find(from)?
            .map(|found| (found, captures_of(matcher, found, true))))
    })?;
    let Some((found, captures)) = found else {
        return Ok(Variadic::new());
    };

    let bounds = [found.start, found.end].map(|at| Ok(Value::Number(at as f64)));
    bounds
        .into_iter()
        .chain(
            captures
                .into_iter()
                .map(|one| capture_value(lua, &subject, one)),
        )
        .collect()
}

/// The arguments of `string.gsub`, without the replacement.
struct GsubArguments {
    subject: LuaString,
    pattern: LuaString,
    /// At most 1 for a pattern that starts with `^`.
    replaced_max: i64,
}

impl GsubArguments {
    fn parse(lua: &Lua, args: &[Value]) -> Result<Self, Error> {
        let subject = string(lua, args, 0, "gsub")?;
        let pattern = string(lua, args, 1, "gsub")?;
        let wanted = integer(lua, args, 3, "gsub", Some(i64::MAX))?;
        let replaced_max = if pattern.as_bytes().starts_with(b"^") {
            wanted.min(1)
        } else {
            wanted
        };
        Ok(Self {
            subject,
            pattern,
            replaced_max,
        })
    }
}

/// `string.gsub` with a replacement text: `(subject, pattern, text, count)`.
fn substitute_text(
    lua: &Lua,
    bridge: &Rc<HostBridge>,
    args: &[Value],
) -> Result<(LuaString, i64), Error> {
    let GsubArguments {
        subject,
        pattern,
        replaced_max,
    } = GsubArguments::parse(lua, args)?;
    if !matches!(
        args.get(2),
        Some(Value::String(_) | Value::Integer(_) | Value::Number(_))
    ) {
        return Err(RaisedError::bad_argument(
            lua,
            3,
            "gsub",
            "string/function/table expected",
        ));
    }
    let text = string(lua, args, 2, "gsub")?.as_bytes();
    let subject = subject.as_bytes();

    let mut result = Substitution {
        subject: &subject,
        bytes: Vec::new(),
        max_bytes: bridge.room_bytes(lua),
    };
    let mut replaced = 0;
    let mut copied = 0;
    matching(
        lua,
        bridge,
        &subject,
        &pattern.as_bytes(),
        true,
        |matcher| {
            let mut from = 0;
            while replaced < replaced_max && !result.is_too_long() {
                let Some(found) = matcher.find(from)? else {
                    break;
                };
                matcher.count_steps(text.len())?;
                result
                    .bytes
                    .extend_from_slice(&subject[copied..found.start]);
                result.expand(matcher, &text, found)?;
                replaced += 1;
                copied = found.end;
                // The search continues one byte behind an empty match.
                from = found.end.max(found.start + 1);
            }
            Ok(())
        },
    )?;

    result.bytes.extend_from_slice(&subject[copied..]);
    // An unchanged subject needs no room.
    if replaced > 0 && result.is_too_long() {
        return Err(failure::out_of_memory());
    }
    Ok((lua.create_string(result.bytes)?, replaced))
}

/// The result of a `string.gsub` so far.
struct Substitution<'a> {
    subject: &'a [u8],
    bytes: Vec<u8>,
    max_bytes: usize,
}

impl Substitution<'_> {
    fn is_too_long(&self) -> bool {
        self.bytes.len() > self.max_bytes
    }

    /// Appends `text`, in which `%0` to `%9` stand for captures. Ends early if the result gets too
    /// long.
    fn expand(
        &mut self,
        matcher: &Matcher<'_>,
        text: &[u8],
        found: Match,
    ) -> Result<(), MatchError> {
        let mut bytes = text.iter();
        while let Some(&byte) = bytes.next()
            && !self.is_too_long()
        {
            if byte != b'%' {
                self.bytes.push(byte);
                continue;
            }

            // C reads the terminating NUL if nothing follows.
            match bytes.next().copied().unwrap_or(0) {
                b'0' => self
                    .bytes
                    .extend_from_slice(&self.subject[found.start..found.end]),
                digit @ b'1'..=b'9' => match matcher.capture(usize::from(digit - b'1'), found)? {
                    Capture::Text(start, end) => {
                        self.bytes.extend_from_slice(&self.subject[start..end])
                    }
                    Capture::Position(at) | Capture::Open(at) => {
                        self.bytes
                            .extend_from_slice((at + 1).to_string().as_bytes());
                    }
                },
                other => self.bytes.push(other),
            }
        }
        Ok(())
    }
}
