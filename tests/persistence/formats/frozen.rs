//! No sample changes. Without this test, writing the samples again would hide a changed format.
//!
//! `frozen.txt` has the hash of each folder. Add a line for a new folder, and change none.

use std::fs;
use std::path::Path;

use larder::base::hash::fnv1a;
use larder::base::version::PROTOCOL_VERSION;
use support::formats::{in_formats, name_of, paths_in};

/// The names and contents of all files below a path. The meaning of a message follows the names in
/// the code, so only its bytes count.
fn contents(path: &Path, has_messages: bool) -> Vec<u8> {
    let mut bytes = name_of(path).as_bytes().to_vec();
    if path.is_dir() {
        for inner in paths_in(path) {
            bytes.extend(contents(&inner, has_messages));
        }
    } else if has_messages {
        for line in fs::read_to_string(path).expect("a text").lines() {
            bytes.extend(line.bytes().take_while(|byte| *byte != b' '));
        }
    } else {
        bytes.extend(fs::read(path).expect("a file"));
    }
    bytes
}

#[test]
fn no_sample_has_changed() {
    let protocol = format!("protocol-{PROTOCOL_VERSION}");
    let commits = paths_in(&in_formats("samples"));
    let commits = commits
        .iter()
        .map(|path| format!("samples/{}", name_of(path)));
    let folders = ["early".to_owned(), protocol.clone()]
        .into_iter()
        .chain(commits);

    let line = |folder: String| {
        let hash = fnv1a(&contents(&in_formats(&folder), folder == protocol));
        format!("{hash:016x} {folder}\n")
    };
    let found = String::from_iter(folders.map(line));
    let frozen = fs::read_to_string(in_formats("frozen.txt")).expect("a file");
    assert!(
        found == frozen,
        "Restore each sample that has changed or is missing. The folders now have these hashes:\n{found}"
    );
}
