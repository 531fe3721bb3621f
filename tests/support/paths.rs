//! Where the tests find the program and the files of the repository. Several packages compile this module.

use std::path::{Path, PathBuf};

/// The program under test.
pub const LARDER: &str =
    match (option_env!("CARGO_BIN_EXE_larder"), option_env!("CARGO_BIN_EXE_larder-under-test")) {
        (Some(path), _) | (None, Some(path)) => path,
        // `tidy` builds and starts no server.
        (None, None) => "",
    };

/// The top folder of the repository.
pub fn repository() -> &'static Path {
    let mut folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    folders.find(|folder| folder.join("Cargo.lock").exists()).expect("the package is in a workspace")
}

/// The absolute form of a path that begins at the top of the repository.
pub fn in_repository(path: &str) -> PathBuf {
    repository().join(path)
}
