//! The frozen formats: samples that the program has written at each format level, in the folders
//! `level-N`.
//!
//! The tests read the samples of all levels that this release reads, and compare their meaning. At
//! the release's own level, the program must also still write the same messages.
//! `src/base/format.rs` has the rules for a change.
//!
//! `LARDER_TEST_WRITE_FORMATS=1` adds the samples that the program's level lacks. While no release
//! tag has that level, this regenerates all its samples:
//!
//! ```text
//! rm -r tests/persistence/formats/level-N
//! LARDER_TEST_WRITE_FORMATS=1 cargo test --workspace --test integration --test system formats::
//! ```
//!
//! ```text
//! messages   messages between nodes and the contents of small files: one on each line, with its meaning
//! variants   makes a value for each variant of a type that serde encodes
//! transfers  records, changesets and checksums of replication and migration
//! files      the directories of a server and of a cluster
//! released   compares the samples with those of the last release tag
//! ```

mod files;
mod messages;
mod released;
mod transfers;
mod variants;

use std::fs;
use std::path::Path;

use support::formats::{ADVICE, frozen};

/// Compares messages with the file `messages/NAME.txt`. `written` are those of this program. `read`
/// decodes one, and returns its meaning.
fn check_messages(name: &str, written: &[Vec<u8>], read: impl Fn(&[u8]) -> Option<String>) {
    let frozen = read_messages(name, written, &read);
    for (number, bytes) in written.iter().enumerate() {
        let line = number + 1;
        assert!(
            frozen.get(number) == Some(bytes),
            "{name}.txt:{line}: the program now writes {}\n  which means {:?}\n{ADVICE}",
            hex(bytes),
            read(bytes)
        );
    }
    assert!(
        frozen.len() == written.len(),
        "{name}.txt: the program has lost a variant\n{ADVICE}"
    );
}

/// Checks the meaning of the frozen messages of all levels. Returns those of the release's level.
fn read_messages(
    name: &str,
    written: &[Vec<u8>],
    read: impl Fn(&[u8]) -> Option<String>,
) -> Vec<Vec<u8>> {
    assert!(!written.is_empty(), "{name} has no samples");
    let line_of = |bytes: &Vec<u8>| {
        format!(
            "{} {}\n",
            hex(bytes),
            read(bytes).expect("a readable message")
        )
    };
    let write = |path: &Path| {
        fs::write(path, String::from_iter(written.iter().map(line_of))).expect("a file")
    };
    let mut messages = Vec::new();
    for path in frozen(&format!("messages/{name}.txt"), write) {
        messages.clear();
        for line in fs::read_to_string(&path).expect("a file").lines() {
            let (digits, meaning) = line.split_once(' ').expect("bytes and their meaning");
            let byte =
                |at| u8::from_str_radix(&digits[at..at + 2], 16).expect("hexadecimal digits");
            let bytes: Vec<u8> = (0..digits.len()).step_by(2).map(byte).collect();
            let found = read(&bytes).unwrap_or_else(|| "nothing that can be decoded".to_owned());
            messages.push(bytes);
            let place = format!("{}:{}", path.display(), messages.len());
            assert!(
                found == meaning,
                "{place} meant {meaning}\n  and now means {found}\n{ADVICE}"
            );
        }
    }
    messages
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
