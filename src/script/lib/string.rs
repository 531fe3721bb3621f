//! Replacements for functions of Lua's `string` whose C code may run long or allocate much without a chance
//! for the hook to interrupt it.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use mlua::{Error, Function, Lua, LuaString, Value, Variadic};

use crate::script::failure::RaisedError;
use crate::script::host_bridge::HostBridge;
use crate::script::lib::lua_pattern::{self, Capture, Match, MatchError, Matcher};
use crate::script::readonly_tables::type_name;
use crate::script::sandbox::{integer, string};

/// The replaced functions by name. `gsub` is not among them: the prelude builds it from [`substitute_text`]
/// and [`substitute`].
///
/// # Errors
/// Out of memory.
pub fn functions(lua: &Lua, bridge: &Rc<HostBridge>) -> Result<Vec<(&'static str, Function)>, Error> {
    let own = Rc::clone(bridge);
    let rep = lua.create_function(move |lua, args: Variadic<Value>| {
        let text = string(lua, &args, 0, "rep")?;
        let times = integer(lua, &args, 1, "rep", None)?.max(0) as usize;
        own.check_room(lua, text.len().saturating_mul(times))?;
        own.expect_string(lua, text.len() * times)?;
        lua.create_string(text.repeat(if text.is_empty() { 0 } else { times }))
    })?;
    let own = Rc::clone(bridge);
    let find = lua.create_function(move |lua, args: Variadic<Value>| search(lua, &own, &args, true))?;
    let own = Rc::clone(bridge);
    let matched = lua.create_function(move |lua, args: Variadic<Value>| search(lua, &own, &args, false))?;
    let own = Rc::clone(bridge);
    let gmatch = lua.create_function(move |lua, args: Variadic<Value>| gmatch_iterator(lua, &own, &args))?;
    Ok(vec![("rep", rep), ("find", find), ("match", matched), ("gfind", gmatch.clone()), ("gmatch", gmatch)])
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
    let outcome = with(&mut Matcher::new(subject, pattern, anchors, &mut keep_going));
    outcome.map_err(|error| stopped.unwrap_or_else(|| malformed(lua, error)))
}

fn malformed(lua: &Lua, error: MatchError) -> Error {
    match error {
        MatchError::Malformed(why) => RaisedError::at_caller(lua, why),
        MatchError::Stopped => RaisedError::at_caller(lua, "pattern too complex"),
    }
}

/// The captures of a match, each of which may be invalid. With `whole`, a match without captures counts as
/// one.
fn captures_of(matcher: &Matcher<'_>, found: Match, whole: bool) -> Captures {
    let count = if matcher.captures() == 0 && whole { 1 } else { matcher.captures() };
    (0..count).map(|index| matcher.capture(index, found)).collect()
}

type Captures = Vec<Result<Capture, MatchError>>;

fn capture_value(lua: &Lua, subject: &[u8], capture: Result<Capture, MatchError>) -> Result<Value, Error> {
    match capture.map_err(|error| malformed(lua, error))? {
        Capture::Text(start, end) => lua.create_string(&subject[start..end]).map(Value::String),
        Capture::Position(at) | Capture::Open(at) => Ok(Value::Number((at + 1) as f64)),
    }
}

/// `string.find` and `string.match`.
fn search(lua: &Lua, bridge: &Rc<HostBridge>, args: &[Value], find: bool) -> Result<Variadic<Value>, Error> {
    let function = if find { "find" } else { "match" };
    let subject = string(lua, args, 0, function)?;
    let pattern = string(lua, args, 1, function)?;
    let from = integer(lua, args, 2, function, Some(1))?;
    let from = if from < 0 { from + subject.len() as i64 + 1 } else { from };
    let from = (from.max(1) as usize - 1).min(subject.len());
    let is_plain = matches!(args.get(3), Some(value) if !matches!(value, Value::Nil | Value::Boolean(false)));
    let position = |at: usize| Value::Number(at as f64);
    if find && (is_plain || lua_pattern::is_plain(&pattern)) {
        return Ok(match memchr::memmem::find(&subject[from..], &pattern) {
            Some(at) => Variadic::from_iter([position(from + at + 1), position(from + at + pattern.len())]),
            None => Variadic::from_iter([Value::Nil]),
        });
    }
    let found = matching(lua, bridge, &subject, &pattern, true, |matcher| {
        let Some(found) = matcher.find(from)? else { return Ok(None) };
        Ok(Some((found, captures_of(matcher, found, !find))))
    })?;
    let Some((found, captures)) = found else { return Ok(Variadic::from_iter([Value::Nil])) };
    let mut values = Vec::new();
    if find {
        values.extend([position(found.start + 1), position(found.end)]);
    }
    for capture in captures {
        values.push(capture_value(lua, &subject, capture)?);
    }
    Ok(Variadic::from(values))
}

/// `string.gmatch`: returns an iterator over all matches.
fn gmatch_iterator(lua: &Lua, bridge: &Rc<HostBridge>, args: &[Value]) -> Result<Function, Error> {
    let subject = string_value(lua, args, 0, "gmatch")?;
    let pattern = string_value(lua, args, 1, "gmatch")?;
    let bridge = Rc::clone(bridge);
    let at = Cell::new(0);
    lua.create_function(move |lua, ()| {
        let subject = subject.as_bytes();
        let pattern = pattern.as_bytes();
        if at.get() > subject.len() {
            return Ok(Variadic::new());
        }
        let found = matching(lua, &bridge, &subject, &pattern, false, |matcher| {
            let Some(found) = matcher.find(at.get())? else { return Ok(None) };
            Ok(Some((found, captures_of(matcher, found, true))))
        })?;
        let Some((found, captures)) = found else {
            at.set(subject.len() + 1);
            return Ok(Variadic::new());
        };
        at.set(if found.end == found.start { found.end + 1 } else { found.end });
        captures.into_iter().map(|one| capture_value(lua, &subject, one)).collect::<Result<Variadic<_>, _>>()
    })
}

fn string_value(lua: &Lua, args: &[Value], index: usize, function: &str) -> Result<LuaString, Error> {
    let bytes = string(lua, args, index, function)?;
    lua.create_string(bytes)
}

/// A running `string.gsub`.
struct Substitution {
    subject: Vec<u8>,
    pattern: Vec<u8>,
    at: usize,
    /// Replacements that are still allowed.
    remaining: i64,
    replaced: usize,
    /// The match whose replacement is not known yet.
    pending: Option<Match>,
    result: Vec<u8>,
    ended: bool,
}

/// `string.gsub` with a replacement text: `(subject, pattern, text, count)`.
///
/// # Errors
/// Out of memory.
pub fn substitute_text(lua: &Lua, bridge: &Rc<HostBridge>) -> Result<Function, Error> {
    let bridge = Rc::clone(bridge);
    lua.create_function(move |lua, args: Variadic<Value>| {
        let mut substitution = begin_substitution(lua, &args)?;
        let text = match args.get(2) {
            Some(Value::String(_) | Value::Integer(_) | Value::Number(_)) => string(lua, &args, 2, "gsub")?,
            _ => return Err(RaisedError::bad_argument(lua, 3, "gsub", "string/function/table expected")),
        };
        while let Some(captures) = substitution.next(lua, &bridge)? {
            let Some(found) = substitution.pending.take() else { break };
            substitution.expand(lua, &text, found, &captures)?;
        }
        bridge.check_room(lua, substitution.result.len())?;
        Ok((lua.create_string(&substitution.result)?, substitution.replaced as f64))
    })
}

/// Starts a `string.gsub` whose replacements come from a function or table. Returns two functions: the first
/// takes the replacement of the last match and returns the next match's captures, the second returns the
/// result.
///
/// # Errors
/// Out of memory.
pub fn substitute(lua: &Lua, bridge: &Rc<HostBridge>) -> Result<Function, Error> {
    let bridge = Rc::clone(bridge);
    lua.create_function(move |lua, args: Variadic<Value>| {
        let substitution = Rc::new(RefCell::new(begin_substitution(lua, &args)?));
        let own = Rc::clone(&substitution);
        let bridge = Rc::clone(&bridge);
        let step = lua.create_function(move |lua, replacement: Value| {
            let mut substitution = own.borrow_mut();
            substitution.replace(lua, replacement)?;
            match substitution.next(lua, &bridge)? {
                Some(captures) => captures
                    .into_iter()
                    .map(|one| capture_value(lua, &substitution.subject, one))
                    .collect::<Result<Variadic<_>, _>>(),
                None => Ok(Variadic::new()),
            }
        })?;
        let finish = lua.create_function(move |lua, ()| {
            let substitution = substitution.borrow();
            Ok((lua.create_string(&substitution.result)?, substitution.replaced as f64))
        })?;
        Ok((step, finish))
    })
}

fn begin_substitution(lua: &Lua, args: &[Value]) -> Result<Substitution, Error> {
    let subject = string(lua, args, 0, "gsub")?;
    let pattern = string(lua, args, 1, "gsub")?;
    let left = integer(lua, args, 3, "gsub", Some(subject.len() as i64 + 1))?;
    Ok(Substitution {
        subject,
        pattern,
        at: 0,
        remaining: left,
        replaced: 0,
        pending: None,
        result: Vec::new(),
        ended: false,
    })
}

impl Substitution {
    /// Finds the next match and copies the text before it. Returns its captures.
    fn next(&mut self, lua: &Lua, bridge: &Rc<HostBridge>) -> Result<Option<Captures>, Error> {
        bridge.check_room(lua, self.result.len())?;
        if self.ended || self.remaining <= 0 {
            self.end();
            return Ok(None);
        }
        let at = &mut self.at;
        let result = &mut self.result;
        let found = matching(lua, bridge, &self.subject, &self.pattern, true, |matcher| {
            loop {
                if let Some(end) = matcher.match_at(*at)? {
                    let found = Match { start: *at, end };
                    return Ok(Some((found, captures_of(matcher, found, true), matcher.is_anchored())));
                }
                match self.subject.get(*at) {
                    Some(byte) if !matcher.is_anchored() => result.push(*byte),
                    _ => return Ok(None),
                }
                *at += 1;
            }
        })?;
        let Some((found, captures, is_anchored)) = found else {
            self.end();
            return Ok(None);
        };
        self.pending = Some(found);
        self.remaining -= 1;
        self.replaced += 1;
        self.ended = is_anchored;
        Ok(Some(captures))
    }

    fn end(&mut self) {
        self.ended = true;
        self.result.extend_from_slice(self.subject.get(self.at..).unwrap_or_default());
        self.at = self.subject.len() + 1;
    }

    /// Continues behind a match. An empty match keeps the byte behind it.
    fn advance(&mut self, found: Match) {
        self.at = found.end;
        if found.end == found.start {
            match self.subject.get(found.end) {
                Some(byte) => {
                    self.result.push(*byte);
                    self.at += 1;
                }
                None => self.end(),
            }
        }
    }

    /// Replaces the pending match. Nil and false keep its text.
    fn replace(&mut self, lua: &Lua, replacement: Value) -> Result<(), Error> {
        let Some(found) = self.pending.take() else { return Ok(()) };
        match replacement {
            Value::Nil | Value::Boolean(false) => {
                self.result.extend_from_slice(&self.subject[found.start..found.end]);
            }
            Value::String(text) => self.result.extend_from_slice(&text.as_bytes()),
            value @ (Value::Integer(_) | Value::Number(_)) => {
                if let Some(text) = lua.coerce_string(value)? {
                    self.result.extend_from_slice(&text.as_bytes());
                }
            }
            other => {
                let why = format!("invalid replacement value (a {})", type_name(&other));
                return Err(RaisedError::at_caller(lua, &why));
            }
        }
        self.advance(found);
        Ok(())
    }

    /// Replaces a match by `text`, in which `%0` to `%9` stand for captures.
    fn expand(
        &mut self,
        lua: &Lua,
        text: &[u8],
        found: Match,
        captures: &[Result<Capture, MatchError>],
    ) -> Result<(), Error> {
        let mut bytes = text.iter();
        while let Some(&byte) = bytes.next() {
            if byte != b'%' {
                self.result.push(byte);
                continue;
            }
            // C reads the terminating NUL if nothing follows.
            let next = bytes.next().copied().unwrap_or(0);
            match next {
                b'0' => self.result.extend_from_slice(&self.subject[found.start..found.end]),
                b'1'..=b'9' => match captures.get(usize::from(next - b'1')) {
                    Some(Ok(Capture::Text(start, end))) => {
                        self.result.extend_from_slice(&self.subject[*start..*end]);
                    }
                    Some(Ok(Capture::Position(at) | Capture::Open(at))) => {
                        self.result.extend_from_slice((at + 1).to_string().as_bytes());
                    }
                    Some(Err(error)) => return Err(malformed(lua, *error)),
                    None => return Err(RaisedError::at_caller(lua, "invalid capture index")),
                },
                other => self.result.push(other),
            }
        }
        self.advance(found);
        Ok(())
    }
}
