//! Compiles source code under a time limit.
//!
//! Lua's parser is quadratic in a chain of `elseif` or `or`, and in strings with equal hashes. No
//! hook interrupts it. So it gets the source in pieces, and none after the limit.

use std::ffi::CString;

use crate::lua::{Result, Stack};
use larder_base::clock::thread_cpu_ns;

const PIECE_BYTES: usize = 1024;
/// The first pieces take a few milliseconds at worst, so short sources need no clock.
const UNTIMED_PIECES: usize = 8;
/// Limit of the CPU time. Ordinary code needs it for about ten megabytes.
const COMPILE_MAX_NS: u64 = 500_000_000;
/// Longest name of a chunk. Errors copy the name, and Lua shows only 60 bytes of it.
const NAME_MAX_BYTES: usize = 256;

/// Pushes the function of a source.
///
/// # Errors
/// The source does not compile, takes too long to, or is bytecode.
pub(crate) fn push_compiled(stack: &mut Stack<'_>, source: &[u8], name: &[u8]) -> Result {
    // C ends the name at the first NUL.
    let name = name.iter().take(NAME_MAX_BYTES);
    let name: Vec<u8> = name.copied().take_while(|byte| *byte != 0).collect();
    let name = CString::new(name).unwrap_or_default();

    let mut deadline_ns = None;
    let mut is_late = false;
    let pieces = source.chunks(PIECE_BYTES).enumerate();
    let pieces = pieces.map_while(|(number, piece)| {
        if number >= UNTIMED_PIECES {
            let now_ns = thread_cpu_ns();
            is_late = now_ns > *deadline_ns.get_or_insert(now_ns + COMPILE_MAX_NS);
        }
        (!is_late).then_some(piece)
    });

    let outcome = stack.compile(&name, pieces);
    if is_late {
        stack.pop(1);
        return Err(stack.raise("the script takes too long to compile; split it"));
    }
    outcome
}
