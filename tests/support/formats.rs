//! The frozen samples of the formats, which `tests/persistence/formats` describes.

use std::collections::BTreeSet;
use std::env;
use std::fs;
use std::path::{Path, PathBuf};

use larder::base::format::{FormatLevels, RELEASE_LEVEL};

use crate::client::Client;
use crate::paths::in_repository;
use crate::sample_data;

/// A file that only occupies space.
const RESERVE_FILE: &str = "cluster.reserve";

/// Gives a server its data. Describes the keys in the folder of the sample.
pub fn fill(client: &mut Client, sample: &Path) {
    let descriptions = sample_data::fill(client);
    fs::create_dir(sample).expect("a folder");
    fs::write(sample.join("keys.txt"), descriptions).expect("a file");
}

pub fn check_data(client: &mut Client, sample: &Path) {
    let descriptions = fs::read_to_string(sample.join("keys.txt")).expect("a file");
    sample_data::check(
        client,
        &descriptions,
        &format!("{}\n{ADVICE}", sample.display()),
    );
    client.check("PURGE TAG blue", "1");
}

pub fn file_names(dir: &Path) -> BTreeSet<String> {
    let names = fs::read_dir(dir)
        .expect("a folder")
        .flatten()
        .flat_map(|entry| entry.file_name().into_string());
    names.filter(|name| name != RESERVE_FILE).collect()
}

pub fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder");
    for name in file_names(from) {
        fs::copy(from.join(&name), to.join(&name)).expect("a copy");
    }
}

const WRITE_VARIABLE: &str = "LARDER_TEST_WRITE_FORMATS";
pub const ADVICE: &str = "A format has changed. If no release tag has its level, delete the level's folder, and run these tests \
    with LARDER_TEST_WRITE_FORMATS=1. Otherwise raise RELEASE_LEVEL; src/base/format.rs has the rules. If only a name in the \
    code has changed, correct it in the sample's meaning, and leave its bytes alone.";

/// The folder with the samples of a level, from the top of the repository.
pub fn level_folder(level: u16) -> String {
    format!("tests/persistence/formats/level-{level}")
}

/// The path of a sample at a level.
fn sample_path(level: u16, name: &str) -> PathBuf {
    in_repository(&level_folder(level)).join(name)
}

/// The paths of a sample at all levels that this release reads. The last one is that of its own
/// level, which `write` creates on request if it is missing.
pub fn frozen(name: &str, write: impl FnOnce(&Path)) -> Vec<PathBuf> {
    let own = sample_path(RELEASE_LEVEL, name);
    if !own.exists() {
        assert!(
            env::var_os(WRITE_VARIABLE).is_some(),
            "{} is missing; add it with {WRITE_VARIABLE}=1",
            own.display()
        );
        fs::create_dir_all(own.parent().expect("a parent")).expect("a folder");
        write(&own);
    }
    let levels = FormatLevels::default();
    // An earlier level lacks the formats that came after it.
    (levels.oldest..=levels.newest)
        .map(|level| sample_path(level, name))
        .filter(|path| path.exists())
        .collect()
}
