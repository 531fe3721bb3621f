//! The values of one call, in slots that count from 1.
//!
//! A wrong slot or type is a fault of the caller, and panics. The errors are those of
//! [`Error`]; no method raises one.
#![allow(unsafe_code)]

use std::ffi::{CStr, c_char, c_int, c_void};
use std::{mem, ptr, slice};

use mlua_sys as ffi;

use super::interpreter::{self, Context};
use super::{Error, Native, Result, Value, pace};

/// Free slots that Lua gives each call.
const FIRST_SLOTS: usize = ffi::LUA_MINSTACK as usize;
/// Upper bounds of the bytes of a table's element and of its field, in a hash part that is rounded
/// up to a power of two.
const ELEMENT_BYTES: usize = 16;
const FIELD_BYTES: usize = 80;

/// Calls of the C API that may allocate. They get the index of their table, and find their other
/// operands on top of the stack.
pub(super) type Operation<'a> = dyn Fn(*mut ffi::lua_State, c_int) + 'a;

/// How an [`Operation`] changes the stack.
#[derive(Clone, Copy, Default)]
struct Effect {
    /// The size of the value that it creates.
    bytes: usize,
    /// The slot of its table, or 0.
    table: usize,
    pops: usize,
    pushes: usize,
}

/// A value that the registry keeps until it is [released](Stack::release).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Anchor(c_int);

/// An iteration over a table. Until it ends, its table and key stay in their slots, and no table
/// can be written, so Lua always finds the key.
pub(crate) struct Walk {
    table: usize,
    /// The slot of the key. The value is in the next one.
    pub key: usize,
    outer_floor: usize,
}

/// A place in the code.
pub(crate) struct Position {
    /// The name of the chunk.
    pub source: String,
    /// 0 outside of Lua code.
    pub line: usize,
}

/// A running function.
pub(crate) struct Frame {
    pub position: Position,
    /// The name of its chunk as errors show it.
    pub short_source: String,
    /// What its caller calls it.
    pub name: Option<String>,
    pub is_method: bool,
}

pub(crate) struct Stack<'a> {
    state: *mut ffi::lua_State,
    context: &'a Context,
    /// A function is running, and so there are upvalues.
    is_in_call: bool,
    argument_count: usize,
    /// The strings up to this slot stay for `'a`.
    pinned: usize,
    /// The values up to this slot cannot be removed. It is above `pinned` during a walk.
    floor: usize,
    /// No walk may go on, because its key may be gone.
    has_abandoned_walks: bool,
    top: usize,
    /// The last slot for which Lua has room.
    end: usize,
    pub(super) fallback: Option<ffi::lua_CFunction>,
}

// SAFETY, for all blocks below: `top` is the top of `state`, slots are checked against it, and each
// push has reserved its room. A block that needs more says so.
impl<'a> Stack<'a> {
    /// # Safety
    /// `state` must have just entered a closure of [`interpreter::call_native`].
    #[inline]
    pub(super) unsafe fn of_call(state: *mut ffi::lua_State, context: &'a Context) -> Self {
        let top = unsafe { ffi::lua_gettop(state) } as usize;
        Self {
            state,
            context,
            is_in_call: true,
            argument_count: top,
            pinned: top,
            floor: top,
            has_abandoned_walks: false,
            top,
            end: top + FIRST_SLOTS,
            fallback: None,
        }
    }

    /// # Safety
    /// `state` must be the main thread of `context`, with no running function and no other stack.
    pub(super) unsafe fn outside_of_calls(
        state: *mut ffi::lua_State,
        context: &'a Context,
    ) -> Self {
        let stack = unsafe { Self::of_call(state, context) };
        Self {
            is_in_call: false,
            argument_count: 0,
            pinned: 0,
            floor: 0,
            end: stack.top.max(FIRST_SLOTS),
            ..stack
        }
    }

    pub(crate) fn context(&self) -> &'a Context {
        self.context
    }

    /// The number of arguments, trailing nils included.
    pub(crate) fn argument_count(&self) -> usize {
        self.argument_count
    }

    pub(super) fn result_count(&self) -> c_int {
        (self.top - self.pinned) as c_int
    }

    /// The last slot in use.
    pub(crate) fn top(&self) -> usize {
        self.top
    }

    // ---- reading ----

    #[inline]
    fn index(&self, slot: usize) -> c_int {
        assert!(slot.wrapping_sub(1) < self.top, "an empty slot");
        slot as c_int
    }

    #[inline]
    fn table_index(&self, slot: usize) -> c_int {
        let index = self.index(slot);
        let kind = unsafe { ffi::lua_type(self.state, index) };
        assert!(kind == ffi::LUA_TTABLE, "not a table");
        index
    }

    /// # Safety
    /// A string must stay in the slot for `'v`.
    #[inline]
    unsafe fn view<'v>(&self, slot: usize) -> Value<'v> {
        let state = self.state;
        let index = self.index(slot);
        unsafe {
            match ffi::lua_type(state, index) {
                ffi::LUA_TSTRING => {
                    let mut len = 0;
                    let bytes = ffi::lua_tolstring(state, index, &raw mut len);
                    Value::String(slice::from_raw_parts(bytes.cast(), len))
                }
                ffi::LUA_TNUMBER => Value::Number(ffi::lua_tonumber(state, index)),
                ffi::LUA_TTABLE => Value::Table,
                ffi::LUA_TNIL => Value::Nil,
                ffi::LUA_TBOOLEAN => Value::Boolean(ffi::lua_toboolean(state, index) != 0),
                ffi::LUA_TFUNCTION => Value::Function,
                ffi::LUA_TTHREAD => Value::Coroutine,
                _ => Value::Null,
            }
        }
    }

    #[inline]
    pub(crate) fn get(&self, slot: usize) -> Value<'_> {
        // SAFETY: the borrow keeps the stack as it is.
        unsafe { self.view(slot) }
    }

    /// The value on top.
    #[inline]
    pub(crate) fn last(&self) -> Value<'_> {
        self.get(self.top)
    }

    /// An argument or another pinned value, which can be used while the stack changes. `None` above
    /// them.
    #[inline]
    pub(crate) fn argument(&self, slot: usize) -> Option<Value<'a>> {
        // SAFETY: no method removes or replaces a pinned string.
        (slot <= self.pinned).then(|| unsafe { self.view(slot) })
    }

    /// Makes all present values stay until the call ends, as its arguments do.
    pub(crate) fn pin(&mut self) {
        self.assert_no_walk();
        self.pinned = self.top;
        self.floor = self.top;
    }

    /// The address of a table, function or coroutine.
    pub(crate) fn address(&self, slot: usize) -> *const c_void {
        unsafe { ffi::lua_topointer(self.state, self.index(slot)) }
    }

    pub(crate) fn is_c_function(&self, slot: usize) -> bool {
        unsafe { ffi::lua_iscfunction(self.state, self.index(slot)) != 0 }
    }

    // ---- pushing and removing ----

    /// Makes room for this many more values.
    #[inline]
    pub(crate) fn reserve(&mut self, count: usize) -> Result {
        if count <= self.end - self.top {
            Ok(())
        } else {
            self.grow(count)
        }
    }

    #[cold]
    fn grow(&mut self, count: usize) -> Result {
        let count = c_int::try_from(count).map_err(|_| Error::StackOverflow)?;
        // SAFETY: the Lua of `lua-src` protects this allocation itself.
        let granted = [count.max(ffi::LUA_MINSTACK), count]
            .into_iter()
            .find(|count| unsafe { ffi::lua_checkstack(self.state, *count) } != 0);
        self.end = self.top + granted.ok_or(Error::StackOverflow)? as usize;
        Ok(())
    }

    /// Runs an operation that adds one value, and allocates nothing.
    #[inline]
    fn push_with(&mut self, operation: impl FnOnce(*mut ffi::lua_State)) -> Result {
        self.reserve(1)?;
        operation(self.state);
        self.top += 1;
        Ok(())
    }

    #[inline]
    pub(crate) fn push_nil(&mut self) -> Result {
        self.push_with(|state| unsafe { ffi::lua_pushnil(state) })
    }

    #[inline]
    pub(crate) fn push_null(&mut self) -> Result {
        self.push_with(|state| unsafe { ffi::lua_pushlightuserdata(state, ptr::null_mut()) })
    }

    #[inline]
    pub(crate) fn push_boolean(&mut self, value: bool) -> Result {
        self.push_with(|state| unsafe { ffi::lua_pushboolean(state, value.into()) })
    }

    #[inline]
    pub(crate) fn push_number(&mut self, value: f64) -> Result {
        self.push_with(|state| unsafe { ffi::lua_pushnumber(state, value) })
    }

    #[inline]
    pub(crate) fn push_copy(&mut self, slot: usize) -> Result {
        let index = self.index(slot);
        self.push_with(|state| unsafe { ffi::lua_pushvalue(state, index) })
    }

    #[inline]
    pub(crate) fn push_string(&mut self, bytes: impl AsRef<[u8]>) -> Result {
        let bytes = bytes.as_ref();
        // Lua reads no byte of an empty string.
        self.create(bytes.len(), 0, |state, _| unsafe {
            ffi::lua_pushlstring_(state, bytes.as_ptr().cast(), bytes.len());
        })
    }

    /// Pushes a table with room for this many elements and fields, and returns its slot.
    #[inline]
    pub(crate) fn push_table(&mut self, elements: usize, fields: u16) -> Result<usize> {
        let count = c_int::try_from(elements).map_err(|_| Error::OutOfMemory)?;
        let bytes = elements * ELEMENT_BYTES + usize::from(fields) * FIELD_BYTES;
        self.create(bytes, 0, |state, _| unsafe {
            ffi::lua_createtable(state, count, fields.into());
        })?;
        Ok(self.top)
    }

    /// Pushes a function that keeps the values of these slots as its upvalues.
    pub(crate) fn push_function(&mut self, native: Native, upvalues: &[usize]) -> Result {
        // Lua counts upvalues in one byte.
        let count = u8::try_from(upvalues.len() + 1).expect("few upvalues");
        self.push_with(|state| unsafe {
            ffi::lua_pushlightuserdata(state, native as *mut c_void)
        })?;
        for slot in upvalues {
            self.push_copy(*slot)?;
        }
        self.create(0, count.into(), |state, _| unsafe {
            ffi::lua_pushcclosure(state, interpreter::call_native, count.into());
        })
    }

    /// The index of an upvalue of the running function, counted from 0.
    #[inline]
    fn upvalue_index(&self, upvalue: u8) -> c_int {
        assert!(self.is_in_call, "no function is running");
        ffi::lua_upvalueindex(c_int::from(upvalue) + 2)
    }

    /// Pushes an upvalue, and returns its slot.
    #[inline]
    pub(crate) fn push_upvalue(&mut self, upvalue: u8) -> Result<usize> {
        let index = self.upvalue_index(upvalue);
        self.push_with(|state| unsafe { ffi::lua_pushvalue(state, index) })?;
        Ok(self.top)
    }

    /// Moves the value on top into an upvalue.
    pub(crate) fn set_upvalue(&mut self, upvalue: u8) {
        let index = self.upvalue_index(upvalue);
        let kind = unsafe { ffi::lua_type(self.state, index) };
        assert!(kind != ffi::LUA_TNONE, "no such upvalue");
        self.note_pops(1);
        unsafe { ffi::lua_replace(self.state, index) };
    }

    #[inline]
    fn note_pops(&mut self, count: usize) {
        assert!(count <= self.top - self.floor, "a value that must stay");
        self.top -= count;
    }

    #[inline]
    pub(crate) fn pop(&mut self, count: usize) {
        self.note_pops(count);
        unsafe { ffi::lua_settop(self.state, self.top as c_int) };
    }

    /// Removes the values above this slot.
    #[inline]
    pub(crate) fn truncate(&mut self, top: usize) {
        self.pop(self.top - top);
    }

    /// Moves the value on top into a lower slot. Of the pinned values, only numbers can be
    /// replaced.
    #[inline]
    pub(crate) fn replace(&mut self, slot: usize) {
        if slot <= self.floor {
            self.assert_no_walk();
            assert!(matches!(self.get(slot), Value::Number(_)), "a pinned value");
        }
        self.note_pops(1);
        unsafe { ffi::lua_replace(self.state, self.index(slot)) };
    }

    // ---- tables, without their metamethods ----

    /// The result of `#` for a table.
    #[inline]
    pub(crate) fn length(&self, table: usize) -> usize {
        unsafe { ffi::lua_objlen(self.state, self.table_index(table)) }
    }

    #[inline]
    pub(crate) fn push_element(&mut self, table: usize, at: i32) -> Result {
        let table = self.table_index(table);
        self.push_with(|state| unsafe { ffi::lua_rawgeti_(state, table, at) })
    }

    /// Replaces the key on top by its value.
    #[inline]
    pub(crate) fn look_up(&mut self, table: usize) {
        assert!(self.top > self.floor, "a value that must stay");
        unsafe { ffi::lua_rawget_(self.state, self.table_index(table)) };
    }

    /// Moves the value on top into a table.
    #[inline]
    pub(crate) fn set_element(&mut self, table: usize, at: i32) -> Result {
        self.write(table, 1, |state, table| unsafe {
            ffi::lua_rawseti_(state, table, at);
        })
    }

    /// Moves a key and the value above it into a table.
    #[inline]
    pub(crate) fn set(&mut self, table: usize) -> Result {
        let key = self.index(self.top - 1);
        match unsafe { ffi::lua_type(self.state, key) } {
            ffi::LUA_TNIL => Err(self.raise("table index is nil")),
            ffi::LUA_TNUMBER if unsafe { ffi::lua_tonumber(self.state, key) }.is_nan() => {
                Err(self.raise("table index is NaN"))
            }
            _ => self.write(table, 2, |state, table| unsafe {
                ffi::lua_rawset(state, table);
            }),
        }
    }

    /// Pushes the metatable of a table, if it has one.
    #[inline]
    pub(crate) fn push_metatable(&mut self, table: usize) -> Result<bool> {
        self.reserve(1)?;
        let has_one = unsafe { ffi::lua_getmetatable(self.state, self.index(table)) } != 0;
        self.top += usize::from(has_one);
        Ok(has_one)
    }

    /// Makes the table or nil on top the metatable of a table.
    pub(crate) fn set_metatable(&mut self, table: usize) {
        let table = self.table_index(table);
        assert!(matches!(self.last(), Value::Table | Value::Nil));
        self.note_pops(1);
        unsafe { ffi::lua_setmetatable(self.state, table) };
    }

    /// Makes the table on top the globals of all code that is loaded from now on.
    pub(crate) fn set_globals(&mut self) {
        self.table_index(self.top);
        self.note_pops(1);
        unsafe { ffi::lua_replace(self.state, ffi::LUA_GLOBALSINDEX) };
    }

    #[inline]
    pub(crate) fn start_walk(&mut self, table: usize) -> Result<Walk> {
        self.table_index(table);
        self.reserve(2)?;
        self.push_nil()?;
        Ok(Walk {
            table,
            key: self.top,
            outer_floor: mem::replace(&mut self.floor, self.top),
        })
    }

    /// Puts the next pair of the innermost walk on top. After the last one, it ends the walk and
    /// returns false.
    #[inline]
    pub(crate) fn next_pair(&mut self, walk: &mut Walk) -> bool {
        self.assert_innermost(walk);
        self.truncate(walk.key);
        // SAFETY: see `Walk`, whose start has reserved the slot of the value.
        if unsafe { ffi::lua_next(self.state, walk.table as c_int) } != 0 {
            self.top += 1;
            return true;
        }

        self.top -= 1;
        self.floor = walk.outer_floor;
        walk.key = usize::MAX;
        false
    }

    /// Ends the innermost walk before its last pair.
    #[inline]
    pub(crate) fn end_walk(&mut self, walk: Walk) {
        self.assert_innermost(&walk);
        self.floor = walk.outer_floor;
        self.truncate(walk.key - 1);
    }

    /// Ends all walks for the rest of the call, so that an error can have a table.
    pub(crate) fn abandon_walks(&mut self) {
        self.has_abandoned_walks = true;
        self.floor = self.pinned;
    }

    #[inline]
    fn assert_innermost(&self, walk: &Walk) {
        let is_innermost = self.floor == walk.key && !self.has_abandoned_walks;
        assert!(is_innermost, "not the innermost walk");
    }

    #[inline]
    fn assert_no_walk(&self) {
        assert!(self.floor == self.pinned, "a walk is under way");
    }

    // ---- the registry ----

    /// Moves the value on top into the registry.
    pub(crate) fn anchor(&mut self) -> Result<Anchor> {
        // `luaL_ref` and `luaL_unref` need a slot of their own.
        self.reserve(1)?;
        self.create(0, 1, |state, _| unsafe {
            let index = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
            ffi::lua_pushinteger(state, index.into());
        })?;
        let index = unsafe { ffi::lua_tointeger_(self.state, -1) };
        self.pop(1);
        Ok(Anchor(index as c_int))
    }

    /// Pushes an anchored value, and returns its slot.
    #[inline]
    pub(crate) fn push_anchored(&mut self, anchor: Anchor) -> Result<usize> {
        self.push_with(|state| unsafe {
            ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, anchor.0);
        })?;
        Ok(self.top)
    }

    pub(crate) fn release(&mut self, anchor: Anchor) -> Result {
        self.reserve(1)?;
        self.allocate(Effect::default(), |state, _| unsafe {
            ffi::luaL_unref(state, ffi::LUA_REGISTRYINDEX, anchor.0);
        })
    }

    // ---- operations that allocate ----

    /// Replaces the values on top by a new one of this size.
    #[inline]
    fn create(
        &mut self,
        bytes: usize,
        pops: usize,
        operation: impl Fn(*mut ffi::lua_State, c_int),
    ) -> Result {
        let effect = Effect {
            bytes,
            pops,
            pushes: 1,
            table: 0,
        };
        self.allocate(effect, operation)
    }

    /// Moves the values on top into a table.
    #[inline]
    fn write(
        &mut self,
        table: usize,
        pops: usize,
        operation: impl Fn(*mut ffi::lua_State, c_int),
    ) -> Result {
        self.assert_no_walk();
        self.table_index(table);
        let effect = Effect {
            table,
            pops,
            ..Effect::default()
        };
        self.allocate(effect, operation)
    }

    #[inline]
    fn allocate(
        &mut self,
        effect: Effect,
        operation: impl Fn(*mut ffi::lua_State, c_int),
    ) -> Result {
        self.reserve(effect.pushes)?;
        if !self.context.heap.surely_has_room(effect.bytes) {
            return self.allocate_protected(effect, &operation);
        }

        self.note_pops(effect.pops);
        operation(self.state, effect.table as c_int);
        self.top += effect.pushes;
        Ok(())
    }

    #[cold]
    fn allocate_protected(&mut self, effect: Effect, operation: &Operation<'_>) -> Result {
        self.push_anchored(Anchor(self.context.run_operation.get()))?;
        match effect.table {
            0 => self.push_nil()?,
            table => self.push_copy(table)?,
        }

        self.note_pops(effect.pops + 2);
        let first = self.top as c_int + 1;
        // SAFETY: the context points to the operation only during this call.
        let status = unsafe {
            ffi::lua_insert(self.state, first);
            ffi::lua_insert(self.state, first);
            let operation = mem::transmute::<&Operation<'_>, *const Operation<'static>>(operation);
            self.context.operation.set(Some(operation));
            let arguments = effect.pops as c_int + 1;
            let results = effect.pushes as c_int;
            ffi::lua_pcall(self.state, arguments, results, 0)
        };
        self.context.operation.set(None);
        self.note_outcome(status, effect.pushes)
    }

    /// Books the results of a protected call, or its error.
    fn note_outcome(&mut self, status: c_int, results: usize) -> Result {
        if status == ffi::LUA_OK {
            self.top += results;
            return Ok(());
        }

        self.top += 1;
        Err(match status {
            ffi::LUA_ERRMEM => Error::OutOfMemory,
            _ => Error::Raised,
        })
    }

    /// Runs a full garbage collection.
    pub(crate) fn collect_garbage(&mut self) -> Result {
        // It may move the table of strings into a smaller block.
        self.allocate(Effect::default(), |state, _| unsafe {
            ffi::lua_gc(state, ffi::LUA_GCCOLLECT, 0);
        })
    }

    /// Runs a step of the garbage collector, and pushes whether that has ended a collection.
    pub(crate) fn step_collector(&mut self) -> Result {
        self.create(0, 0, |state, _| unsafe {
            ffi::lua_pushboolean(state, ffi::lua_gc(state, ffi::LUA_GCSTEP, 0));
        })
    }

    // ---- functions ----

    /// Replaces a function and the arguments above it by its first result. `handler` is the slot of
    /// a function that sees an error before the stack is unwound.
    pub(crate) fn call(&mut self, arguments: usize, handler: usize) -> Result {
        self.assert_no_walk();
        self.note_pops(arguments + 1);
        let handler = self.index(handler);
        let status = unsafe { ffi::lua_pcall(self.state, arguments as c_int, 1, handler) };
        self.note_outcome(status, 1)
    }

    /// Leaves the call to one of Lua's own functions, which is the first upvalue.
    pub(crate) fn fall_back(&mut self) -> Result {
        self.push_upvalue(0)?;
        // SAFETY: the function will run in this frame, so it must not look for upvalues of its own.
        unsafe {
            assert!(ffi::lua_getupvalue(self.state, -1, 1).is_null());
            self.fallback = ffi::lua_tocfunction(self.state, -1);
        }
        self.truncate(self.argument_count);
        Ok(())
    }

    /// Compiles source code that comes in pieces, and pushes the function.
    pub(crate) fn compile<'s>(
        &mut self,
        name: &CStr,
        pieces: impl Iterator<Item = &'s [u8]>,
    ) -> Result {
        unsafe extern "C-unwind" fn read(
            _: *mut ffi::lua_State,
            pieces: *mut c_void,
            len: *mut usize,
        ) -> *const c_char {
            // SAFETY: these are the pieces below. Lua's errors come between the calls.
            unsafe {
                let pieces = &mut *pieces.cast::<&mut dyn Iterator<Item = &[u8]>>();
                let piece = pieces.next().unwrap_or_default();
                *len = piece.len();
                piece.as_ptr().cast()
            }
        }

        // Bytecode could corrupt the interpreter.
        let mut pieces = pieces.peekable();
        if pieces.peek().and_then(|piece| piece.first()) == ffi::LUA_SIGNATURE.first() {
            return Err(self.raise("attempt to load a binary chunk (mode is 't')"));
        }

        self.reserve(1)?;
        let mut pieces: &mut dyn Iterator<Item = &[u8]> = &mut pieces;
        // SAFETY: `lua_load` is protected. The collector rests, because the parser does not anchor
        // every object that it uses.
        let status = unsafe {
            ffi::lua_gc(self.state, ffi::LUA_GCSTOP, 0);
            let status = ffi::lua_load(self.state, read, (&raw mut pieces).cast(), name.as_ptr());
            ffi::lua_gc(self.state, ffi::LUA_GCRESTART, 0);
            status
        };
        self.note_outcome(status, 1)
    }

    /// Gives the running coroutine the stride of coroutines, if it has inherited a longer one.
    pub(crate) fn shorten_stride(&mut self) {
        unsafe {
            if ffi::lua_gethookcount(self.state) > pace::SHORT_STRIDE {
                interpreter::set_stride(self.state, pace::SHORT_STRIDE);
            }
        }
    }

    /// The function at this level: 0 is the running one, and 1 its caller.
    pub(crate) fn frame(&self, level: u8) -> Option<Frame> {
        // SAFETY: the structure has only numbers and pointers, which Lua sets to null or a text.
        unsafe {
            let mut info: ffi::lua_Debug = mem::zeroed();
            if ffi::lua_getstack(self.state, level.into(), &raw mut info) == 0 {
                return None;
            }
            ffi::lua_getinfo(self.state, c"Sln".as_ptr(), &raw mut info);
            Some(Frame {
                position: Position {
                    source: text(info.source).unwrap_or_default(),
                    line: info.currentline.max(0) as usize,
                },
                short_source: text(info.short_src.as_ptr()).unwrap_or_default(),
                name: text(info.name),
                is_method: text(info.namewhat).is_some_and(|kind| kind == "method"),
            })
        }
    }

    /// Removes the function on top, and returns where it is defined.
    pub(crate) fn pop_definition(&mut self) -> Position {
        assert!(self.last() == Value::Function);
        self.note_pops(1);
        // SAFETY: as in `frame`.
        unsafe {
            let mut info: ffi::lua_Debug = mem::zeroed();
            ffi::lua_getinfo(self.state, c">S".as_ptr(), &raw mut info);
            Position {
                source: text(info.source).unwrap_or_default(),
                line: info.linedefined.max(0) as usize,
            }
        }
    }
}

/// # Safety
/// `text` must be null or end with a NUL.
unsafe fn text(text: *const c_char) -> Option<String> {
    // SAFETY: the caller vouches for the text.
    (!text.is_null()).then(|| {
        unsafe { CStr::from_ptr(text) }
            .to_string_lossy()
            .into_owned()
    })
}

/// The function of [`Stack::allocate_protected`]. Its first argument is the operation's table.
pub(super) unsafe extern "C-unwind" fn run_operation(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the context has an operation only while that is alive. An operation holds no value
    // with a destructor, and neither does this function.
    unsafe {
        if let Some(operation) = Context::of(state).operation.take() {
            (*operation)(state, 1);
        }
        ffi::lua_gettop(state) - 1
    }
}
