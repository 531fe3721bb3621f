//! Fuzz target: the training of a dictionary, whose samples are values of clients.
//!
//! The trainer accepts or refuses any samples without a crash, and each value survives compression
//! and expansion.

use larder::store::compression::train_and_check;

/// Largest number of copies of the values. The trainer refuses a small sample, so short inputs are
/// repeated.
const COPIES_MAX: u8 = 32;

/// The first byte chooses the number of copies, and each line of the rest is a value.
pub fn run(input: &[u8]) {
    let Some((first, lines)) = input.split_first() else {
        return train_and_check(&[]);
    };
    let values: Vec<&[u8]> = lines.split(|byte| *byte == b'\n').collect();
    train_and_check(&values.repeat(usize::from(1 + first % COPIES_MAX)));
}
