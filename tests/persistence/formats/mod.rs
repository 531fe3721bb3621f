//! Frozen samples of all that the program stores, and of the messages between nodes.
//!
//! ```text
//! samples/COMMIT  data directories that this commit has written, a value for each variant of each stored
//!                 type, and its sample configuration if that has lines without a #
//! early/COMMIT    directories of clusters in formats from before 4dc75336
//! protocol-N      the messages between nodes at the present `PROTOCOL_VERSION`
//! ```
//!
//! No sample ever changes. After a change of a stored format, raise its version as
//! `src/stored/lib.rs` says, commit that, and add the samples of this commit. After a change of a
//! message, raise `PROTOCOL_VERSION`, and replace the folder of the previous protocol. This writes
//! the samples that are missing:
//!
//! ```text
//! LARDER_TEST_WRITE_FORMATS=COMMIT cargo test --test integration formats::
//! ```
//!
//! ```text
//! frozen     notices a change of a sample
//! opened     real processes start from the directories, and have all their data
//! refused    directories that a start cannot use stay as they are
//! written    writes the directories of a new commit
//! types      the stored types
//! messages   the messages between nodes
//! transfers  records, changesets and checksums of replication and migration
//! variants   makes a value for each variant of a type that serde encodes
//! ```

mod frozen;
mod messages;
mod opened;
mod refused;
mod transfers;
mod types;
mod variants;
mod written;

use std::env;
use std::fs;
use std::path::{Path, PathBuf};

use larder::base::version::PROTOCOL_VERSION;
use serde::Serialize;
use support::formats::in_formats;

const PROTOCOL_ADVICE: &str = "A message between nodes has changed. Raise PROTOCOL_VERSION, and write its samples as \
    tests/persistence/formats/mod.rs says. If only a name in the code has changed, correct it in the sample's meaning.";

/// The folder for the samples of a new commit, if they are to be written.
fn folder_to_write() -> Option<PathBuf> {
    let commit = env::var("LARDER_TEST_WRITE_FORMATS").ok()?;
    Some(in_formats("samples").join(commit))
}

/// Compares messages with the file `protocol-N/NAME.txt`. `written` are those of this program.
/// `read` decodes one, and returns its meaning.
fn check_messages(name: &str, written: &[Vec<u8>], read: impl Fn(&[u8]) -> Option<String>) {
    let frozen = read_messages(name, written, &read);
    assert_same_bytes(name, written, &frozen, PROTOCOL_ADVICE);
}

/// Checks the meaning of the frozen messages, and returns them.
fn read_messages(
    name: &str,
    written: &[Vec<u8>],
    read: impl Fn(&[u8]) -> Option<String>,
) -> Vec<Vec<u8>> {
    let path = in_formats(&format!("protocol-{PROTOCOL_VERSION}/{name}.txt"));
    if !path.exists() && folder_to_write().is_some() {
        write_lines(&path, written, &read);
    }

    let mut messages = Vec::new();
    for (bytes, meaning) in read_lines(&path) {
        assert_eq!(
            read(&bytes),
            Some(meaning),
            "{name}.txt:{}\n{PROTOCOL_ADVICE}",
            messages.len() + 1
        );
        messages.push(bytes);
    }
    messages
}

fn assert_same_bytes(name: &str, written: &[Vec<u8>], frozen: &[Vec<u8>], advice: &str) {
    for (number, bytes) in written.iter().enumerate() {
        assert!(
            frozen.get(number) == Some(bytes),
            "{name}, line {}: the program now writes {}\n{advice}",
            number + 1,
            hex(bytes)
        );
    }
    assert!(
        frozen.len() == written.len(),
        "{name}: the program has lost a variant\n{advice}"
    );
}

/// Writes each sample on a line, with its meaning.
fn write_lines(path: &Path, samples: &[Vec<u8>], read: impl Fn(&[u8]) -> Option<String>) {
    assert!(!samples.is_empty(), "{} has no samples", path.display());
    let line = |bytes: &Vec<u8>| format!("{} {}\n", hex(bytes), read(bytes).expect("a meaning"));

    fs::create_dir_all(path.parent().expect("a parent")).expect("a folder");
    fs::write(path, String::from_iter(samples.iter().map(line))).expect("a file");
}

/// The reverse of [`write_lines`].
fn read_lines(path: &Path) -> Vec<(Vec<u8>, String)> {
    let text = fs::read_to_string(path)
        .unwrap_or_else(|error| panic!("{}: {error}; see formats/mod.rs", path.display()));
    let parse = |line: &str| {
        let (digits, meaning) = line.split_once(' ').expect("bytes and their meaning");
        let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).expect("hexadecimal digits");
        let bytes = (0..digits.len()).step_by(2).map(byte).collect();
        (bytes, meaning.to_owned())
    };
    text.lines().map(parse).collect()
}

fn meaning(value: &impl Serialize) -> Option<String> {
    Some(ron::to_string(value).expect("a text"))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Runs a future on a runtime whose time passes only while all tasks wait.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    runtime.expect("a runtime").block_on(future)
}
