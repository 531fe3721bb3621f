//! Writes a script's return value as a reply.
//!
//! The writer keeps open tables on a stack of its own. A table that contains itself therefore ends
//! in an error reply inside the reply, at a depth of some thousands as in Redis.

use smallvec::SmallVec;

use crate::convert::number_format::to_i64;
use crate::failure::FROM_COMMAND;
use crate::lua::{Error, Result, Stack, Value, Walk};
use larder_base::clock::thread_cpu_ns;
use larder_resp::output::OutputMark;
use larder_resp::reply::{Proto, Reply};

/// Deepest nesting: an array counts 1, a map or set [`PAIRS_DEPTH`]. These are their slots on
/// Lua's stack, which has 8,000.
const DEPTH_MAX: usize = 7_000;
/// Levels that a map or set counts.
const PAIRS_DEPTH: usize = 3;

/// Longest reply. A table that occurs many times is written as often, so the reply can be far
/// larger than the heap.
const REPLY_MAX_BYTES: usize = 512 << 20;
/// Most tables in one reply.
const TABLES_MAX: usize = 4 << 20;
/// Most CPU time for one reply, which SCRIPT KILL cannot end. A table that was large and is empty
/// now takes milliseconds each time that it occurs.
const WRITE_MAX_NS: u64 = 3_000_000_000;
/// Values between two readings of the CPU time.
const VALUES_PER_CHECK: usize = 256;

/// Receives the line of each error of a command that a script passes on in its reply.
pub type PassOn<'a> = &'a mut dyn FnMut(&[u8]);

/// A table that is being written.
enum OpenTable {
    /// Elements 1, 2, … up to the first nil. The header is written last, at the mark.
    Array {
        table: usize,
        written: i32,
        mark: OutputMark,
    },
    /// The keys of a set, or the keys and values of a map, whose header is already written.
    Pairs {
        walk: Walk,
        is_map: bool,
        /// The key has been written, and its value is on top.
        is_at_value: bool,
    },
}

/// Writes the value on top of the stack. Returns whether the reply as a whole is an error.
pub(crate) fn write(stack: Stack<'_>, reply: &mut Reply, pass_on: PassOn<'_>) -> bool {
    let was_complete = !reply.is_truncated();
    let mut writer = LuaReplyWriter {
        proto: stack.context().bridge.proto.get(),
        stack,
        start: reply.mark(),
        reply,
        open: SmallVec::new(),
        depth: 0,
        tables: 0,
        values: 0,
        deadline_ns: None,
        pass_on,
        is_error: false,
    };

    if writer.run().is_err() {
        writer.replace_with_error(b"ERR the script's reply is too large");
    }
    if was_complete && writer.reply.undo_truncation(writer.start) {
        writer.replace_with_error(b"ERR the script's reply is too large for maxmemory-clients");
    }
    writer.is_error
}

struct LuaReplyWriter<'s, 'a> {
    stack: Stack<'s>,
    reply: &'a mut Reply,
    start: OutputMark,
    /// The script's choice by `redis.setresp`.
    proto: Proto,
    open: SmallVec<OpenTable, 2>,
    depth: usize,
    tables: usize,
    values: usize,
    /// CPU time of the thread; `None` before the first check.
    deadline_ns: Option<u64>,
    pass_on: PassOn<'a>,
    is_error: bool,
}

impl LuaReplyWriter<'_, '_> {
    fn run(&mut self) -> Result {
        self.put()?;
        while self.push_next()? {
            if self.reply.bytes_since(self.start) > REPLY_MAX_BYTES
                || self.reply.is_truncated()
                || self.tables > TABLES_MAX
                || self.is_late()
            {
                return Err(Error::OutOfMemory);
            }

            if self.depth >= DEPTH_MAX {
                put_error(self.reply, b"ERR reached lua stack limit");
                self.stack.pop(1);
            } else {
                self.put()?;
            }
        }
        Ok(())
    }

    /// Brings the next value of the open tables to the top, and closes those that have none.
    fn push_next(&mut self) -> Result<bool> {
        while let Some(open) = self.open.last_mut() {
            match open {
                OpenTable::Array {
                    table,
                    written,
                    mark,
                } => {
                    self.stack.push_element(*table, *written + 1)?;
                    if self.stack.last() != Value::Nil {
                        *written += 1;
                        return Ok(true);
                    }

                    self.reply.close_array(*mark, *written as usize);
                    self.stack.pop(2);
                    self.depth -= 1;
                }
                OpenTable::Pairs {
                    walk,
                    is_map,
                    is_at_value,
                } => {
                    if std::mem::take(is_at_value) {
                        return Ok(true);
                    }
                    if self.stack.next_pair(walk) {
                        *is_at_value = *is_map;
                        self.stack.push_copy(walk.key)?;
                        return Ok(true);
                    }

                    self.stack.pop(1);
                    self.depth -= PAIRS_DEPTH;
                }
            }
            self.open.pop();
        }
        Ok(false)
    }

    /// Counts a value, and returns whether the reply has taken too long.
    fn is_late(&mut self) -> bool {
        self.values += 1;
        if !self.values.is_multiple_of(VALUES_PER_CHECK) {
            return false;
        }
        let now_ns = thread_cpu_ns();
        now_ns > *self.deadline_ns.get_or_insert(now_ns + WRITE_MAX_NS)
    }

    /// Replaces the reply with an error.
    fn replace_with_error(&mut self, text: &[u8]) {
        self.reply.truncate_to(self.start);
        put_error(self.reply, text);
        self.is_error = true;
    }

    /// Writes and removes the value on top, or opens it if it is a table with more values.
    fn put(&mut self) -> Result {
        let slot = self.stack.top();
        match self.stack.last() {
            Value::String(text) => self.reply.bulk(text),
            Value::Boolean(value) if self.proto == Proto::Resp3 => self.reply.boolean(value),
            Value::Boolean(true) => self.reply.integer(1),
            Value::Number(value) => self.reply.integer(to_i64(value)),
            Value::Table => {
                self.tables += 1;
                if !self.put_single(slot)? {
                    return self.open_table(slot);
                }
            }
            _ => self.reply.null(),
        }
        self.stack.truncate(slot - 1);
        Ok(())
    }

    /// Pushes a field of a table, in place of the last one.
    fn field(&mut self, table: usize, name: &str) -> Result<usize> {
        self.stack.truncate(table);
        self.stack.push_field(table, name)?;
        Ok(table + 1)
    }

    /// Writes a table that stands for a single value, and returns whether it is one.
    fn put_single(&mut self, table: usize) -> Result<bool> {
        let field = self.field(table, "err")?;
        if matches!(self.stack.last(), Value::String(_)) {
            self.stack.push_field(table, FROM_COMMAND)?;
            if let Value::String(line) = self.stack.get(field) {
                if self.stack.last() == Value::Boolean(true) {
                    (self.pass_on)(line);
                }
                put_error(self.reply, line);
            }
            // An error inside a table does not make the whole reply an error.
            self.is_error = self.open.is_empty();
            return Ok(true);
        }

        self.field(table, "ok")?;
        if let Value::String(line) = self.stack.last() {
            put_line(self.reply, b'+', line);
            return Ok(true);
        }

        self.field(table, "double")?;
        if let Value::Number(value) = self.stack.last() {
            self.reply.double(value);
            return Ok(true);
        }

        self.field(table, "big_number")?;
        if let Value::String(digits) = self.stack.last() {
            if self.reply.proto() == Proto::Resp3 {
                put_line(self.reply, b'(', digits);
            } else {
                self.reply.bulk(&on_one_line(digits));
            }
            return Ok(true);
        }

        let parts = self.field(table, "verbatim_string")?;
        if self.stack.last() == Value::Table {
            self.stack.push_field(parts, "format")?;
            self.stack.push_field(parts, "string")?;
            if let Value::String(format) = self.stack.get(parts + 1)
                && let Value::String(text) = self.stack.last()
            {
                put_verbatim(self.reply, format, text);
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Starts writing a map, a set or an array.
    fn open_table(&mut self, table: usize) -> Result {
        for (name, is_map) in [("map", true), ("set", false)] {
            self.field(table, name)?;
            if self.stack.last() == Value::Table {
                self.stack.replace(table);
                return self.open_pairs(table, is_map);
            }
        }

        self.stack.truncate(table);
        self.depth += 1;
        self.open.push(OpenTable::Array {
            table,
            written: 0,
            mark: self.reply.deferred_array(),
        });
        Ok(())
    }

    fn open_pairs(&mut self, table: usize, is_map: bool) -> Result {
        let mut walk = self.stack.start_walk(table)?;
        let mut count = 0;
        while self.stack.next_pair(&mut walk) {
            count += 1;
        }

        if is_map {
            self.reply.map(count);
        } else {
            self.reply.set(count);
        }
        self.depth += PAIRS_DEPTH;
        self.open.push(OpenTable::Pairs {
            walk: self.stack.start_walk(table)?,
            is_map,
            is_at_value: false,
        });
        Ok(())
    }
}

/// Writes an error with the script's text, in which spaces replace line breaks.
pub fn put_error(reply: &mut Reply, text: &[u8]) {
    if reply.make_room(text.len() + 3) {
        reply.error_line(&on_one_line(text));
    }
}

/// As [`put_error`], for another kind of line.
fn put_line(reply: &mut Reply, kind: u8, text: &[u8]) {
    if !reply.make_room(text.len() + 3) {
        return;
    }
    reply.raw(&[kind]);
    reply.raw(&on_one_line(text));
    reply.raw(b"\r\n");
}

fn on_one_line(text: &[u8]) -> SmallVec<u8, 64> {
    text.iter()
        .map(|&byte| {
            if matches!(byte, b'\r' | b'\n') {
                b' '
            } else {
                byte
            }
        })
        .collect()
}

fn put_verbatim(reply: &mut Reply, format: &[u8], text: &[u8]) {
    if reply.proto() != Proto::Resp3 {
        return reply.bulk(text);
    }
    let mut head = format!("={}\r\n", text.len() + 4).into_bytes();
    head.extend((0..3).map(|at| format.get(at).copied().unwrap_or(b' ')));
    head.push(b':');
    if !reply.make_room(head.len() + text.len() + 2) {
        return;
    }
    reply.raw(&head);
    reply.raw(text);
    reply.raw(b"\r\n");
}
