//! A short run of the fuzz targets without libFuzzer. It mutates seeds and known words at random.
//! `tests/fuzz/run` finds more, as it follows the coverage, but takes ten minutes to build.
//!
//! `LARDER_TEST_SEED` changes the inputs, and `LARDER_FUZZ_TARGET` selects one target. A failure
//! prints its input.

mod targets;

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use larder::base::rng::Rng;

/// Inputs for each target in the nightly run. The other runs have a quarter of them.
const INPUTS: usize = 10_000;
/// Inputs for the target `training`, each of which takes milliseconds.
const TRAINING_INPUTS: usize = 200;
/// Longest input in bytes.
const LENGTH_MAX: usize = 4096;
/// Largest number of mutations of one input.
const CHANGES_MAX: u64 = 6;
/// Tokens that random bytes rarely contain.
const WORDS: &[&[u8]] = &[
    b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n",
    b"*1\r\n",
    b"$-1\r\n",
    b"$4\r\nPING\r\n",
    b"%1\r\n+a\r\n:1\r\n",
    b"PING\r\n",
    b"\r\n",
    b"maxmemory 1gb\n",
    b"requirepass \"a b\"\n",
    b"save ''\n",
    b"9223372036854775807",
    b"-9223372036854775808",
    b"1e308",
    b"[^a-z]*?\\",
    b"{\"a\":[1,2.5,null,\"b\"]}",
    b"127.0.0.1:7000",
    b"\x00\x00\x00\x00\x00\x00\x00\x00",
    b"\xff\xff\xff\xff\xff\xff\xff\xff",
    b"\x7f\xff\xff\xff",
    b"\x80\x80\x80\x80\x10",
];

/// The stored inputs of a target, from the repository and from earlier runs under libFuzzer.
fn corpus(target: &str) -> Vec<Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz");
    let folders = ["seeds", "corpus"].map(|kind| folder.join(kind).join(target));
    let files = folders
        .iter()
        .filter_map(|folder| fs::read_dir(folder).ok())
        .flatten();
    let mut corpus: Vec<Vec<u8>> = files
        .map(|file| fs::read(file.expect("an entry").path()).expect("a file"))
        .collect();
    corpus.sort_unstable();
    corpus
}

fn mutate(input: &mut Vec<u8>, rng: &mut Rng, known: &[Vec<u8>]) {
    let at = rng.below(input.len() as u64 + 1) as usize;
    let end = (at + rng.below(9) as usize).min(input.len());
    let other = &known[rng.below(known.len() as u64) as usize];
    let piece: Vec<u8> = match rng.below(6) {
        0 => Vec::new(),
        1 => vec![rng.next_u64() as u8],
        2 => WORDS[rng.below(WORDS.len() as u64) as usize].to_vec(),
        3 => other[rng.below(other.len() as u64 + 1) as usize..].to_vec(),
        4 => input[at..].to_vec(),
        _ => input[at..end]
            .iter()
            .map(|byte| byte ^ 1 << rng.below(8))
            .collect(),
    };
    let end = if rng.below(2) == 0 { at } else { end };
    input.splice(at..end, piece);
    input.truncate(LENGTH_MAX);
}

#[test]
fn no_input_violates_a_guarantee() {
    let chosen = std::env::var("LARDER_FUZZ_TARGET").ok();
    for (name, run) in targets::ALL
        .iter()
        .filter(|(name, _)| chosen.as_ref().is_none_or(|one| one == name))
    {
        let mut rng = Rng::seeded(support::nightly::seed());
        let mut known = corpus(name);
        known.push(Vec::new());
        let inputs = if *name == "training" {
            TRAINING_INPUTS
        } else {
            INPUTS
        };
        let inputs = if support::nightly::is_nightly() {
            inputs
        } else {
            inputs / 4
        };
        for _ in 0..inputs {
            let mut input = known[rng.below(known.len() as u64) as usize].clone();
            for _ in 0..rng.below(CHANGES_MAX) {
                mutate(&mut input, &mut rng, &known);
            }
            if catch_unwind(AssertUnwindSafe(|| run(&input))).is_err() {
                panic!("{name} fails with b\"{}\"", input.escape_ascii());
            }
        }
    }
}
