//! The stored types. The files of a real cluster have only some of their variants.
//!
//! `types/NAME-VERSION.txt` has a value for each variant, with its meaning.

use larder::cluster_node::control::data_dir::SavedClusterId;
use larder::cluster_rules::bootstrap::PersistedState;
use larder::cluster_rules::saved_node::SavedNode;
use larder::command::acl::sources::AgreedUsers;
use larder::command::scripting::function::shared::StoredLibrary;
use larder::hub::events::losses::LossRecord;
use larder::raft::StoredState;
use larder::store::replication::journal::Journal;
use larder::stored::format::{self, StateFormat};
use serde::Serialize;
use serde::de::DeserializeOwned;
use support::formats::{in_formats, paths_in};

use crate::persistence::formats::variants::all_variants;
use crate::persistence::formats::{
    assert_same_bytes, folder_to_write, meaning, read_lines, write_lines,
};

const ADVICE: &str = "A stored format has changed. src/stored/lib.rs says what to do.";
/// Fields that later versions have dropped, with the character that ends their value.
const DROPPED_FIELDS: [(&str, char); 2] = [("level:", ','), ("levels:", ')')];
/// Variants that no file has ever had, and that later versions lack.
const DROPPED_VARIANTS: [&str; 1] = ["RaiseLevel"];

/// Checks that the program writes the frozen bytes of its version, and reads those of all versions.
fn check<T: Serialize + DeserializeOwned>(
    name: &str,
    version: u16,
    encode: impl Fn(&T) -> Vec<u8>,
    decode: impl Fn(u16, &[u8]) -> Option<T>,
) {
    let files_of = |version| {
        let commits = paths_in(&in_formats("samples")).into_iter();
        let paths = commits.map(|commit| commit.join(format!("types/{name}-{version}.txt")));
        Vec::from_iter(paths.filter(|path| path.exists()))
    };
    let read = |version, bytes: &[u8]| meaning(&decode(version, bytes)?);

    let written = Vec::from_iter(all_variants().iter().map(encode));
    if let Some(folder) = folder_to_write().filter(|_| files_of(version).is_empty()) {
        let path = folder.join(format!("types/{name}-{version}.txt"));
        write_lines(&path, &written, |bytes| read(version, bytes));
    }
    let own = files_of(version).pop();
    let own = own.unwrap_or_else(|| panic!("{name} has no samples; see formats/mod.rs"));
    let frozen = Vec::from_iter(read_lines(&own).into_iter().map(|(bytes, _)| bytes));
    assert_same_bytes(name, &written, &frozen, ADVICE);

    for version in 1..=version {
        for path in files_of(version) {
            for (bytes, meant) in read_lines(&path) {
                if DROPPED_VARIANTS.iter().any(|name| meant.contains(name)) {
                    continue;
                }
                let found = read(version, &bytes).unwrap_or_default();
                assert!(
                    keeps_meaning(&meant, &found),
                    "{} had\n{meant}\nand now has\n{found}\n{ADVICE}",
                    path.display()
                );
            }
        }
    }
}

/// Whether all names and values that a sample meant are found, in their order. New fields may stand
/// between them.
fn keeps_meaning(meant: &str, found: &str) -> bool {
    let mut meant = meant.to_owned();
    for (name, end) in DROPPED_FIELDS {
        while let Some(start) = meant.find(name) {
            let length = meant[start..].find(end).expect("the end of a value");
            meant.replace_range(start..=start + length, "");
        }
    }

    let is_separator = |letter: char| "()[]{},".contains(letter);
    let mut found = found.split(is_separator);
    let mut words = meant.split(is_separator).filter(|word| !word.is_empty());
    words.all(|word| found.any(|other| other == word))
}

fn check_state<T: Serialize + DeserializeOwned>(name: &str, format: StateFormat) {
    check::<T>(
        name,
        format.format.version,
        |value| format.encode(value),
        |version, bytes| format.decode(version, bytes).ok(),
    );
}

/// Checks a type in postcard, which lies within a file.
fn check_postcard<T: Serialize + DeserializeOwned>(name: &str) {
    check::<T>(
        name,
        1,
        |value| postcard::to_vec(value).expect("bytes"),
        |_, bytes| postcard::from_bytes(bytes).ok(),
    );
}

#[test]
fn each_stored_type_keeps_its_bytes_and_reads_all_its_versions() {
    check_state::<StoredState>("state", format::RAFT_STATE);
    check_state::<SavedNode>("node", format::SAVED_NODE);
    check_state::<SavedClusterId>("id", format::CLUSTER_ID);
    check_state::<PersistedState>("promise", format::PROMISE);
    check_state::<AgreedUsers>("users", format::USERS);
    check_state::<LossRecord>("losses", format::LOSSES);
    check_postcard::<(u16, Journal)>("journal");
    check_postcard::<StoredLibrary>("library");
}

#[test]
fn a_sample_may_gain_fields_but_not_lose_or_change_one() {
    let meant = "(level:1,a:2,b:Some(3))";
    assert!(keeps_meaning(meant, "(a:2,new:(0),b:Some(3))"));
    for found in ["", "(a:2)", "(a:3,b:Some(2))", "(c:2,b:Some(3))"] {
        assert!(!keeps_meaning(meant, found), "{found}");
    }
}
