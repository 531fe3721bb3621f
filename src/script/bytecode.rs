//! Reads and changes the bytecode that this build's Lua 5.1 writes. Code of another format is left alone.

/// Offset of the source name's length.
const HEAD: usize = 12;
/// Offsets of the sizes of integers and lengths.
const SIZES: std::ops::Range<usize> = 7..9;
/// Bytes of the two line numbers behind the source name.
const LINES: usize = 8;
/// Bytes of one instruction, and of the number of instructions.
const WORD: usize = 4;

/// The bits of an instruction's first byte that say what it does.
const OPCODE: u8 = 0x3F;
const CALL: u8 = 28;
const TAIL_CALL: u8 = 29;
const SET_LIST: u8 = 34;
/// The bits of `SET_LIST` that are zero if a plain number follows instead of an instruction.
const SET_LIST_BATCH: u32 = 0x1FF << 14;

/// Offset of the function's properties: upvalues, parameters, flags, stack size, and its instructions.
fn function_offset(code: &[u8]) -> Option<usize> {
    if code.get(SIZES)? != [size_of::<i32>() as u8, size_of::<u64>() as u8] {
        return None;
    }
    let (length, _) = code.get(HEAD..)?.split_first_chunk()?;
    let name_len = usize::try_from(u64::from_le_bytes(*length)).ok()?;
    name_len.checked_add(HEAD + length.len() + LINES)
}

/// The number of a function's parameters; `None` for a function with `...`.
pub fn parameter_count(code: &[u8]) -> Option<u8> {
    match code.get(function_offset(code)?..)? {
        [_upvalues, named, 0, ..] => Some(*named),
        _ => None,
    }
}

/// Turns a function's tail calls into calls with the same results, which keep its stack frame. Functions inside it
/// do not change, because their tail calls may be endless loops. Returns whether there was a tail call.
pub fn replace_tail_calls(code: &mut [u8]) -> Option<bool> {
    let at = function_offset(code)? + 4;
    let (count, rest) = code.get_mut(at..)?.split_first_chunk_mut::<WORD>()?;
    let count = usize::try_from(u32::from_le_bytes(*count)).ok()?;
    let mut is_changed = false;
    let mut is_number = false;
    for instruction in rest.get_mut(..count.checked_mul(WORD)?)?.as_chunks_mut::<WORD>().0 {
        let opcode = instruction[0] & OPCODE;
        if !is_number && opcode == TAIL_CALL {
            instruction[0] = instruction[0] & !OPCODE | CALL;
            is_changed = true;
        }
        let batch = u32::from_le_bytes(*instruction) & SET_LIST_BATCH;
        is_number = !is_number && opcode == SET_LIST && batch == 0;
    }
    Some(is_changed)
}

#[cfg(test)]
mod tests {
    use super::replace_tail_calls;
    use mlua::chunk::ChunkMode;
    use mlua::{Function, Lua};

    /// Changes the tail calls of a chunk, and returns the changed chunk.
    fn changed(lua: &Lua, source: &str) -> Option<Function> {
        let mut code = lua.load(source).into_function().expect("it compiles").dump(false);
        let is_changed = replace_tail_calls(&mut code).expect("the format is known");
        let load = || lua.load(&code[..]).set_mode(ChunkMode::Binary).into_function();
        is_changed.then(|| load().expect("the changed code is valid"))
    }

    #[test]
    fn calls_replace_only_the_main_functions_tail_calls() {
        let lua = Lua::new();
        let double = changed(&lua, "local function double(n) return n, 2 * n end return double(...)");
        assert_eq!(double.expect("a tail call").call::<(i64, i64)>(7).expect("no error"), (7, 14));
        let deep =
            "local function down(n) if n == 0 then return 'end' end return down(n - 1) end return down(1e6)";
        assert_eq!(changed(&lua, deep).expect("a tail call").call::<String>(()).expect("no error"), "end");
        assert!(changed(&lua, "return 1, tostring(2)").is_none());
        assert!(changed(&lua, "local function f() return tostring(1) end return 1").is_none());
    }

    #[test]
    fn numbers_between_instructions_do_not_change() {
        // The last 50 items are batch 541, whose number reads like a tail call.
        let items = 50 * 541;
        let source = format!("local t = {{{}}} return #t", "1,".repeat(items));
        assert!(changed(&Lua::new(), &source).is_none());
    }
}
