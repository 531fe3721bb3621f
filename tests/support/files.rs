//! Temporary files and directories.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use tempfile::TempDir;

pub fn mode(path: impl AsRef<Path>) -> u32 {
    fs::metadata(path).expect("a file").permissions().mode() & 0o777
}

/// Replaces a file in one step, and returns its path.
pub fn write(dir: &Path, name: &str, text: &str) -> String {
    let temporary = dir.join("temporary");
    let path = dir.join(name);
    fs::write(&temporary, text)
        .and_then(|()| fs::rename(&temporary, &path))
        .expect("a file");
    path.display().to_string()
}

/// A directory, and its path as a flag's value.
pub fn directory() -> (TempDir, String) {
    let dir = TempDir::new().expect("a directory");
    let path = dir.path().display().to_string();
    (dir, path)
}
