//! Lua's string patterns, matched with bounded time and recursion.
//!
//! Behaves as `lstrlib.c` of Lua 5.1, with its limits and error texts. That matcher recurses
//! without a limit and cannot be interrupted. This one regularly asks whether to continue, and
//! refuses patterns that need deep recursion.

use smallvec::SmallVec;

use crate::convert::number_parse::is_space;
use crate::lua::Context;

const CAPTURES_MAX: usize = 32;
/// Deepest recursion. Quantifiers and open captures each take one level.
const DEPTH_MAX: usize = 400;
/// Steps that count as one of the interpreter's. A step here looks at about one byte.
const STEPS_PER_CHECK: usize = 256;

const ESCAPE: u8 = b'%';
/// Characters with a special meaning. Patterns without them are literal text.
const SPECIALS: &[u8] = b"^$*+?.([%-";

/// An error that ended a match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MatchError {
    /// The pattern or a capture in it is invalid; Lua's text for the error.
    Malformed(&'static str),
    /// The script must end.
    Stopped,
}

/// The part of the subject that a capture `(…)` matched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Capture {
    /// Start and end (exclusive).
    Text(usize, usize),
    /// The position that `()` captured.
    Position(usize),
    /// A capture without its closing bracket yet, from this start.
    Open(usize),
}

/// Matches one pattern against one subject.
pub(crate) struct Matcher<'a> {
    subject: &'a [u8],
    pattern: &'a [u8],
    anchored: bool,
    captures: SmallVec<Capture, 4>,
    depth: usize,
    steps: usize,
    context: &'a Context,
}

/// The matched part of the subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Match {
    pub start: usize,
    /// First byte after the match.
    pub end: usize,
}

impl Match {
    /// Where the search continues: one byte behind an empty match.
    pub(crate) fn next_start(self) -> usize {
        self.end.max(self.start + 1)
    }
}

type MatchResult = Result<Option<usize>, MatchError>;

/// Whether a pattern contains no special characters.
pub(crate) fn is_literal(pattern: &[u8]) -> bool {
    !until_nul(pattern)
        .iter()
        .any(|byte| SPECIALS.contains(byte))
}

/// The pattern up to its first NUL, where C ends it.
fn until_nul(pattern: &[u8]) -> &[u8] {
    &pattern[..memchr::memchr(0, pattern).unwrap_or(pattern.len())]
}

impl<'a> Matcher<'a> {
    /// Creates a matcher. With `anchors`, a leading `^` ties the match to the start of the search.
    pub(crate) fn new(
        subject: &'a [u8],
        pattern: &'a [u8],
        anchors: bool,
        context: &'a Context,
    ) -> Self {
        let pattern = until_nul(pattern);
        let anchored = anchors && pattern.first() == Some(&b'^');
        Self {
            subject,
            pattern: if anchored { &pattern[1..] } else { pattern },
            anchored,
            captures: SmallVec::new(),
            depth: 0,
            steps: 0,
            context,
        }
    }

    pub(crate) fn subject(&self) -> &'a [u8] {
        self.subject
    }

    /// The first match that begins at `from` or later.
    ///
    /// # Errors
    /// See [`MatchError`].
    pub(crate) fn find(&mut self, from: usize) -> Result<Option<Match>, MatchError> {
        let first_class = self.first_class();
        let mut start = from;
        while start <= self.subject.len() {
            if let Some((item, end)) = first_class {
                start += self.count_run(start, item, end, false)?;
            }
            if let Some(end) = self.match_at(start)? {
                return Ok(Some(Match { start, end }));
            }
            if self.anchored {
                break;
            }
            start += 1;
        }
        Ok(None)
    }

    /// The start and end of the class that the first byte of each match is in, if there is one. The
    /// search then skips other bytes without a try.
    fn first_class(&self) -> Option<(usize, usize)> {
        let item = usize::from(self.byte(0) == b'(');
        let is_class = !matches!(
            (self.byte(item), self.byte(item + 1)),
            (0 | b'(' | b')' | b'$', _) | (ESCAPE, b'b' | b'f' | b'0'..=b'9')
        );
        let end = self.class_end(item).ok()?;
        let is_optional = matches!(self.byte(end), b'?' | b'*' | b'-');
        (is_class && !is_optional && !self.anchored).then_some((item, end))
    }

    /// The number of bytes from `at` on that are all in a class, or all outside of it.
    fn count_run(
        &mut self,
        at: usize,
        item: usize,
        end: usize,
        is_in: bool,
    ) -> Result<usize, MatchError> {
        let rest = &self.subject[at..];
        let count = match (self.byte(item), self.byte(item + 1)) {
            (b'[', _) => {
                // A set may be as long as the subject, so each byte counts its steps.
                let mut count = 0;
                while count < rest.len() && self.in_set(rest[count], item, end - 1) == is_in {
                    self.count_steps(end - item)?;
                    count += 1;
                }
                return Ok(count);
            }
            (b'.', _) if is_in => rest.len(),
            (b'.', _) => 0,
            (ESCAPE, class) => {
                let is_same = |byte: &&u8| in_class(**byte, class) == is_in;
                rest.iter().take_while(is_same).count()
            }
            (literal, _) => {
                let is_same = |byte: &&u8| (**byte == literal) == is_in;
                rest.iter().take_while(is_same).count()
            }
        };
        self.count_steps(count)?;
        Ok(count)
    }

    /// The end of a match that begins at `start`.
    ///
    /// # Errors
    /// See [`MatchError`].
    fn match_at(&mut self, start: usize) -> MatchResult {
        self.captures.clear();
        self.depth = 0;
        self.run(start, 0)
    }

    /// The number of captures in the last match.
    pub(crate) fn captures(&self) -> usize {
        self.captures.len()
    }

    /// A capture of the last match. Without captures, index 0 is the whole match.
    ///
    /// # Errors
    /// The capture does not exist or was not closed.
    pub(crate) fn capture(&self, index: usize, found: Match) -> Result<Capture, MatchError> {
        match self.captures.get(index) {
            None if index == 0 => Ok(Capture::Text(found.start, found.end)),
            None => Err(MatchError::Malformed("invalid capture index")),
            Some(Capture::Open(_)) => Err(MatchError::Malformed("unfinished capture")),
            Some(capture) => Ok(*capture),
        }
    }

    /// The pattern's byte at `at`, or 0 behind its end.
    fn byte(&self, at: usize) -> u8 {
        self.pattern.get(at).copied().unwrap_or(0)
    }

    /// Counts steps, also those of a caller that works on the matches.
    ///
    /// # Errors
    /// [`MatchError::Stopped`].
    #[inline]
    pub(crate) fn count_steps(&mut self, steps: usize) -> Result<(), MatchError> {
        self.steps += steps;
        if self.steps >= STEPS_PER_CHECK {
            let steps = std::mem::take(&mut self.steps) / STEPS_PER_CHECK;
            let outcome = self.context.count_steps(steps);
            outcome.map_err(|_| MatchError::Stopped)?;
        }
        Ok(())
    }

    fn run(&mut self, at: usize, pattern: usize) -> MatchResult {
        if self.depth >= DEPTH_MAX {
            return Err(MatchError::Malformed("pattern too complex"));
        }
        self.depth += 1;
        let outcome = self.run_item(at, pattern);
        self.depth -= 1;
        outcome
    }

    fn run_item(&mut self, mut at: usize, mut item: usize) -> MatchResult {
        loop {
            self.count_steps(1)?;
            if item >= self.pattern.len() {
                return Ok(Some(at));
            }

            match (self.byte(item), self.byte(item + 1)) {
                (b'(', b')') => return self.start_capture(at, item + 2, Capture::Position(at)),
                (b'(', _) => return self.start_capture(at, item + 1, Capture::Open(at)),
                (b')', _) => return self.end_capture(at, item + 1),
                (ESCAPE, b'b') => match self.match_balance(at, item + 2)? {
                    Some(end) => {
                        at = end;
                        item += 4;
                    }
                    None => return Ok(None),
                },
                (ESCAPE, b'f') => match self.match_frontier(at, item + 2)? {
                    Some(next) => item = next,
                    None => return Ok(None),
                },
                (ESCAPE, digit @ b'0'..=b'9') => match self.match_capture(at, digit)? {
                    Some(end) => {
                        at = end;
                        item += 2;
                    }
                    None => return Ok(None),
                },
                (b'$', _) if item + 1 == self.pattern.len() => {
                    return Ok((at == self.subject.len()).then_some(at));
                }
                _ => {
                    let end = self.class_end(item)?;
                    self.count_steps(end - item)?;
                    let single = self.single_match(at, item, end);

                    match self.byte(end) {
                        b'?' => {
                            if single && let Some(found) = self.run(at + 1, end + 1)? {
                                return Ok(Some(found));
                            }
                            item = end + 1;
                        }
                        b'*' => return self.max_expand(at, item, end),
                        b'+' => {
                            return if single {
                                self.max_expand(at + 1, item, end)
                            } else {
                                Ok(None)
                            };
                        }
                        b'-' => return self.min_expand(at, item, end),
                        _ if !single => return Ok(None),
                        _ => {
                            at += 1;
                            item = end;
                        }
                    }
                }
            }
        }
    }

    fn max_expand(&mut self, at: usize, item: usize, end: usize) -> MatchResult {
        let mut count = self.count_run(at, item, end, true)?;
        loop {
            if let Some(found) = self.run(at + count, end + 1)? {
                return Ok(Some(found));
            }
            if count == 0 {
                return Ok(None);
            }
            count -= 1;
        }
    }

    fn min_expand(&mut self, mut at: usize, item: usize, end: usize) -> MatchResult {
        loop {
            if let Some(found) = self.run(at, end + 1)? {
                return Ok(Some(found));
            }
            self.count_steps(end - item)?;
            if !self.single_match(at, item, end) {
                return Ok(None);
            }
            at += 1;
        }
    }

    fn start_capture(&mut self, at: usize, item: usize, capture: Capture) -> MatchResult {
        if self.captures.len() == CAPTURES_MAX {
            return Err(MatchError::Malformed("too many captures"));
        }
        self.captures.push(capture);
        let found = self.run(at, item)?;
        if found.is_none() {
            self.captures.pop();
        }
        Ok(found)
    }

    fn end_capture(&mut self, at: usize, item: usize) -> MatchResult {
        let open = (0..self.captures.len())
            .rev()
            .find_map(|index| match self.captures[index] {
                Capture::Open(start) => Some((index, start)),
                _ => None,
            });
        let (index, start) = open.ok_or(MatchError::Malformed("invalid pattern capture"))?;
        self.captures[index] = Capture::Text(start, at);
        let found = self.run(at, item)?;
        if found.is_none() {
            self.captures[index] = Capture::Open(start);
        }
        Ok(found)
    }

    /// `%1` to `%9`: the text of an earlier capture.
    fn match_capture(&mut self, at: usize, digit: u8) -> MatchResult {
        let index = usize::from(digit).wrapping_sub(usize::from(b'1'));
        match self.captures.get(index) {
            None | Some(Capture::Open(_)) => Err(MatchError::Malformed("invalid capture index")),
            Some(Capture::Position(_)) => Ok(None),
            Some(&Capture::Text(start, end)) => {
                self.count_steps(end - start)?;
                let text = &self.subject[start..end];
                let rest = &self.subject[at..];
                Ok(rest.starts_with(text).then_some(at + text.len()))
            }
        }
    }

    /// `%bxy`: balanced text between `x` and `y`.
    fn match_balance(&mut self, at: usize, item: usize) -> MatchResult {
        let open = self.byte(item);
        let close = self.byte(item + 1);
        if open == 0 || close == 0 {
            return Err(MatchError::Malformed("unbalanced pattern"));
        }
        if self.subject.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1;
        for next in at + 1..self.subject.len() {
            self.count_steps(1)?;
            if self.subject[next] == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(next + 1));
                }
            } else if self.subject[next] == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// `%f[set]`: the pattern's next item if the subject has a frontier here.
    fn match_frontier(&mut self, at: usize, item: usize) -> MatchResult {
        if self.byte(item) != b'[' {
            return Err(MatchError::Malformed("missing '[' after '%f' in pattern"));
        }
        let end = self.class_end(item)?;
        self.count_steps(end - item)?;
        let before = if at == 0 { 0 } else { self.subject[at - 1] };
        let here = self.subject.get(at).copied().unwrap_or(0);
        let is_frontier = !self.in_set(before, item, end - 1) && self.in_set(here, item, end - 1);
        Ok(is_frontier.then_some(end))
    }

    /// The end of the character class that begins at `item`.
    fn class_end(&self, item: usize) -> Result<usize, MatchError> {
        let mut at = item + 1;
        match self.byte(item) {
            ESCAPE if at >= self.pattern.len() => {
                Err(MatchError::Malformed("malformed pattern (ends with '%')"))
            }
            ESCAPE => Ok(at + 1),
            b'[' => {
                if self.byte(at) == b'^' {
                    at += 1;
                }
                loop {
                    if at >= self.pattern.len() {
                        return Err(MatchError::Malformed("malformed pattern (missing ']')"));
                    }
                    let byte = self.byte(at);
                    at += 1;
                    if byte == ESCAPE && at < self.pattern.len() {
                        at += 1;
                    }
                    if self.byte(at) == b']' {
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(at),
        }
    }

    /// Whether the subject's byte at `at` matches the class from `item` to `end`.
    fn single_match(&self, at: usize, item: usize, end: usize) -> bool {
        let Some(&byte) = self.subject.get(at) else {
            return false;
        };
        match self.byte(item) {
            b'.' => true,
            ESCAPE => in_class(byte, self.byte(item + 1)),
            b'[' => self.in_set(byte, item, end - 1),
            other => other == byte,
        }
    }

    /// Whether a byte is in the set from `[` at `item` to `]` at `end`.
    fn in_set(&self, byte: u8, item: usize, end: usize) -> bool {
        let mut at = item + 1;
        let is_negated = self.byte(at) == b'^';
        if is_negated {
            at += 1;
        }

        while at < end {
            let this = self.byte(at);
            if this == ESCAPE {
                at += 1;
                if in_class(byte, self.byte(at)) {
                    return !is_negated;
                }
            } else if self.byte(at + 1) == b'-' && at + 2 < end {
                if (this..=self.byte(at + 2)).contains(&byte) {
                    return !is_negated;
                }
                at += 2;
            } else if this == byte {
                return !is_negated;
            }
            at += 1;
        }
        is_negated
    }
}

/// The letters of the classes, such as `%a`.
const CLASS_LETTERS: &[u8] = b"acdlpsuwxz";

/// For each byte, one bit for each of [`CLASS_LETTERS`] that it belongs to.
static CLASSES_OF_BYTE: [u16; 256] = {
    let mut all = [0; 256];
    let mut at = 0;
    while at < all.len() {
        let byte = at as u8;
        let is_in = [
            byte.is_ascii_alphabetic(),
            byte.is_ascii_control(),
            byte.is_ascii_digit(),
            byte.is_ascii_lowercase(),
            byte.is_ascii_punctuation(),
            is_space(byte),
            byte.is_ascii_uppercase(),
            byte.is_ascii_alphanumeric(),
            byte.is_ascii_hexdigit(),
            byte == 0,
        ];
        let mut class = 0;
        while class < is_in.len() {
            all[at] |= (is_in[class] as u16) << class;
            class += 1;
        }
        at += 1;
    }
    all
};

/// The bit of each class's letter, in either case; 0 for other bytes.
static BIT_OF_LETTER: [u16; 256] = {
    let mut all = [0; 256];
    let mut class = 0;
    while class < CLASS_LETTERS.len() {
        all[CLASS_LETTERS[class] as usize] = 1 << class;
        all[CLASS_LETTERS[class].to_ascii_uppercase() as usize] = 1 << class;
        class += 1;
    }
    all
};

/// Whether a byte is in a class such as `%a`. An upper-case letter negates the class.
#[inline]
fn in_class(byte: u8, class: u8) -> bool {
    match BIT_OF_LETTER[usize::from(class)] {
        0 => class == byte,
        bit => (CLASSES_OF_BYTE[usize::from(byte)] & bit != 0) != class.is_ascii_uppercase(),
    }
}
