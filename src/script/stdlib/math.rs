//! Replacements for functions of `math`.
//!
//! `max` and `min` convert each argument to a number, which takes minutes for thousands of long
//! strings. `random` and `randomseed` have Redis's generator.

use super::drand48::Drand48;
use crate::lua::{Functions, Result, Stack};

const FUNCTIONS: &Functions = &[
    ("max", |stack| extreme(stack, f64::gt)),
    ("min", |stack| extreme(stack, f64::lt)),
    ("random", random),
    ("randomseed", |stack| {
        let seed = stack.clamped_integer(1)?;
        let random = &stack.context().bridge.random;
        random.set(Some(Drand48::new(seed as u32)));
        Ok(())
    }),
];

/// Pushes the library's table.
pub(crate) fn open(stack: &mut Stack<'_>) -> Result {
    stack.push_library(FUNCTIONS).map(drop)
}

/// The first argument that no later one beats.
#[inline]
fn extreme(stack: &mut Stack<'_>, beats: fn(&f64, &f64) -> bool) -> Result {
    let mut best = stack.number(1)?;
    for position in 2..=stack.argument_count() {
        let number = stack.number(position)?;
        if beats(&number, &best) {
            best = number;
        }
    }
    stack.push_number(best)
}

fn random(stack: &mut Stack<'_>) -> Result {
    let fraction = stack.context().bridge.next_random()?;
    let (low, high) = match stack.argument_count() {
        0 => return stack.push_number(fraction),
        1 => (1, stack.clamped_integer(1)?),
        2 => (stack.clamped_integer(1)?, stack.clamped_integer(2)?),
        _ => return Err(stack.fail("wrong number of arguments")),
    };

    if low > high {
        return Err(stack.bad(stack.argument_count(), "interval is empty"));
    }
    stack.push_number((fraction * (high - low + 1) as f64).floor() + low as f64)
}
