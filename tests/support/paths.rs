//! Where the tests find the files of the repository.

use std::path::{Path, PathBuf};

/// The top folder of the repository.
pub fn repository() -> &'static Path {
    let mut folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    folders
        .find(|folder| folder.join("Cargo.lock").exists())
        .expect("the package is in a workspace")
}

/// The absolute form of a path that begins at the top of the repository.
pub fn in_repository(path: &str) -> PathBuf {
    repository().join(path)
}
