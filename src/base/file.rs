//! Creates all files and directories of the program, and reads small files.
//!
//! Files may hold keys, passwords or hashes of passwords, so only their owner can read them. In a
//! shared directory, another user may have put a link or a file at their path, so an existing file
//! never receives their contents.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use rustix::process::geteuid;

/// The mode of a new file.
pub const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;

/// A path with a further extension.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Whether an error says that there is no file, because it or its directory does not exist.
pub fn is_missing(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
    )
}

fn options(flags: OFlags) -> OpenOptions {
    let mut options = OpenOptions::new();
    options
        .mode(FILE_MODE)
        .custom_flags(flags.bits().cast_signed());
    options
}

/// Creates an empty file, which is locked until it is closed. A file or link at this path is
/// removed first.
///
/// # Errors
/// Those of the system, or another process still writes a file at this path.
pub fn create(path: &Path) -> io::Result<File> {
    let lock = |file: &File| match file.try_lock() {
        Err(TryLockError::WouldBlock) => {
            Err(io::Error::other("another process saves the same file"))
        }
        // Some file systems have no locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(()),
    };
    let create_new = || {
        options(OFlags::empty())
            .write(true)
            .create_new(true)
            .open(path)
    };
    let file = match create_new() {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            let existing = options(OFlags::NOFOLLOW | OFlags::NONBLOCK)
                .write(true)
                .open(path);
            if let Ok(existing) = &existing {
                lock(existing)?;
            }
            fs::remove_file(path)?;
            create_new()?
        }
        created => created?,
    };
    lock(&file)?;
    Ok(file)
}

/// Opens a log for appending, and creates it if it is missing. An existing one keeps its mode. The
/// path may be a link of this user or of root, such as `/dev/stderr`.
///
/// # Errors
/// Those of the system, or the path is a link of another user.
pub fn append(path: &Path) -> io::Result<File> {
    let flags = match fs::symlink_metadata(path)
        .ok()
        .filter(fs::Metadata::is_symlink)
    {
        None => OFlags::NOFOLLOW,
        Some(link) if link.uid() == 0 || link.uid() == geteuid().as_raw() => OFlags::empty(),
        Some(_) => return Err(io::Error::other("it is a link of another user")),
    };
    options(flags).create(true).append(true).open(path)
}

/// Creates a directory and its missing parents. Existing ones, such as mounted volumes, keep their
/// mode.
///
/// # Errors
/// Those of the system.
pub fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(DIRECTORY_MODE)
        .create(path)
}

/// Atomically replaces a small file by one with this mode. It then survives a power failure.
///
/// # Errors
/// Those of the system. The file is unchanged, unless only the last sync has failed.
pub fn replace(path: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
    let temporary = with_suffix(path, ".new");
    let mut file = create(&temporary)?;
    let mut write = || {
        // Some file systems refuse every change of a mode.
        if mode != FILE_MODE {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        file.write_all(contents)?;
        file.sync_all()?;
        fs::rename(&temporary, path)
    };
    if let Err(error) = write() {
        // Report the first error, not that of the cleanup.
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    sync_directory_of(path)
}

/// Removes a file, so that not even a power failure brings it back. Returns whether there was one.
///
/// # Errors
/// Those of the system.
pub fn remove(path: &Path) -> io::Result<bool> {
    // On a read-only file system, even the removal of a missing file fails.
    if !path.try_exists()? {
        return Ok(false);
    }
    fs::remove_file(path)?;
    sync_directory_of(path)?;
    Ok(true)
}

/// Makes the name of a file survive a power failure, if the file system can.
///
/// # Errors
/// Those of the system.
pub fn sync_directory_of(path: &Path) -> io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    match File::open(dir.unwrap_or(Path::new(".")))?.sync_all() {
        // Shared folders of virtual machines and some network mounts cannot sync a directory.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported
            ) =>
        {
            Ok(())
        }
        result => result,
    }
}

/// Opens a regular file for reading. A pipe or a device could block the thread, or never end.
///
/// # Errors
/// Those of the system, or it is another kind of file.
pub fn open(path: &Path) -> io::Result<File> {
    let file = options(OFlags::NONBLOCK | OFlags::NOCTTY)
        .read(true)
        .open(path)?;
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io::Error::other("not a regular file"))
    }
}

/// Reads a regular file of at most `max_bytes`.
///
/// # Errors
/// Those of [`open`], or the file is longer.
pub fn read(path: &Path, max_bytes: usize) -> io::Result<Vec<u8>> {
    let mut contents = Vec::new();
    // Files below /proc report a size of 0, whatever they hold.
    open(path)?
        .take(max_bytes as u64 + 1)
        .read_to_end(&mut contents)?;
    if contents.len() > max_bytes {
        return Err(io::Error::other(format!("longer than {max_bytes} bytes")));
    }
    Ok(contents)
}
