//! Creates, locks and sizes the file. Its first block is the header: a fixed text, and the id of the last run that wrote.

use std::fs::{self, File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use larder_base::file::{FILE_MODE, open_or_create};
use larder_base::rng::Rng;
use larder_base::text::size;
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use rustix::io::Errno;

use crate::disk::{BLOCK_BYTES, DiskBlocks};

/// The size of the smallest file.
pub const SIZE_MIN_BYTES: u64 = 8 << 20;
pub(crate) const HEADER_BYTES: u64 = BLOCK_BYTES as u64;
const MAGIC: &[u8] = b"Larder flash tier 1\n";
/// The unit of [`MetadataExt::blocks`].
const SECTOR_BYTES: u64 = 512;

/// The reason why the file cannot be used, in one line for the operator.
#[derive(Debug, thiserror::Error)]
#[error("cannot use the flash file {}: {problem}", .path.display())]
pub struct OpenError {
    pub(crate) path: PathBuf,
    pub(crate) problem: Problem,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Problem {
    #[error("its size must be at least {}; raise flash-size", size(SIZE_MIN_BYTES))]
    TooSmall,
    #[error("another process uses it; give each server its own directory")]
    Locked,
    #[error("it is not a flash file of Larder; move it away, or choose another directory")]
    Foreign,
    #[error(
        "{} cannot be allocated with {} free ({error}); lower flash-size, or free some space",
        size(*.size_bytes),
        size(*.free_bytes)
    )]
    Allocation { size_bytes: u64, free_bytes: u64, error: io::Error },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A locked file with a header and the requested size.
pub(crate) struct Prepared {
    pub(crate) file: File,
    pub(crate) run_id: u64,
    pub(crate) ring_bytes: u64,
    /// The start of the ring that the file had before it was opened.
    pub(crate) kept_bytes: u64,
}

pub(crate) fn new_run_id() -> u64 {
    Rng::from_entropy().next_u64()
}

pub(crate) fn header(run_id: u64) -> DiskBlocks {
    let mut block = DiskBlocks::new(BLOCK_BYTES);
    let text = [MAGIC, run_id.to_le_bytes().as_slice()].concat();
    block[..text.len()].copy_from_slice(&text);
    block
}

/// After an error a new file is removed, and an old one has its old size.
pub(crate) fn prepare(path: &Path, size_bytes: u64) -> Result<Prepared, Problem> {
    if size_bytes < SIZE_MIN_BYTES {
        return Err(Problem::TooSmall);
    }
    let opened = open_or_create(path)?;
    let file = opened.file;
    // Other errors mean that the file system has no locks.
    if let Err(TryLockError::WouldBlock) = file.try_lock() {
        return Err(Problem::Locked);
    }
    let old_bytes = file.metadata()?.len();
    let run_id = if old_bytes == 0 { new_run_id() } else { read_run_id(&file)? };
    if let Err(problem) = set_up(&file, run_id, size_bytes) {
        // Report the first error, not that of the cleanup.
        let _ = if opened.is_new { fs::remove_file(path) } else { file.set_len(old_bytes) };
        return Err(problem);
    }
    let ring_of = |bytes: u64| (bytes - bytes % BLOCK_BYTES as u64).saturating_sub(HEADER_BYTES);
    let kept_bytes = ring_of(old_bytes.min(size_bytes));
    Ok(Prepared { file, run_id, ring_bytes: ring_of(size_bytes), kept_bytes })
}

fn read_run_id(file: &File) -> Result<u64, Problem> {
    let mut start = [0; MAGIC.len() + size_of::<u64>()];
    match file.read_exact_at(&mut start, 0) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(Problem::Foreign),
        result => result?,
    }
    let id = start.strip_prefix(MAGIC).and_then(|id| <[u8; 8]>::try_from(id).ok());
    id.map(u64::from_le_bytes).ok_or(Problem::Foreign)
}

fn set_up(file: &File, run_id: u64, size_bytes: u64) -> Result<(), Problem> {
    // Some file systems refuse every change of a mode.
    let _ = file.set_permissions(Permissions::from_mode(FILE_MODE));
    let space = fstatvfs(file).map_err(io::Error::from)?;
    let free_bytes = space.f_bavail.saturating_mul(space.f_frsize);
    let allocate = || -> io::Result<()> {
        let metadata = file.metadata()?;
        let missing_bytes = size_bytes.saturating_sub(metadata.blocks() * SECTOR_BYTES);
        // A failing allocation would fill the disk for a moment, and so harm other programs.
        if missing_bytes > free_bytes {
            return Err(Errno::NOSPC.into());
        }
        // The header comes first, so that a crash leaves a file that the next start accepts.
        if metadata.len() == 0 {
            file.write_all_at(&header(run_id), 0)?;
            file.sync_data()?;
        }
        if missing_bytes > 0 {
            match fallocate(file, FallocateFlags::empty(), 0, size_bytes) {
                // Without preallocation the file is sparse, and a full disk shows as failed writes.
                Ok(()) | Err(Errno::OPNOTSUPP) => {}
                Err(error) => return Err(error.into()),
            }
        }
        file.set_len(size_bytes)
    };
    allocate().map_err(|error| Problem::Allocation { size_bytes, free_bytes, error })
}
