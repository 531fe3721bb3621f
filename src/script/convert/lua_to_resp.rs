//! Writes a script's return value as a reply.
//!
//! The writer keeps open tables on a stack of its own. A table that contains itself therefore ends
//! in an error reply inside the reply, at a depth of some thousands as in Redis.

use mlua::{BorrowedBytes, Function, Table, Value};

use crate::convert::number_format::to_i64;
use larder_base::clock::thread_cpu_ns;
use larder_resp::output::OutputMark;
use larder_resp::reply::{Proto, Reply};

/// Deepest nesting: an array counts 1, a map or set [`PAIRS_DEPTH`], as on Redis's Lua stack. Lower
/// than the number of references to Lua values that mlua can hold.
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
struct TableWalk {
    table: Table,
    written: usize,
    kind: WalkKind,
}

enum WalkKind {
    /// Elements 1, 2, … up to the first nil. The header is written last, at the mark.
    Array(OutputMark),
    /// A fixed number of elements, whose header is already written.
    Row(usize),
}

/// Writes `value`. `proto` is the script's choice by `redis.setresp`; `flatten` is the sandbox's
/// function. Returns whether the reply as a whole is an error.
pub fn write(
    reply: &mut Reply,
    value: Value,
    proto: Proto,
    flatten: &Function,
    pass_on: PassOn<'_>,
) -> bool {
    let was_complete = !reply.is_truncated();
    let mut writer = LuaReplyWriter {
        start: reply.mark(),
        reply,
        proto,
        flatten,
        tables: 0,
        values: 0,
        deadline_ns: None,
        pass_on,
        is_error: false,
    };

    writer.run(value);
    if was_complete && writer.reply.undo_truncation(writer.start) {
        writer.replace_with_error(b"ERR the script's reply is too large for maxmemory-clients");
    }
    writer.is_error
}

struct LuaReplyWriter<'a> {
    reply: &'a mut Reply,
    start: OutputMark,
    proto: Proto,
    flatten: &'a Function,
    tables: usize,
    values: usize,
    /// CPU time of the thread; `None` before the first check.
    deadline_ns: Option<u64>,
    pass_on: PassOn<'a>,
    is_error: bool,
}

impl LuaReplyWriter<'_> {
    fn run(&mut self, value: Value) {
        if !value.is_table() {
            self.put(value);
            return;
        }

        let mut stack: Vec<TableWalk> = Vec::new();
        let mut depth: usize = 0;
        let mut next = Some(value);
        loop {
            if let Some(value) = next.take() {
                self.tables += usize::from(value.is_table());
                let is_large =
                    !stack.is_empty() && self.reply.bytes_since(self.start) > REPLY_MAX_BYTES;
                if is_large
                    || self.reply.is_truncated()
                    || self.tables > TABLES_MAX
                    || self.is_late()
                {
                    return self.replace_with_error(b"ERR the script's reply is too large");
                }

                if depth >= DEPTH_MAX {
                    self.error(b"ERR reached lua stack limit");
                } else if let Some(walk) = self.put(value) {
                    depth += walk.depth();
                    stack.push(walk);
                }
                // An error inside a table does not make the whole reply an error.
                self.is_error &= stack.is_empty() && depth == 0;
            }

            let Some(walk) = stack.last_mut() else { return };
            match walk.next() {
                Some(value) => next = Some(value),
                None => {
                    if let WalkKind::Array(mark) = walk.kind {
                        self.reply.close_array(mark, walk.written);
                    }
                    depth -= walk.depth();
                    stack.pop();
                }
            }
        }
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
        self.error(text);
    }

    /// Writes a value, or starts writing a table.
    fn put(&mut self, value: Value) -> Option<TableWalk> {
        match value {
            Value::String(text) => self.reply.bulk(&text.as_bytes()),
            Value::Boolean(value) if self.proto == Proto::Resp3 => self.reply.boolean(value),
            Value::Boolean(true) => self.reply.integer(1),
            Value::Integer(value) => self.reply.integer(value),
            Value::Number(value) => self.reply.integer(to_i64(value)),
            Value::Table(table) => return self.put_table(table),
            _ => self.reply.null(),
        }
        None
    }

    fn put_table(&mut self, table: Table) -> Option<TableWalk> {
        let field = |name: &str| table.raw_get::<Value>(name).unwrap_or(Value::Nil);
        if let Some(line) = text(field("err")) {
            // Redis's name for the mark of an error that a command has returned.
            if matches!(field("ignore_error_stats_update"), Value::Boolean(true)) {
                (self.pass_on)(&line);
            }
            self.error(&line);
            return None;
        }

        if let Some(line) = text(field("ok")) {
            put_line(self.reply, b'+', &line);
            return None;
        }
        if let Value::Number(value) = number(field("double")) {
            self.reply.double(value);
            return None;
        }

        if let Value::Table(map) = field("map") {
            return self.row(&map, true);
        }
        if let Value::Table(set) = field("set") {
            return self.row(&set, false);
        }

        if let Some(digits) = text(field("big_number")) {
            if self.reply.proto() == Proto::Resp3 {
                put_line(self.reply, b'(', &digits);
            } else {
                self.reply.bulk(&on_one_line(&digits));
            }
            return None;
        }

        if let Value::Table(parts) = field("verbatim_string") {
            let part = |name: &str| text(parts.raw_get::<Value>(name).unwrap_or(Value::Nil));
            if let (Some(format), Some(text)) = (part("format"), part("string")) {
                put_verbatim(self.reply, &format, &text);
                return None;
            }
        }

        Some(TableWalk {
            kind: WalkKind::Array(self.reply.deferred_array()),
            table,
            written: 0,
        })
    }

    /// Starts writing a map or set.
    fn row(&mut self, table: &Table, is_map: bool) -> Option<TableWalk> {
        let Ok((row, len)) = self.flatten.call::<(Table, usize)>((table, is_map)) else {
            self.error(b"ERR not enough memory");
            return None;
        };
        if is_map {
            self.reply.map(len / 2)
        } else {
            self.reply.set(len)
        }
        Some(TableWalk {
            kind: WalkKind::Row(len),
            table: row,
            written: 0,
        })
    }

    fn error(&mut self, line: &[u8]) {
        put_error(self.reply, line);
        self.is_error = true;
    }
}

impl TableWalk {
    fn depth(&self) -> usize {
        match self.kind {
            WalkKind::Array(_) => 1,
            WalkKind::Row(_) => PAIRS_DEPTH,
        }
    }

    fn next(&mut self) -> Option<Value> {
        let value = self
            .table
            .raw_get::<Value>((self.written + 1) as f64)
            .unwrap_or(Value::Nil);
        let is_over = match self.kind {
            WalkKind::Array(_) => value.is_nil(),
            WalkKind::Row(len) => self.written >= len,
        };
        if is_over {
            return None;
        }
        self.written += 1;
        Some(value)
    }
}

fn text(value: Value) -> Option<BorrowedBytes> {
    match value {
        Value::String(text) => Some(text.as_bytes()),
        _ => None,
    }
}

fn number(value: Value) -> Value {
    match value {
        Value::Integer(value) => Value::Number(value as f64),
        other => other,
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

fn on_one_line(text: &[u8]) -> Vec<u8> {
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
